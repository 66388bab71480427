"""Tests the runner through the interface that the daemon uses: tasks, results and cleanup."""

import sys
import textwrap
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
import trio

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.output.logs import FileLogs
from coterie.sandbox.isolation.job_processes import Grace
from coterie.source.tree import pack_source
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import ConcurrencyGroup
from coterie_protocols.effects import NeedResult
from coterie_protocols.encoding import Cid
from coterie_protocols.scheduling.tasks.step_records import decode_steps_untrusted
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
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


def store_source(harness: RunnerHarness) -> Cid:
    root = harness.directory / "tree"
    (root / "src").mkdir(parents=True)
    (root / "src" / "main.py").write_text("print('from the tree')")
    (root / "build.sh").write_text("#!/bin/sh\necho built\n")
    (root / "build.sh").chmod(0o755)
    pack_source(root, harness.directory / "tree.tar")
    return harness.blobs.put_file(harness.directory / "tree.tar")


@pytest.mark.slow
async def test_checkout(harness: RunnerHarness) -> None:
    steps = """
- run: ls | wc -l
- uses: actions/checkout@v4
- run: ./build.sh && python3 src/main.py
- uses: actions/checkout@v4
  with: {path: again}
- run: cmp build.sh again/build.sh
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps), source=store_source(harness)))
    assert result.status == "success", harness.log.text
    assert [line for line in harness.log.lines if line in ("0", "built", "from the tree")] == [
        "0",
        "built",
        "from the tree",
    ]


@pytest.mark.parametrize("path", ["../out", "/tmp/out"])
async def test_checkout_stays_in_the_workspace(harness: RunnerHarness, path: str) -> None:
    steps = f"- run: ln -s /tmp link\n- uses: actions/checkout@v4\n  with: {{path: {path}}}"
    result = await harness.run(harness.make_task(make_single_job_workflow(steps), source=store_source(harness)))
    assert result.status == "failure"
    assert "is not under" in result.reason


async def test_invalid_source_blob_fails_the_job(harness: RunnerHarness) -> None:
    blob = harness.blobs.put(b"garbage")
    result = await harness.run(harness.make_task(make_single_job_workflow("- uses: actions/checkout@v4"), source=blob))
    assert (result.status, result.reason) == (
        "failure",
        "cannot read .github/workflows/actions.lock: source tree: not a ustar archive",
    )


async def test_job_runs_without_rerunning_its_needs(harness: RunnerHarness) -> None:
    jobs = ", ".join(f"{job}: {{runs-on: x, needs: {needs}, steps: [{{run: echo {job}}}]}}" for job, needs in NEEDS)
    needs = {"first": NeedResult("success", {})}
    result = await harness.run(harness.make_task(f"on: push\njobs: {{{jobs}}}", "second", needs=needs))
    assert result.status == "success"
    assert [line for line in harness.log.lines if line in dict(NEEDS)] == ["second"]


@pytest.mark.parametrize(
    ("condition", "status", "combinations"), [("false", "skipped", []), ("true", "success", ["a"])]
)
async def test_condition_of_a_grouped_job_is_evaluated_first(
    harness: RunnerHarness, condition: str, status: str, combinations: list[str]
) -> None:
    job = f"{{runs-on: x, if: {condition}, concurrency: deploy, steps: [{{run: echo ran}}]}}"
    task = replace(harness.make_task(f"on: push\njobs: {{a: {job}}}"), task="a (...)")
    result = await harness.run(task)
    assert (result.status, [combination.id for combination in result.combinations]) == (status, combinations)
    assert all(combination.group == ConcurrencyGroup("deploy") for combination in result.combinations)
    assert "ran" not in harness.log.lines


async def test_files_and_processes_are_cleaned_up(harness: RunnerHarness) -> None:
    steps = """
- run: mkdir -p a/b && touch a/b/c && chmod -R a-w a && touch $HOME/.rc $TMPDIR/t
- run: setsid sleep 1000 >/dev/null 2>&1 &
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)))
    assert result.status == "success", harness.log.text
    assert list(harness.work_dir.iterdir()) == []
    assert harness.log.lines[-1] == "Killed 1 orphaned processes."


