"""Tests the options of maps, and the jobs before and after their items."""

import json
import os
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch
from zipfile import ZipFile

import pytest
import trio

from coterie import File, WorkflowFailed, task, workflow
from coterie.actions.runner.steps.environment_files import parse_key_values
from coterie.client.requirements import read_requirements
from coterie.engine.distributed.document import Distribution, plan_distribution
from coterie.engine.executor.pacing import Pacer
from coterie.engine.functions.archives import Archives
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.remote_step import main
from coterie.formats.package_sources import split_sources
from coterie_protocols.clock.ops import TASKS_MAX
from coterie_protocols.errors import UserError

CHILD = {"type": "process", "config": {"function": "site:fetch"}}


def plan(*steps: StepSpec):
    distribution = Distribution(count_machines=lambda labels: 500)
    return plan_distribution(
        WorkflowSpec("w", steps=steps), {}, placement="job", source=False, distribution=distribution
    )


def run_map(directory: Path, items, outcomes=(), child=CHILD, **options) -> dict[str, str]:
    """List and gather the items. Each outcome is the JSON of a result, an error, or None for an unfinished item."""
    step = StepSpec("fetch", "map", config={"items": items, "step": child}, **options)
    (directory / "event").write_text(json.dumps(plan(step).payload))

    def iter_results(source, total, notices):
        assert total == len(outcomes)
        for index, outcome in enumerate(outcomes):
            row = SimpleNamespace(error=outcome if isinstance(outcome, str) else "", left_advice="")
            yield index, outcome and SimpleNamespace(row=row), outcome

    def run(role: str, needs) -> dict[str, str]:
        (directory / "needs").write_text(json.dumps(needs))
        (directory / "output").write_text("")
        env = {
            "COTERIE_STEP": "fetch",
            "COTERIE_MAP_ROLE": role,
            "COTERIE_RUN": "bafyrun",
            "COTERIE_ATTEMPT": "1",
            "COTERIE_ENGINE_EXCHANGE": str(directory),
            "COTERIE_NEEDS_PATH": str(directory / "needs"),
            "GITHUB_EVENT_PATH": str(directory / "event"),
            "GITHUB_OUTPUT": str(directory / "output"),
            "RUNNER_TEMP": str(directory),
        }
        with (
            patch.dict(os.environ, env),
            patch("coterie.engine.functions.archives.ask_runner", lambda action, **_: 2**30),
            patch("coterie.engine.distributed.maps.iter_results", iter_results),
        ):
            main()
        return dict(parse_key_values((directory / "output").read_text()))

    listing = {"result": "success", "outputs": run("divide", {})}
    return run("gather", {"fetch--items": listing, "fetch--dispatch": {"result": "success", "outputs": {}}})


def build_maps(count: int) -> list[StepSpec]:
    return [StepSpec(f"m{number}", "map", config={"items": [1], "step": CHILD}) for number in range(count)]


def test_many_maps_share_the_limit_of_jobs() -> None:
    jobs = json.loads(plan(*build_maps(10)).text)["jobs"].values()
    tasks = sum(len(job["strategy"]["matrix"]["pilot"]) if "strategy" in job else 1 for job in jobs)
    assert TASKS_MAX - 10 < tasks <= TASKS_MAX


