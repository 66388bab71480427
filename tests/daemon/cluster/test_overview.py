"""Tests the overview: what runs where, what failed and on which line, and why a job waits."""

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.overview import failures, log_pages, run_index
from coterie.cluster.overview import overview as overview_module
from coterie.cluster.overview.overview import OverviewService, partition_machines
from coterie.cluster.overview.run_index import RunFilter
from coterie.store.blobs.file_blobs import FileBlobs
from coterie_protocols.clock.ops import RunFacts, RunId, Status, Submit, TriggerKey
from coterie_protocols.encoding import blob_cid_from_digest
from coterie_protocols.errors import NotFound
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.step_records import Annotation, JobSteps, StepRecord, encode_steps
from protocols.building import Pen, claim, done, run_of, spec, submit
from support.fake_daemon import RUN, T0, FakeDaemon
from support.service_harness import OTHER, REQUEST, ServiceHarness, make_two_member_harness

LOG = (
    "1970-01-01T00:00:01.000Z ##[group]Test\n"
    "1970-01-01T00:00:01.000Z ##[endgroup]\n"
    "1970-01-01T00:00:01.250Z ##[error]src/a.py:7: expected 4, got 5\n"
    "1970-01-01T00:00:01.500Z done\n"
)
ERROR = Annotation("error", "expected 4,\ngot 5", file="src/a.py", line=7)
RECORD = StepRecord(1, "Test", "failure", "failure", 1000, 1500, "exit code 1", (ERROR,), "")


def of_branch(branch: str, workflow: str = "CI", **more: object) -> Submit:
    return replace(submit(workflow=workflow), facts=RunFacts("github.com/a/b", f"refs/heads/{branch}"), **more)


class Past:
    """A coterie of two whose runs this test writes."""

    def __init__(self, folder: Path) -> None:
        self.pen = Pen()
        self.pen.join(2)
        self.folder = folder
        self.blobs = FileBlobs(folder / "blobs", 10_000_000)
        self.time_ms = 1_000

    def run(self, op: Submit, status: Status | None = None, log: str = LOG) -> RunId:
        """A run of one task, ended by peer 2 where there is a status."""
        self.time_ms += 1_000
        run = run_of(self.pen.write(1, op, time_ms=self.time_ms))
        if status is not None:
            claimed = self.pen.write(2, claim(run))
            steps = self.blobs.put(encode_steps([JobSteps("t", (RECORD,))])) if status == "failure" else None
            self.pen.write(2, replace(done(run, claimed, status), steps=steps, log=self.blobs.put(log.encode())))
        return run

    def overview(self) -> OverviewService:
        """The overview of peer 1, which runs nothing."""
        return OverviewService(ServiceHarness(self.folder, self.pen, slots=0).service)


@pytest.fixture
def past(tmp_path: Path) -> Past:
    return Past(tmp_path)


async def found(overview: OverviewService, before: str = "", limit: int = 50, **wanted: str) -> list[str]:
    return [row.run for row in (await overview.list_rows(RunFilter(**wanted), before, limit)).rows]


async def test_a_failure_is_told_with_its_lines(past: Past) -> None:
    run = past.run(of_branch("main"), "failure")
    row = await past.overview().get_row(run[:8])
    assert row.failure is not None
    told = row.failure
    assert (told.job, told.step, told.message) == ("t", "Test", "expected 4, got 5")
    assert (told.file, told.line, told.log_line) == ("src/a.py", 7, 3)
    assert (row.branch, row.tag, row.jobs, row.why) == ("main", "", {"failure": 1}, None)


async def test_runs_are_listed_by_pages_and_wishes(past: Past) -> None:
    ops = [of_branch("main"), of_branch("dev", "Docs"), of_branch("main", "Docs"), submit(workflow="CI")]
    tagged = replace(
        submit(workflow="Release"), facts=RunFacts("", "refs/tags/v1"), trigger_key=TriggerKey("r", "push/abc")
    )
    a, b, c, d, e = [past.run(op, "success" if number % 2 else None) for number, op in enumerate([*ops, tagged])]
    overview = past.overview()
    assert await found(overview) == [e, d, c, b, a]
    assert await found(overview, limit=2) == [e, d]
    assert await found(overview, before=d, limit=2) == [c, b]
    assert (await overview.list_rows(RunFilter(), d, 2)).next == b
    assert (await overview.list_rows(RunFilter(), b, 2)).next is None
    assert await found(overview, workflow="docs") == [c, b]
    assert await found(overview, branch="main") == [c, a]
    assert await found(overview, tag="v1") == [e]
    assert await found(overview, status="success") == [d, b]
    assert await found(overview, text="PUSH/ABC") == [e]
    assert await found(overview, text="HOME", limit=1) == [e]
    told = await overview.list_rows(RunFilter(), "", 1)
    assert (told.workflows, told.branches, told.tags) == (("CI", "Docs", "Release"), ("dev", "main"), ("v1",))
    with pytest.raises(NotFound):
        await found(overview, before="a" * 26)


