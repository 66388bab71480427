"""The runner as the daemon sees it: blobs in, results out, nothing left behind."""

import sys
import textwrap
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
import trio

from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.runner.output.logs import FileLogs
from coterie.sandbox.isolation.job_processes import Grace
from coterie.source.tree import pack_source
from coterie_protocols.clock.ops import ConcurrencyGroup
from coterie_protocols.effects import NeedResult
from coterie_protocols.encoding import Cid
from coterie_protocols.scheduling.step_records import decode_steps_untrusted
from coterie_protocols.stimuli import TaskResult
from support.runner_harness import (
    RUN,
    SHORT_GRACE,
    WAIT_S_MAX,
    RunnerHarness,
    get_wall_ms,
    is_alive,
    make_single_job_workflow,
    wait_for_number,
)

NEEDS = (("first", "[]"), ("second", "[first]"), ("third", "[first, second]"))


@pytest.fixture
def bench(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


def source(bench: RunnerHarness) -> Cid:
    root = bench.directory / "tree"
    (root / "src").mkdir(parents=True)
    (root / "src" / "main.py").write_text("print('from the tree')")
    (root / "build.sh").write_text("#!/bin/sh\necho built\n")
    (root / "build.sh").chmod(0o755)
    pack_source(root, bench.directory / "tree.tar")
    return bench.blobs.put_file(bench.directory / "tree.tar")


async def test_checkout(bench: RunnerHarness) -> None:
    steps = """
- run: ls | wc -l
- uses: actions/checkout@v4
- run: ./build.sh && python3 src/main.py
- uses: actions/checkout@v4
  with: {path: again}
- run: cmp build.sh again/build.sh
"""
    result = await bench.run(bench.make_task(make_single_job_workflow(steps), source=source(bench)))
    assert result.status == "success", bench.log.text
    assert [line for line in bench.log.lines if line in ("0", "built", "from the tree")] == [
        "0",
        "built",
        "from the tree",
    ]


@pytest.mark.parametrize("path", ["../out", "/tmp/out"])
async def test_checkout_stays_in_the_workspace(bench: RunnerHarness, path: str) -> None:
    steps = f"- run: ln -s /tmp link\n- uses: actions/checkout@v4\n  with: {{path: {path}}}"
    result = await bench.run(bench.make_task(make_single_job_workflow(steps), source=source(bench)))
    assert result.status == "failure"
    assert "is not under" in result.reason


async def test_a_source_blob_that_is_no_tree(bench: RunnerHarness) -> None:
    blob = bench.blobs.put(b"garbage")
    result = await bench.run(bench.make_task(make_single_job_workflow("- uses: actions/checkout@v4"), source=blob))
    assert (result.status, result.reason) == (
        "failure",
        "step 'Run actions/checkout@v4': source tree: not a tar file of this format",
    )


async def test_a_job_that_others_need_runs_without_them(bench: RunnerHarness) -> None:
    jobs = ", ".join(f"{job}: {{runs-on: x, needs: {needs}, steps: [{{run: echo {job}}}]}}" for job, needs in NEEDS)
    needs = {"first": NeedResult("success", {})}
    result = await bench.run(bench.make_task(f"on: push\njobs: {{{jobs}}}", "second", needs=needs))
    assert result.status == "success"
    assert [line for line in bench.log.lines if line in dict(NEEDS)] == ["second"]


@pytest.mark.parametrize(("condition", "status", "cells"), [("false", "skipped", []), ("true", "success", ["a"])])
async def test_a_job_with_a_group_is_asked_first_whether_it_runs(
    bench: RunnerHarness, condition: str, status: str, cells: list[str]
) -> None:
    job = f"{{runs-on: x, if: {condition}, concurrency: deploy, steps: [{{run: echo ran}}]}}"
    asked = replace(bench.make_task(f"on: push\njobs: {{a: {job}}}"), task="a (...)")
    result = await bench.run(asked)
    assert (result.status, [cell.id for cell in result.combinations]) == (status, cells)
    assert all(cell.group == ConcurrencyGroup("deploy") for cell in result.combinations)
    assert "ran" not in bench.log.lines


async def test_nothing_is_left_behind(bench: RunnerHarness) -> None:
    steps = """
- run: mkdir -p a/b && touch a/b/c && chmod -R a-w a && touch $HOME/.rc $TMPDIR/t
- run: setsid sleep 1000 >/dev/null 2>&1 &
"""
    result = await bench.run(bench.make_task(make_single_job_workflow(steps)))
    assert result.status == "success", bench.log.text
    assert list(bench.work_dir.iterdir()) == []
    assert bench.log.lines[-1] == "Killed 1 processes that the steps had left running."


async def test_each_attempt_begins_afresh(bench: RunnerHarness) -> None:
    for attempt in (1, 2):
        result = await bench.run(
            bench.make_task(make_single_job_workflow("- run: test ! -e x && touch x"), attempt=attempt)
        )
        assert result.status == "success", bench.log.text


async def test_the_workspace_of_a_failure_is_kept_on_request(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path, RunnerSettings(env={"PATH": "/usr/bin:/bin"}, grace=SHORT_GRACE, keep_failed=True))
    await bench.run_steps("- run: echo x >kept; exit 1")
    assert [path.read_text() for path in bench.work_dir.glob("*/workspace/kept")] == ["x\n"]
    await bench.run_steps("- run: 'true'")
    assert await bench.runner.clean() == 0
    assert list(bench.work_dir.iterdir()) == []


async def test_cancelling_kills_and_removes_everything_promptly(bench: RunnerHarness) -> None:
    pid = bench.directory / "pid"
    escape = f"(setsid sh -c 'echo $$ >{pid}; echo ready-$((1+1)); exec sleep 1000' &)"
    steps = f"- run: {escape} ; trap '' INT TERM; while :; do sleep 1; done"
    task = bench.make_task(make_single_job_workflow(steps))
    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(bench.runner.run, task, bench.log, bench.reported_steps.append, bench.store)
            await bench.log.wait_for("ready-2")
            nursery.cancel_scope.cancel()
    assert list(bench.work_dir.iterdir()) == []
    assert not is_alive(await wait_for_number(pid))


async def test_a_plan_that_is_garbage_or_lacks_the_task(bench: RunnerHarness) -> None:
    task = bench.make_task(make_single_job_workflow("- run: x"), "nobody")
    result = await bench.run(task)
    assert (result.status, result.reason) == ("failure", "the plan has no job 'nobody'")
    result = await bench.run(replace(task, plan=bench.blobs.put(b"garbage")))
    assert result.status == "failure"
    assert result.reason.startswith("the plan cannot be read")


def test_steps_see_little_of_the_daemons_environment() -> None:
    seen = filter_environment({"PATH": "/bin", "LANG": "C", "AWS_SECRET_ACCESS_KEY": "x", "COTERIE_SOCKET": "y"})
    assert seen == {"PATH": "/bin", "LANG": "C"}
    assert "/usr/bin" in filter_environment({})["PATH"]


async def test_jobs_run_side_by_side(bench: RunnerHarness) -> None:
    async def one(name: str, other: str) -> None:
        meet = bench.directory / "meet"
        meet.mkdir(exist_ok=True)
        steps = f"- run: touch {meet}/{name}; while ! test -e {meet}/{other}; do sleep 0.01; done"
        task = bench.make_task(make_single_job_workflow(steps).replace("  it:", f"  {name}:"))
        assert (await bench.run(replace(task, claim=Cid(f"claim-{name}")))).status == "success"

    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one, "a", "b")
            nursery.start_soon(one, "b", "a")