@pytest.mark.slow
async def test_each_attempt_gets_a_fresh_workspace(harness: RunnerHarness) -> None:
    for attempt in (1, 2):
        result = await harness.run(
            harness.make_task(make_single_job_workflow("- run: test ! -e x && touch x"), attempt=attempt)
        )
        assert result.status == "success", harness.log.text


@pytest.mark.slow
async def test_keep_failed_preserves_the_workspace(tmp_path: Path) -> None:
    harness = RunnerHarness(
        tmp_path, RunnerSettings(env={"PATH": "/usr/bin:/bin"}, grace=SHORT_GRACE, keep_failed=True)
    )
    await harness.run_steps("- run: echo x >kept; exit 1")
    assert [path.read_text() for path in harness.work_dir.glob("*/workspace/kept")] == ["x\n"]
    await harness.run_steps("- run: 'true'")
    assert await harness.jobs.clean(unix_ms() / 1000) == 0
    assert list(harness.work_dir.iterdir()) == []


@pytest.mark.slow
async def test_cancelling_kills_and_removes_everything_promptly(harness: RunnerHarness) -> None:
    pid = harness.directory / "pid"
    escape = f"(setsid sh -c 'echo $$ >{pid}; echo ready-$((1+1)); exec sleep 1000' &)"
    steps = f"- run: {escape} ; trap '' INT TERM; while :; do sleep 1; done"
    task = harness.make_task(make_single_job_workflow(steps))
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.runner.run, task, harness.log, harness.reports.append, harness.store)
            await harness.log.wait_for("ready-2")
            nursery.cancel_scope.cancel()
    assert list(harness.work_dir.iterdir()) == []
    assert not is_alive(await wait_for_number(pid))


async def test_invalid_plan_or_unknown_job_fails_the_task(harness: RunnerHarness) -> None:
    task = harness.make_task(make_single_job_workflow("- run: x"), "missing")
    result = await harness.run(task)
    assert (result.status, result.reason) == ("failure", "the plan has no job 'missing'")
    result = await harness.run(replace(task, plan=harness.blobs.put(b"garbage")))
    assert result.status == "failure"
    assert result.reason.startswith("cannot read the plan")


def test_daemon_environment_is_filtered() -> None:
    env = filter_environment({"PATH": "/bin", "LANG": "C", "AWS_SECRET_ACCESS_KEY": "x", "COTERIE_SOCKET": "y"})
    assert env == {"PATH": "/bin", "LANG": "C"}
    assert "/usr/bin" in filter_environment({})["PATH"]


async def test_jobs_run_concurrently(harness: RunnerHarness) -> None:
    async def run_job(name: str, other: str) -> None:
        meet = harness.directory / "meet"
        meet.mkdir(exist_ok=True)
        steps = f"- run: touch {meet}/{name}; while ! test -e {meet}/{other}; do sleep 0.01; done"
        task = harness.make_task(make_single_job_workflow(steps).replace("  it:", f"  {name}:"))
        assert (await harness.run(replace(task, claim=Cid(f"claim-{name}")))).status == "success"

    with trio.fail_after(10):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_job, "a", "b")
            nursery.start_soon(run_job, "b", "a")


@pytest.mark.slow
async def test_large_output_uses_constant_memory(harness: RunnerHarness, tmp_path: Path) -> None:
    """The step writes 50 MB, most of which exceeds the log limit."""
    logs = FileLogs(tmp_path / "logs", 5_000_000, get_wall_ms)
    task = harness.make_task(make_single_job_workflow("- run: head -c 50000000 /dev/zero | tr '\\0' x | fold -w 1000"))
    process = psutil.Process()
    await harness.run_steps("- run: echo warm")
    before = process.memory_info().rss
    with trio.fail_after(60):
        async with logs.open(RUN, "it", 1) as log:
            result = await harness.runner.run(task, log, harness.reports.append, harness.store)
    assert result.status == "success"
    assert process.memory_info().rss - before < 20_000_000
    path = logs.find_finished(RUN, "it", 1)
    assert path is not None
    assert 4_900_000 < path.stat().st_size <= 5_000_000
    assert b"log truncated" in path.read_bytes()[-200:]


