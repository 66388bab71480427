"""Tests `coterie/state` with real steps."""

import json
import os
import sys
from dataclasses import replace
from functools import partial

import pytest
import trio

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.runner import LocalRunner
from coterie.features.state import action, orderly_stop, saver
from coterie.features.state.local import run_locally
from coterie_protocols.results import NeedResult
from support.container_engine import IMAGE, require_container_engine
from support.runner_harness import NO_SERVICES, SHORT_GRACE, RunnerHarness, get_wall_ms, make_single_job_workflow

pytestmark = pytest.mark.slow

STATE = "- {uses: coterie/state@v1, with: {path: data}}\n"
PERIODIC = "- {uses: coterie/state@v1, with: {path: data, every: 1h}}\n"
ORDERLY = PERIODIC.replace("1h", "1h, save-after-stop: true")
MAPPER = """
import mmap, os, time
with open("data/file", "w+b") as file:
    file.truncate(1)
    memory = mmap.mmap(file.fileno(), 1)
for text in (b"1", b"2"):
    memory[:] = text
    os.system("coterie state save")
raise SystemExit(1)
"""
RENAMER = """
import itertools, os, sys, threading
def move(prefix):
    open(f"data/{prefix}-0", "w").close()
    for number in itertools.count():
        os.rename(f"data/{prefix}-{number}", f"data/{prefix}-{number + 1}")
threading.Thread(target=move, args=(sys.argv[1],)).start()
"""


class StateHarness(RunnerHarness):
    def __init__(self, directory, **settings) -> None:
        super().__init__(directory, RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, **settings))
        actions = {"coterie/state": partial(run_locally, directory)}
        services = replace(NO_SERVICES, find_feature_action=actions.get)
        self.runner = LocalRunner(self.jobs, self.blobs, get_wall_ms, None, services)

    async def run(self, task, seconds=120):
        return await super().run(task, seconds)

    async def run_job(self, steps: str, job: str):
        return await self.run(self.make_task(make_single_job_workflow(steps, job=job)))

    async def read_saved(self, job: str = "") -> str:
        await self.run_job(STATE + '- run: echo "saved=$(cat data/file)"', job)
        return [line for line in self.log.lines if line.startswith("saved=")][-1].removeprefix("saved=")


@pytest.fixture
def harness(tmp_path) -> StateHarness:
    return StateHarness(tmp_path)


async def test_only_requested_saves_count_and_a_success_frees_them(harness) -> None:
    await harness.run_steps(STATE + "- run: echo 1 >data/file; coterie state save; echo 2 >data/file; exit 1")
    assert await harness.read_saved() == "1"
    assert "State restored: save 1 of attempt 1 (1 file, 2 bytes)." in harness.log.lines
    assert await harness.read_saved() == ""


async def test_a_failed_job_is_saved(harness) -> None:
    await harness.run_steps(PERIODIC + "- run: echo last >data/file; exit 1\n- {if: always(), run: rm data/*}")
    assert await harness.read_saved() == "last"


async def test_a_job_that_times_out_is_saved_and_says_how_to_continue(harness) -> None:
    await harness.run_job(
        PERIODIC + "- run: trap 'rm data/*' EXIT; echo last >data/file; sleep 600", "timeout-minutes: 0.1"
    )
    assert "Raise `timeout-minutes`" in harness.log.text
    assert "coterie rerun --failed" in harness.log.text
    assert await harness.read_saved() == "last"


@pytest.mark.parametrize("is_graceful", [True, False])
@pytest.mark.parametrize("trap", ["'' INT TERM", "'rm data/*' EXIT"])
async def test_a_cancelled_or_stopped_job_is_saved_first(harness, is_graceful: bool, trap: str) -> None:
    script = f"trap {trap}; echo last >data/file; echo ready$?; sleep 600"
    task = harness.make_task(make_single_job_workflow(f"{PERIODIC}- run: {script}"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.run, task)
        await harness.log.wait_for("ready0")
        if is_graceful:
            harness.runner.interrupt(task.claim, "cancelled")
        else:
            nursery.cancel_scope.cancel()
    assert await harness.read_saved() == "last"


async def stop_when_ready(harness, script: str, is_graceful: bool) -> None:
    steps = f"{ORDERLY}- run: {json.dumps(script)}\n- {{if: always(), run: rm data/*}}"
    task = harness.make_task(make_single_job_workflow(steps))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.run, task)
        await harness.log.wait_for("ready0")
        if is_graceful:
            harness.runner.interrupt(task.claim, "cancelled")
        else:
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("is_graceful", [True, False])
async def test_an_orderly_stop_saves_what_a_shells_child_writes_at_shutdown(harness, is_graceful: bool) -> None:
    child = 'trap "coterie state save && echo shutdown >data/file; exit" TERM; (echo ready$?; sleep 600) & wait'
    await stop_when_ready(harness, f"sh -c '{child}'; echo never >data/file", is_graceful)
    assert await harness.read_saved() == "shutdown"