async def test_a_long_log_stays_in_flat_memory(bench: RunnerHarness, tmp_path: Path) -> None:
    """50 MB of output, most of it past the log's limit."""
    logs = FileLogs(tmp_path / "logs", 5_000_000, get_wall_ms)
    task = bench.make_task(make_single_job_workflow("- run: head -c 50000000 /dev/zero | tr '\\0' x | fold -w 1000"))
    process = psutil.Process()
    await bench.run_steps("- run: echo warm")
    before = process.memory_info().rss
    with trio.fail_after(60):
        async with logs.open(RUN, "it", 1) as log:
            result = await bench.runner.run(task, log, bench.reported_steps.append, bench.store)
    assert result.status == "success"
    assert process.memory_info().rss - before < 20_000_000
    path = logs.find_finished(RUN, "it", 1)
    assert path is not None
    assert 4_900_000 < path.stat().st_size <= 5_000_000
    assert b"log cut here" in path.read_bytes()[-200:]


DAEMON = textwrap.dedent(
    """
    import sys, trio
    from pathlib import Path
    from support.runner_harness import Bench, one_job

    bench = Bench(Path(sys.argv[1]))
    escape = "(setsid sh -c 'echo $$ >%s/escaped; exec sleep 1000' &)" % sys.argv[1]
    steps = "- run: %s ; trap '' INT TERM; echo $$ >%s/pid; while :; do sleep 1; done" % (escape, sys.argv[1])
    trio.run(bench.runner.run, bench.task(one_job(steps)), bench.log, print, bench.store)
    """
)