DAEMON = textwrap.dedent(
    """
    import sys, trio
    from pathlib import Path
    from support.runner_harness import RunnerHarness, make_single_job_workflow

    harness = RunnerHarness(Path(sys.argv[1]))
    escape = "(setsid sh -c 'echo $$ >%s/escaped; exec sleep 1000' &)" % sys.argv[1]
    steps = "- run: %s ; trap '' INT TERM; echo $$ >%s/pid; while :; do sleep 1; done" % (escape, sys.argv[1])
    trio.run(harness.runner.run, harness.make_task(make_single_job_workflow(steps)), harness.log, print, harness.store)
    """
)


@pytest.mark.slow
async def test_next_daemon_cleans_up_after_a_killed_daemon(tmp_path: Path) -> None:
    support = str(Path(__file__).parents[3])
    daemon = await trio.lowlevel.open_process(
        [sys.executable, "-c", DAEMON, str(tmp_path)], env={"PYTHONPATH": support, "PATH": "/bin"}
    )
    with trio.fail_after(WAIT_S_MAX):
        pids = [await wait_for_number(tmp_path / name) for name in ("pid", "escaped")]
        daemon.kill()
        await daemon.wait()
        successor = RunnerHarness(tmp_path)
        assert len(list(successor.work_dir.iterdir())) == 1
        await successor.jobs.clean(unix_ms() / 1000)
        assert list(successor.work_dir.iterdir()) == []
    assert not any(is_alive(pid) for pid in pids)


@pytest.mark.slow
async def test_step_that_ignores_signals_is_killed_after_the_grace_period(tmp_path: Path) -> None:
    grace = Grace(interrupt_s=0.1, terminate_s=0.1, drain_s=0.1)
    harness = RunnerHarness(tmp_path, RunnerSettings(env={"PATH": "/usr/bin:/bin"}, grace=grace))
    task = harness.make_task(
        make_single_job_workflow("- run: trap '' INT TERM; echo ready-$((1+1)); while :; do sleep 1; done")
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.runner.run, task, harness.log, harness.reports.append, harness.store)
        await harness.log.wait_for("ready-2")
        started_at = trio.current_time()
        nursery.cancel_scope.cancel()
    assert trio.current_time() - started_at < 60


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
async def test_job_runs_without_its_dependents(harness: RunnerHarness, job: str) -> None:
    after = "after: {needs: one, runs-on: x, steps: [{run: 'false'}]}"
    task = harness.make_task(f"on: push\njobs:\n  one: {{{job}}}\n  {after}", files={"./called.yml": CALLED})
    result = await harness.run(task)
    assert result.status == "success", harness.log.text
    assert "first tea" in harness.log.text
    assert result.outputs == ({"made": "cake"} if "uses" in job else {})


async def test_interrupted_task_runs_cleanup_and_reports_its_steps(harness: RunnerHarness) -> None:
    steps = """
- run: echo started; sleep 60
- run: echo never
- run: echo cleaned
  if: always()
"""
    task = harness.make_task(make_single_job_workflow(steps))
    assert not harness.runner.interrupt(task.claim, "too early")
    results: list[TaskResult] = []
    async with trio.open_nursery() as nursery:

        async def run() -> None:
            results.append(await harness.run(task))

        nursery.start_soon(run)
        await harness.log.wait_for("started")
        assert harness.runner.interrupt(task.claim, "enough")
    [result] = results
    assert (result.status, result.reason) == ("cancelled", "enough")
    assert "cleaned" in harness.log.lines
    assert "never" not in harness.log.lines
    assert result.steps is not None
    [job] = decode_steps_untrusted(harness.blobs.get_path(result.steps).read_bytes())
    assert [step.conclusion for step in job.steps] == ["cancelled", "skipped", "success"]
    assert not harness.runner.interrupt(task.claim, "too late")
