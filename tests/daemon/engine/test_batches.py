"""Tests the jobs of a divided map in this process, with a runner that keeps artifacts in a directory."""

import json
import os
import shutil
from collections import Counter
from itertools import count, pairwise
from pathlib import Path
from unittest.mock import patch
from zipfile import ZipFile

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie import File, WorkflowFailed, task, workflow
from coterie.actions.runner.steps.environment_files import parse_key_values
from coterie.client.requirements import read_requirements
from coterie.engine.distributed.division import MapLimits, divide
from coterie.engine.distributed.document import Distribution, plan_distribution
from coterie.engine.distributed.payload import RunOptions
from coterie.engine.executor.pacing import Pacer
from coterie.engine.functions.archives import Archives, open_job_archives
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.remote_step import main
from coterie.engine.steps.process import ProcessExecutor
from coterie.generated.steps import STATE_DIR
from coterie_protocols.clock.ops import TASKS_MAX
from coterie_protocols.errors import UserError

CHILD = {"type": "process", "config": {"function": "site:fetch"}}


def plan(*steps: StepSpec, slots: int = 1):
    distribution = Distribution(lambda labels: slots, RunOptions())
    return plan_distribution(
        WorkflowSpec("w", steps=steps), {}, placement="job", source=False, distribution=distribution
    )


class MapRun:
    """Runs the jobs of a map. Its items return their input and idempotency key, unless they are `failing`."""

    def __init__(self, directory: Path, items, child=CHILD, **options) -> None:
        self.directory = directory
        self.artifacts: dict[str, Path] = {}
        self.failing = set()
        self.calls = Counter()
        self._numbers = count()
        step = StepSpec("fetch", "map", config={"items": items, "step": child}, **options)
        (directory / "event").write_text(json.dumps(plan(step).payload))
        (directory / "needs").write_text("{}")
        self.division = self.run("divide")
        (directory / "needs").write_text(json.dumps({"fetch--items": {"result": "success", "outputs": self.division}}))

    def find_journal(self, batch: str) -> Path:
        return self.directory / batch / STATE_DIR / "journal.jsonl"

    def run(self, role: str, batch: str = "001") -> dict[str, str]:
        self.find_journal(batch).parent.mkdir(parents=True, exist_ok=True)
        output = self.directory / "output"
        output.write_text("")
        open_job_archives.cache_clear()  # each job is a new process
        env = {
            "COTERIE_STEP": "fetch",
            "COTERIE_MAP_ROLE": role,
            "COTERIE_MAP_BATCH": batch,
            "COTERIE_RUN": f"rerun{next(self._numbers)}",
            "COTERIE_ATTEMPT": "1",
            "COTERIE_ENGINE_FIRST_RUN": "first",
            "COTERIE_ENGINE_EXCHANGE": str(self.directory),
            "COTERIE_NEEDS_PATH": str(self.directory / "needs"),
            "GITHUB_EVENT_PATH": str(self.directory / "event"),
            "GITHUB_OUTPUT": str(output),
            "RUNNER_TEMP": str(self.directory / batch),
        }
        with (
            patch.dict(os.environ, env),
            patch("coterie.engine.functions.archives.ask_runner", self._answer),
            patch("coterie.engine.distributed.maps.ask_runner", self._answer),
            patch("coterie.engine.distributed.batches.ask_runner", self._answer),
            patch.object(ProcessExecutor, "execute", self._call),
        ):
            main()
        return dict(parse_key_values(output.read_text()))

    def finish(self) -> dict[str, str]:
        for batch in json.loads(self.division.get("batches", "[]")):
            self.run("batch", batch)
        return self.run("gather")

    async def _call(self, call):
        self.calls[call.context.index] += 1
        if call.context.index in self.failing:
            raise RuntimeError("hunter2 is refused")
        return [call.context.item, call.idempotency_key]

    def _answer(self, action: str, name="", file="", text="", chars_max=None, progress=None):
        if action == "store":
            self.artifacts[name] = self.directory / file
        answers = {
            "list": list(self.artifacts),
            "recover": "nothing",
            "fetch": self.artifacts.get(name),
            "mask": text.replace("hunter2", "***"),
        }
        return answers.get(action)