async def test_a_daemon_killed_in_a_job_leaves_no_process_and_the_next_one_cleans_up(tmp_path: Path) -> None:
    support = str(Path(__file__).parent.parent.parent)
    daemon = await trio.lowlevel.open_process(
        [sys.executable, "-c", DAEMON, str(tmp_path)], env={"PYTHONPATH": support, "PATH": "/bin"}
    )
    with trio.fail_after(WAIT_S_MAX):
        pids = [await wait_for_number(tmp_path / name) for name in ("pid", "escaped")]
        daemon.kill()
        await daemon.wait()
        next_one = RunnerHarness(tmp_path)
        assert len(list(next_one.work_dir.iterdir())) == 1
        await next_one.runner.clean()
        assert list(next_one.work_dir.iterdir()) == []
    assert not any(is_alive(pid) for pid in pids)


async def test_a_deaf_step_does_not_outlast_the_grace(tmp_path: Path) -> None:
    grace = Grace(interrupt_s=0.1, terminate_s=0.1, drain_s=0.1)
    bench = RunnerHarness(tmp_path, RunnerSettings(env={"PATH": "/usr/bin:/bin"}, grace=grace))
    task = bench.make_task(
        make_single_job_workflow("- run: trap '' INT TERM; echo ready-$((1+1)); while :; do sleep 1; done")
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.runner.run, task, bench.log, bench.reported_steps.append, bench.store)
        await bench.log.wait_for("ready-2")
        begun = trio.current_time()
        nursery.cancel_scope.cancel()
    assert trio.current_time() - begun < 60


CALLED = """
on: {workflow_call: {inputs: {what: {type: string}}, outputs: {made: {value: "${{ jobs.b.outputs.made }}"}}}}
jobs:
  a: {runs-on: x, steps: [{run: 'echo "first ${{ inputs.what }}"'}]}
  b:
    needs: a
    runs-on: x
    outputs: {made: "${{ steps.s.outputs.made }}"}
    steps: [{id: s, run: echo made=cake >> $GITHUB_OUTPUT}]
"""


@pytest.mark.parametrize("job", ["runs-on: x, steps: [{run: echo first tea}]", "uses: ./called.yml, with: {what: tea}"])
async def test_a_job_runs_alone_whatever_else_waits_for_it(bench: RunnerHarness, job: str) -> None:
    after = "after: {needs: one, runs-on: x, steps: [{run: 'false'}]}"
    task = bench.make_task(f"on: push\njobs:\n  one: {{{job}}}\n  {after}", files={"./called.yml": CALLED})
    result = await bench.run(task)
    assert result.status == "success", bench.log.text
    assert "first tea" in bench.log.text
    assert result.outputs == ({"made": "cake"} if "uses" in job else {})


async def test_an_interrupted_task_cleans_up_and_tells_of_its_steps(bench: RunnerHarness) -> None:
    steps = """
- run: echo begun; sleep 60
- run: echo never
- run: echo cleaned
  if: always()
"""
    task = bench.make_task(make_single_job_workflow(steps))
    assert not bench.runner.interrupt(task.claim, "too early")
    results: list[TaskResult] = []
    async with trio.open_nursery() as nursery:

        async def run() -> None:
            results.append(await bench.run(task))

        nursery.start_soon(run)
        await bench.log.wait_for("begun")
        assert bench.runner.interrupt(task.claim, "enough")
    [result] = results
    assert (result.status, result.reason) == ("cancelled", "enough")
    assert "cleaned" in bench.log.lines
    assert "never" not in bench.log.lines
    assert result.steps is not None
    [job] = decode_steps_untrusted(bench.blobs.get_path(result.steps).read_bytes())
    assert [step.conclusion for step in job.steps] == ["cancelled", "skipped", "success"]
    assert not bench.runner.interrupt(task.claim, "too late")