@pytest.mark.parametrize("is_graceful", [True, False])
async def test_the_first_save_stands_if_the_step_must_be_killed(harness, monkeypatch, is_graceful: bool) -> None:
    monkeypatch.setattr(orderly_stop, "STATE_GRACE_S", 1.0)
    script = "trap 'echo half >data/file; sleep 600' TERM; echo whole >data/file; sleep 600 & echo ready$?; wait"
    await stop_when_ready(harness, script, is_graceful)
    assert "The last save stands" in harness.log.text
    assert await harness.read_saved() == "whole"


async def test_a_save_sees_one_moment_of_all_processes_and_threads(harness, monkeypatch) -> None:
    monkeypatch.setattr(action, "INTERVAL_S_MIN", 0.0)
    script = f"set -m; (setsid {sys.executable} move.py a &); {sys.executable} move.py b; echo stopped$?"
    steps = PERIODIC.replace("1h", "50ms") + f"- run: {script}"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.run_with_files, {"move.py": RENAMER}, steps)
        await harness.log.wait_for("(2 files")
        first = len(harness.log.lines)
        await harness.log.wait_for(f"save {harness.log.text.count('State saved') + 20} ")
        lines = harness.log.lines[first:]
        nursery.cancel_scope.cancel()
    assert [line for line in lines if "(2 files" not in line] == []


@pytest.mark.needs_tool("script")
async def test_a_parent_that_stops_with_its_child_continues(harness) -> None:
    script = "script -qec 'coterie state save; coterie state save' /dev/null"
    result = await harness.run_job(f"{STATE}- run: {script}", "timeout-minutes: 0.5")
    assert result.status == "success", harness.log.text


async def test_a_write_through_a_memory_map_is_saved(harness) -> None:
    await harness.run_with_files({"map.py": MAPPER}, f"{STATE}- run: {sys.executable} map.py")
    assert await harness.read_saved() == "2"


@pytest.mark.parametrize(
    ("change", "code"), [("echo 2 >data/file; coterie state save; echo 3 >data/file", 75), ("rm -r data", 2)]
)
async def test_a_refused_save_leaves_the_previous_one(harness, monkeypatch, change: str, code: int) -> None:
    monkeypatch.setattr(saver, "REQUESTS_PER_MINUTE_MAX", 2)
    result = await harness.run_steps(
        f"{STATE}- run: echo 2 >data/file; coterie state save; {change}; coterie state save"
    )
    assert f"exit code {code}" in result.reason
    assert await harness.read_saved() == "2"


async def test_other_outputs_of_a_need_select_another_state(harness) -> None:
    steps = PERIODIC + "- run: echo x >>data/file; echo lines=$(wc -l <data/file); exit 1"
    workflow = make_single_job_workflow(steps, job="needs: list") + "\n  list: {runs-on: any, steps: [run: ls]}"
    for urls in ("a", "b", "a"):
        await harness.run(harness.make_task(workflow, "it", needs={"list": NeedResult("success", {"urls": urls})}))
    assert [line for line in harness.log.lines if line.startswith("lines=")] == ["lines=1", "lines=1", "lines=2"]


@pytest.mark.parametrize(
    ("steps", "message"),
    [
        *((STATE.replace("data", path), "must be a subdirectory") for path in (".", "'~'", "/var/x", "../../../../x")),
        (STATE.replace("data", "'data/*'"), "must name one directory"),
        (PERIODIC.replace("1h", "often"), "should be a duration"),
        (PERIODIC.replace("1h", "0"), "at least 1s"),
        ("- run: ln -s . data\n" + STATE, "file or a link"),
        (ORDERLY.replace("every: 1h, ", ""), "needs `every`"),
        (STATE * 2, "only once"),
        (STATE + "- uses: actions/checkout@v4", "put it before"),
        ("- run: coterie state save", "no state to save"),
    ],
)
async def test_a_mistake_fails_with_its_cause(harness, steps: str, message: str) -> None:
    result = await harness.run_steps(steps)
    assert result.status == "failure"
    assert message in harness.log.text


@pytest.mark.parametrize(
    ("path", "is_refused"), [(".", True), ("${{ github.workspace }}/x/../data", True), ("link", True), ("other", False)]
)
async def test_a_nested_checkout_cannot_delete_the_state(harness, path: str, is_refused: bool) -> None:
    composite = "runs:\n  using: composite\n  steps:\n  - "
    files = {
        "outer/action.yml": composite + "uses: ./inner",
        "inner/action.yml": composite + f"{{uses: Actions/Checkout@v4, with: {{path: '{path}'}}}}",
    }
    await harness.run_with_files(
        files, PERIODIC + "- run: echo kept >data/file; ln -s . link\n- uses: ./outer\n- run: exit 1"
    )
    assert ("would delete the restored state" in harness.log.text) == is_refused, harness.log.text
    assert await harness.read_saved() == "kept"


@pytest.mark.system
async def test_a_container_saves_only_on_request(tmp_path) -> None:
    require_container_engine()
    harness = StateHarness(tmp_path, containers="auto")
    container = f"container: {IMAGE}"
    await harness.run_job(PERIODIC, container)
    assert "cannot stop the processes of containers" in harness.log.text
    await harness.run_job(STATE + "- run: echo 1 >data/file; coterie state save; exit 1", container)
    assert await harness.read_saved(container) == "1", harness.log.text