@pytest.mark.parametrize(
    ("steps", "reason"),
    [
        (build_maps(TASKS_MAX // 4 + 1), f"more than {TASKS_MAX} jobs"),
        ([replace(build_maps(1)[0], id="m" * 95)], "less than 100 characters"),
        ([*build_maps(1), StepSpec("M0--dispatch", "shell", config={"run": "true"})], "a step has that ID"),
    ],
)
def test_a_map_whose_jobs_do_not_fit_is_refused(steps, reason: str) -> None:
    with pytest.raises(UserError, match=reason):
        plan(*steps)


def test_a_failed_or_unfinished_item_fails_the_map(tmp_path) -> None:
    outputs = run_map(tmp_path, [1, 2, 3], [b"1", "refused", None])
    assert outputs["error"] == "2 of 3 items did not complete: fetch[1], fetch[2] (refused)"


def test_a_tolerated_failure_has_no_result(tmp_path) -> None:
    outputs = run_map(tmp_path, [1, 2], ["refused", b'"a"'], CHILD | {"tolerated": True})
    assert outputs["result"] == '[null,"a"]'


def test_a_map_with_a_false_condition_is_skipped(tmp_path) -> None:
    assert run_map(tmp_path, [1], if_="false")["state"] == "skipped"


def test_a_map_reports_why_it_has_no_items(tmp_path) -> None:
    assert "items" in run_map(tmp_path, "${{ 3 }}")["error"]


async def test_lanes_share_a_rate_and_pause_as_a_whole(autojump_clock) -> None:
    pacer = Pacer(sharers=2, first_turn=1, is_in_pilot=True)
    step = StepSpec("fetch[0]", "http", rate=1.0)
    starts = []

    async def start() -> None:
        await pacer.wait(step)
        starts.append(trio.current_time())

    async with trio.open_nursery() as nursery:
        for _ in range(4):
            nursery.start_soon(start)
        await trio.sleep(4)
        pacer.pause(step, 10)
        await pacer.wait(StepSpec("other", "http"))
        assert trio.current_time() == 14
    assert starts == [1, 3, 14, 16]


async def test_a_rate_applies_in_one_process(autojump_clock) -> None:
    @task(rate="2/m")
    async def now(_):
        return trio.current_time()

    assert sorted(await workflow(id="w")(lambda: now.map(range(3))).execute()) == [0, 30, 60]


async def test_a_host_rate_applies_in_one_process(autojump_clock) -> None:
    @task(host_rate="2/m")
    async def now(_):
        return trio.current_time()

    urls = ["http://a/1", "http://a/2", "http://b"]
    assert sorted(await workflow(id="w")(lambda: now.map(urls)).execute()) == [0, 0, 30]


@pytest.mark.parametrize(
    "options", [{"host_rate": 1}, {"rate": 10}, {"rate": "0/s"}, {"rate": "1/0s"}, {"batch_size": 0}, {"runs_on": 3}]
)
def test_an_invalid_option_is_named(options) -> None:
    with pytest.raises(UserError, match=next(iter(options))):
        task(**options)


def test_a_keyword_that_names_a_parameter_is_no_option_of_the_map() -> None:
    assert task(lambda number, discard: discard).map([1], discard=2) == [2]
    assert task(lambda number: number).map([1], discard="*.log", machine_globals=["KEY"]) == [1]
    with pytest.raises(UserError, match="takes any keyword"):
        task(lambda number, **options: number).map([1], discard="*.log")


@pytest.mark.parametrize("has_store", [False, True])
def test_a_file_is_a_path_in_one_process(tmp_path, has_store: bool) -> None:
    (tmp_path / "a").write_text("text")
    copy = task(name="copy")(lambda directory: File(shutil.copy(directory / "a", tmp_path / "b")))
    flow = workflow(id="w")(lambda: copy(File(tmp_path)))
    assert flow.options(store=tmp_path / "db" if has_store else None)().read_text() == "text"


def test_items_in_one_process_cannot_return_the_same_path(tmp_path) -> None:
    write = task(name="write")(lambda _: File(tmp_path / "out"))
    with pytest.raises(WorkflowFailed, match="its own path"):
        workflow(id="w")(lambda: write.map(range(2)))()


@pytest.mark.parametrize("member", ["../outside", "{}/outside", "a/../../outside"])
def test_another_machine_cannot_name_a_local_file(tmp_path, member: str) -> None:
    member = member.format(tmp_path)
    (tmp_path / "outside").write_text("mine")
    with ZipFile(tmp_path / "zip", "w") as archive:
        archive.writestr(member, "theirs")
    with pytest.raises(UserError, match="incomplete"):
        Archives(lambda name: tmp_path / name, tmp_path / "files").extract("zip", member)
    assert (tmp_path / "outside").read_text() == "mine"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_requirements_never_include_coterie(tmp_path, encoding: str) -> None:
    text = "Coterie[mcp]==0.5.0 \\\r\n --hash=x\r\n# comment\r\n\r\ncoterie-extras\r\nlxml>=5\r\n"
    (tmp_path / "list").write_bytes(text.encode(encoding))
    assert split_sources(read_requirements("list", tmp_path))[0] == ["coterie-extras", "lxml>=5"]