async def test_a_run_is_found_by_its_commit(tmp_path: Path) -> None:
    _, house = make_two_member_harness(tmp_path)
    async with house.peer_harness.start():
        payload = {"head_commit": {"message": "Mend the roof\n\nIt leaked."}}
        run = (await house.service.submit(replace(REQUEST, payload=payload, git={"sha": "c0ffee" * 6 + "beef"}))).run
        await house.service.submit(REQUEST)
        overview = OverviewService(house.service)
        assert await found(overview, text="mend THE") == await found(overview, text="c0ffeec0") == [run]
        assert (await overview.get_row(run)).title == "Mend the roof"


async def test_what_was_repaired_since_is_no_failure_of_now(past: Past) -> None:
    past.run(of_branch("main"), "failure")
    other = past.run(of_branch("dev"), "failure")
    past.run(of_branch("main"), "success")
    past.run(of_branch("main"), "failure")
    again = past.run(of_branch("main"), "failure")
    now = await past.overview().get_snapshot()
    assert [row.run for row in now.failed] == [again, other]
    assert now.totals == {"machines": 2, "free": 0, "draining": 0, "away": 1, "running": 0, "failed": 2, "waiting": 0}


def test_a_machine_that_drains_and_runs_nothing_stays_in_sight() -> None:
    alpha, beta = FakeDaemon().list_members()
    here, there = replace(alpha, draining=True, slots=0), replace(beta, draining=True)
    assert partition_machines([here, there], {alpha.peer}) == ([here], [], [there], [])
    assert partition_machines([here, replace(there, state="gone")], ()) == (
        [],
        [],
        [here],
        [replace(there, state="gone")],
    )


async def test_now_has_what_waits_for_more_than_its_needs(past: Past) -> None:
    run = past.run(submit(spec("build", labels=["gpu"]), spec("test", "build")))
    overview = past.overview()
    [job] = (await overview.get_snapshot()).waiting
    assert (job.run, job.job, job.why) == (run, "build", "no member offers the labels gpu")
    [build, test] = overview.explain(run).jobs
    assert build.why == "no member may run it:\nhome: does not offer gpu\npeer 2: is away, and joined without gpu"
    assert {machine.why for machine in build.machines} == {"is away, and joined without gpu", "does not offer gpu"}
    assert test.why == "waits for build (queued)"


async def test_a_row_of_what_was_before_a_change_is_not_kept(past: Past) -> None:
    run = past.run(of_branch("main"))
    home = ServiceHarness(past.folder, past.pen, slots=0).peer_harness
    index = run_index.RunIndex(home.replica.runs, home.peer.changes)
    await index.refresh()
    before = index.get_entry(run)
    home.peer.changes.notify(run)
    await index.refresh()
    assert index.get_entry(run) is not before


async def test_a_run_that_goes_on_is_told_again_as_it_is(tmp_path: Path) -> None:
    _, house = make_two_member_harness(tmp_path)
    async with house.peer_harness.start():
        overview = OverviewService(house.service)
        assert (await overview.get_snapshot()).waiting == ()
        run = (await house.service.submit(REQUEST)).run
        assert {job.run for job in (await overview.get_snapshot()).waiting} == {run}
        assert (await overview.get_row(run)).status == "queued"
        await house.service.cancel(run, "enough")
        await house.wait_for_status(run, "cancelled")
        assert (await overview.get_snapshot()).waiting == ()
        assert (await overview.get_row(run)).status == "cancelled"


def lines_of(count: int) -> str:
    return "".join(f"1970-01-01T00:00:01.000Z line {number}\n" for number in range(1, count + 1))


async def lines(overview: OverviewService, run: str, first: int, count: int) -> tuple[int, Sequence[str]]:
    part = await overview.logs.read_lines(run, "t", None, first, count)
    assert (part.total, part.complete) == (20_000, True)
    return part.first, [line.partition(" ")[2] for line in part.lines]


async def test_lines_have_their_numbers_for_ever(past: Past) -> None:
    run = past.run(submit(), "success", lines_of(20_000))
    overview = past.overview()
    assert await lines(overview, run, 1, 2) == (1, ["line 1", "line 2"])
    assert await lines(overview, run, 12_345, 2) == (12_345, ["line 12345", "line 12346"])
    assert await lines(overview, run, -2, 10) == (19_999, ["line 19999", "line 20000"])
    assert await lines(overview, run, 20_001, 10) == (20_001, [])
    assert await lines(overview, run, -99_999, 1) == (1, ["line 1"])


async def test_text_is_found_wherever_it_stands(past: Past, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_pages, "MATCHES_MAX", 3)
    run = past.run(submit(), "success", lines_of(20_000))
    logs = past.overview().logs
    part = await logs.search(run, "t", None, "LINE 1999", 0)
    assert (part.matches, part.more) == ((1999, 19_990, 19_991), True)
    assert (await logs.search(run, "t", None, "line 1999", 19_998)).matches == (19_999,)
    assert (await logs.search(run, "t", None, "1970", 0)).matches == (1970, 11_970, 19_700)  # not the times