@settings(max_examples=20, deadline=None)
@given(st.lists(st.sampled_from([0, None, "", "a\nb", "é", [1]]), max_size=30), st.integers(0, 12), st.data())
def test_each_item_has_one_result_after_losses_failures_and_reruns(tmp_path_factory, items, batch_size, data) -> None:
    run = MapRun(tmp_path_factory.mktemp("map"), items, CHILD | {"batch_size": batch_size})
    run.failing = {index for index in range(len(items)) if data.draw(st.booleans())}
    failed = run.finish()
    assert run.calls == Counter(range(len(items)))
    if run.failing:
        assert failed["error"].startswith(
            f"{len(run.failing)} of {len(items)} items did not complete: fetch[{min(run.failing)}]"
        )
    repeated = set(run.failing)
    for journal in map(run.find_journal, json.loads(run.division["batches"])):
        content = journal.read_bytes()
        saved = content[: data.draw(st.integers(0, 2 * len(content)))]
        journal.write_bytes(saved)
        repeated |= {json.loads(line)["index"] for line in content.splitlines()[saved.count(b"\n") :]}
    run.failing.clear()
    run.calls.clear()
    assert json.loads(run.finish()["result"]) == [[item, f"first/fetch[{index}]"] for index, item in enumerate(items)]
    assert run.calls == Counter(repeated)


@given(st.integers(0, 100_000), st.integers(1, 500), st.integers(1, 256), st.integers(0, 300), st.integers(0, 50))
def test_a_division_covers_the_items_within_its_limits(items, slots, batches_max, max_parallel, batch_size) -> None:
    division = divide(items, MapLimits(slots, batches_max), max_parallel, batch_size)
    assert sum(division.sizes) == items
    assert len(division.sizes) <= batches_max
    assert all(first >= second > 0 for first, second in pairwise(division.sizes))
    shares = sorted(map(division.compute_parallelism, range(len(division.sizes))))
    assert all(shares)
    if max_parallel and items:
        assert sum(shares[-division.window :]) == max_parallel


def test_many_maps_share_the_limit_of_jobs() -> None:
    maps = [StepSpec(f"m{number}", "map", config={"items": [], "step": CHILD}) for number in range(10)]
    planned = plan(*maps)
    batches = sum(limits["batches_max"] for limits in planned.payload["coterie"]["options"]["maps"].values())
    assert TASKS_MAX - 10 < len(json.loads(planned.text)["jobs"]) + batches <= TASKS_MAX


def test_a_lost_batch_fails_the_map(tmp_path) -> None:
    run = MapRun(tmp_path, [1, 2])
    run.run("batch", "001")
    assert run.run("gather")["error"] == "1 of 2 items did not complete: fetch[1] (batch 002 did not finish)"


def test_a_tolerated_failure_has_no_result_and_its_error_is_masked(tmp_path) -> None:
    run = MapRun(tmp_path, [1], CHILD | {"tolerated": True})
    run.failing = {0}
    assert run.finish()["result"] == "[null]"
    assert "*** is refused" in run.find_journal("001").read_text()


def test_a_result_that_cannot_be_stored_fails_only_its_item(tmp_path, monkeypatch) -> None:
    async def call(self, call):
        return chr(call.context.item)

    monkeypatch.setattr(MapRun, "_call", call)
    run = MapRun(tmp_path, [0xDCE9, 97], CHILD | {"tolerated": True, "batch_size": 2})
    assert run.finish()["result"] == '[null,"a"]'


def test_a_nested_map_stays_in_its_batch(tmp_path) -> None:
    run = MapRun(tmp_path, [[], [7]], {"type": "map", "config": {"items": "${{ item }}", "step": CHILD}})
    assert json.loads(run.finish()["result"]) == [[], [[7, "first/fetch[1][0]"]]]


def test_a_map_with_a_false_condition_is_skipped(tmp_path) -> None:
    assert MapRun(tmp_path, [1], if_="false").finish()["state"] == "skipped"


def test_a_map_reports_why_it_has_no_items(tmp_path) -> None:
    assert "items" in MapRun(tmp_path, "${{ 3 }}").finish()["error"]


async def test_batches_share_a_rate_and_pause_as_a_whole(autojump_clock) -> None:
    pacer = Pacer(sharers=2, first_turn=1, is_batch=True)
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
    assert read_requirements("list", tmp_path) == ["coterie-extras", "lxml>=5"]


def test_a_rate_is_not_spent_on_starting_tiny_batches() -> None:
    assert divide(30, MapLimits(6, 256), rate=3.0).sizes == [5] * 6