async def test_what_is_not_there_is_told(past: Past, autojump_clock: MockClock) -> None:
    run = past.run(submit(), "success")
    overview = past.overview()
    for asked in (
        overview.logs.read_lines(run, "x", None, 1, 1),
        overview.get_row("zz"),
        overview.logs.read_lines("zz", "t", 1, 1, 1),
    ):
        with pytest.raises(NotFound):
            await asked


async def test_a_long_queue_is_counted_and_not_looked_through(past: Past, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overview_module, "RUNS_INSPECTED_MAX", 3)
    runs = [past.run(submit()) for _ in range(10)]
    now = await past.overview().get_snapshot()
    assert [job.run for job in now.waiting] == runs[:3]  # who came first is next
    assert now.totals["waiting"] == 10


async def test_a_machine_that_is_away_holds_up_the_page_once(tmp_path: Path, autojump_clock: MockClock) -> None:
    pen, house = make_two_member_harness(tmp_path)
    run = run_of(submission := pen.write(1, submit()))
    claimed = pen.write(2, claim(run), parents=[submission])
    pen.write(2, replace(done(run, claimed, "failure"), steps=blob_cid_from_digest(bytes(32))))
    house = ServiceHarness(tmp_path, pen, slots=0)
    house.peer_harness.network.connected_peers = {OTHER}
    house.peer_harness.network.responder = never
    overview = OverviewService(house.service)
    for taken in (failures.WAIT_S, 0.0):
        began = trio.current_time()
        [row] = (told := await overview.list_rows(RunFilter(), "", 10)).rows
        assert trio.current_time() - began == taken
        assert row.failure is not None
        assert (row.failure.job, row.failure.line) == ("t", None)
        assert told.again_s == failures.RETRY_S - failures.WAIT_S


async def test_a_page_is_told_to_ask_again_for_the_line_that_came_late(
    past: Past, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def no_answer(*_: object) -> None:
        await trio.sleep_forever()

    past.run(of_branch("main"), "failure")
    overview = past.overview()
    monkeypatch.setattr(overview_module, "SNAPSHOT_TTL_S", 0.0)
    monkeypatch.setattr(failures, "RETRY_S", 0.1)
    with monkeypatch.context() as slow:
        slow.setattr(DaemonService, "fetch_steps", no_answer)
        slow.setattr(failures, "WAIT_S", 0.05)
        now = await overview.get_snapshot()
    assert (now.failed[0].failure and now.failed[0].failure.file) == ""
    assert now.again_s is not None
    await trio.sleep(now.again_s)
    now = await overview.get_snapshot()
    assert (now.failed[0].failure and now.failed[0].failure.file) == "src/a.py"
    assert now.again_s is None


async def test_of_a_failure_before_the_first_step_there_is_no_more_to_know(past: Past) -> None:
    run = run_of(past.pen.write(1, submit()))
    past.pen.write(2, done(run, past.pen.write(2, claim(run)), "failure"))
    assert (await past.overview().get_snapshot()).again_s is None


@asynccontextmanager
async def never(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
    await trio.sleep_forever()
    yield


async def test_changes_that_nobody_asked_about_for_long_are_not_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run_index, "PENDING_CHANGES_MAX", 2)
    _, house = make_two_member_harness(tmp_path)
    async with house.peer_harness.start():
        overview = OverviewService(house.service)
        assert await found(overview) == []
        runs = [(await house.service.submit(REQUEST)).run for _ in range(5)]
        assert len(overview._index._watcher.pending) <= 2
        assert sorted(await found(overview)) == sorted(runs)


async def test_of_many_waiting_jobs_the_first_are_explained(past: Past) -> None:
    run = past.run(submit(*(spec(f"t{number}", labels=["gpu"]) for number in range(300))))
    jobs = past.overview().explain(run).jobs
    assert [job.job for job in jobs] == [f"t{number}" for number in range(100)]


async def test_a_job_of_a_called_workflow_has_its_part_of_the_log() -> None:
    daemon = FakeDaemon()
    told = ("call / a | x", "call / b | ##[group]Try", "call / b | ##[endgroup]", "call / b | x and y", "call / a | y")
    daemon.job_logs["build"] = "".join(f"{T0} {line}\n" for line in told).replace("call", "build").encode()
    logs = log_pages.LogPages(daemon, lambda *_: True)
    part = await logs.read_lines(RUN, "build / b", None, 1, 10)
    assert (part.prefix, part.total, [(group["from"], group["to"]) for group in part.groups]) == (
        "build / b | ",
        5,
        [(2, 3)],
    )
    assert (await logs.search(RUN, "build / b", None, "x", 0)).matches == (4,)
    with pytest.raises(NotFound):
        await logs.read_lines(RUN, "other / b", None, 1, 10)
