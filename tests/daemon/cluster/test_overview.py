"""Tests for the overview: running jobs, failure locations, and reasons for waiting."""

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
from coterie.cluster.triggers.views import RepositoryView
from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Rerun, RunFacts, RunId, Status, Submit, TriggerKey
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.clock.transitions import derive_chain_id
from coterie_protocols.encoding import blob_cid_from_digest
from coterie_protocols.errors import NotFound
from coterie_protocols.identity import PeerId
from coterie_protocols.results import EVENT_LOST
from coterie_protocols.scheduling.tasks.step_records import Annotation, JobSteps, StepRecord, encode_steps
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import EventBuilder, claim, done, key, run_of, spec, submit
from support.fake_daemon import RUN, T0, FakeDaemon
from support.oidc_harness import FETCHED
from support.service_harness import OTHER, REQUEST, ServiceHarness, make_two_member_harness

LOG = (
    "1970-01-01T00:00:01.000Z ##[group]Test\n"
    "1970-01-01T00:00:01.000Z ##[endgroup]\n"
    "1970-01-01T00:00:01.250Z ##[error]src/a.py:7: expected 4, got 5\n"
    "1970-01-01T00:00:01.500Z done\n"
)
CHAIN_CHARS = len(derive_chain_id("topic", "ref"))
ERROR = Annotation("error", "expected 4,\ngot 5", file="src/a.py", line=7)
RECORD = StepRecord(1, "Test", "failure", "failure", 1000, 1500, "exit code 1", (ERROR,), "")


def make_branch_submit(branch: str, workflow: str = "CI", **changes: object) -> Submit:
    return replace(submit(workflow=workflow), facts=RunFacts("github.com/a/b", f"refs/heads/{branch}"), **changes)


class RunHistory:
    """The history of a two-member coterie, to which a test adds runs."""

    def __init__(self, directory: Path) -> None:
        self.author = EventBuilder()
        self.author.join(2)
        self.directory = directory
        self.blobs = FileBlobs(directory / "blobs", 10_000_000)
        self.time_ms = 1_000

    def run(self, op: Submit, status: Status | None = None, log: str = LOG, record: StepRecord = RECORD) -> RunId:
        """Add a run with one task. If `status` is given, peer 2 finishes the task with it."""
        self.time_ms += 1_000
        run = run_of(self.author.write(1, op, time_ms=self.time_ms))
        if status is not None:
            claimed = self.author.write(2, claim(run))
            steps = self.blobs.put(encode_steps([JobSteps("t", (record,))])) if status == "failure" else None
            self.author.write(2, replace(done(run, claimed, status), steps=steps, log=self.blobs.put(log.encode())))
        return run

    def overview(self) -> OverviewService:
        """Return the overview of peer 1, which has no slots."""
        return OverviewService(ServiceHarness(self.directory, self.author, slots=0).service)


@pytest.fixture
def history(tmp_path: Path) -> RunHistory:
    return RunHistory(tmp_path)


async def list_run_ids(overview: OverviewService, before: str = "", limit: int = 50, **filters: str) -> list[str]:
    return [row.run for row in (await overview.list_rows(RunFilter(**filters), before, limit)).rows]


async def test_a_failure_without_an_annotation_shows_its_cause(history: RunHistory) -> None:
    run = history.run(make_branch_submit("main"), "failure", record=replace(RECORD, annotations=(), cause="4 != 5"))
    row = await history.overview().get_row(run)
    assert (row.failure and row.failure.message) == "4 != 5"


async def test_a_repository_shows_the_time_that_reuse_saved_and_missed(history: RunHistory) -> None:
    facts = RunFacts("github.com/a/b", "refs/heads/main", provenance=replace(FETCHED, tree="1"))
    start_ms = unix_ms() - 60_000
    for state, has_source, ended_ms in (("off", False, 1000), ("off", True, 5000), ("reused", True, 7000)):
        run = run_of(history.author.write(1, replace(submit(), facts=facts), time_ms=start_ms + ended_ms))
        result = done(run, history.author.write(2, claim(run)))
        record = ReuseRecord(state, run if has_source else None)
        history.author.write(2, replace(result, started_ms=0, ended_ms=ended_ms, reuse=record))
    [summary] = (await history.overview().summarize_repositories([])).repositories
    assert (summary.reuse_missed_s, summary.reuse_saved_s) == (5, 7)


async def test_a_failure_has_its_source_line_and_log_line(history: RunHistory) -> None:
    run = history.run(make_branch_submit("main"), "failure")
    row = await history.overview().get_row(run[:8])
    assert row.failure is not None
    failure = row.failure
    assert (failure.job, failure.step, failure.message) == ("t", "Test", "expected 4, got 5")
    assert (failure.file, failure.line, failure.log_line) == ("src/a.py", 7, 3)
    assert (row.branch, row.tag, row.jobs, row.why) == ("main", "", {"failure": 1}, None)


async def test_runs_are_paginated_and_filtered(history: RunHistory) -> None:
    ops = [
        make_branch_submit("main"),
        make_branch_submit("dev", "Docs"),
        make_branch_submit("main", "Docs"),
        submit(workflow="CI"),
    ]
    tagged = replace(
        submit(workflow="Release"), facts=RunFacts("", "refs/tags/v1"), trigger_key=TriggerKey("r", "push/abc")
    )
    a, b, c, d, e = [history.run(op, "success" if number % 2 else None) for number, op in enumerate([*ops, tagged])]
    overview = history.overview()
    assert await list_run_ids(overview) == [e, d, c, b, a]
    assert await list_run_ids(overview, limit=2) == [e, d]
    assert await list_run_ids(overview, before=d, limit=2) == [c, b]
    assert (await overview.list_rows(RunFilter(), d, 2)).next == b
    assert (await overview.list_rows(RunFilter(), b, 2)).next is None
    assert await list_run_ids(overview, workflow="docs") == [c, b]
    assert await list_run_ids(overview, branch="main") == [c, a]
    assert await list_run_ids(overview, tag="v1") == [e]
    assert await list_run_ids(overview, status="success") == [d, b]
    assert await list_run_ids(overview, text="PUSH/ABC") == [e]
    assert await list_run_ids(overview, text="HOME", limit=1) == [e]
    page = await overview.list_rows(RunFilter(), "", 1)
    assert (page.workflows, page.branches, page.tags) == (("CI", "Docs", "Release"), ("dev", "main"), ("v1",))
    with pytest.raises(NotFound):
        await list_run_ids(overview, before="a" * 26)


@pytest.mark.slow
async def test_a_run_is_found_by_its_commit(tmp_path: Path) -> None:
    _, harness = make_two_member_harness(tmp_path)
    async with harness.peer_harness.start():
        payload = {"head_commit": {"message": "Fix the parser\n\nIt crashed."}}
        run = (
            await harness.service.submit(replace(REQUEST, payload=payload, git=RunMetadata(sha="c0ffee" * 6 + "beef")))
        ).run
        await harness.service.submit(REQUEST)
        overview = OverviewService(harness.service)
        assert await list_run_ids(overview, text="fix THE") == await list_run_ids(overview, text="c0ffeec0") == [run]
        assert (await overview.get_row(run)).title == "Fix the parser"


@pytest.mark.slow
async def test_a_run_is_found_by_its_name_and_number(tmp_path: Path) -> None:
    _, harness = make_two_member_harness(tmp_path)
    async with harness.peer_harness.start():
        run = await harness.service.submit(replace(REQUEST, git=RunMetadata(run_number="42")))
        await harness.service.submit(replace(REQUEST, git=RunMetadata(run_number="43")))
        assert await list_run_ids(OverviewService(harness.service), text=f"{run.workflow} #42") == [run.run]


async def test_the_snapshot_omits_failures_that_were_fixed_since(history: RunHistory) -> None:
    history.run(make_branch_submit("main"), "failure")
    other = history.run(make_branch_submit("dev"), "failure")
    history.run(make_branch_submit("main"), "success")
    history.run(make_branch_submit("main"), "failure")
    latest = history.run(make_branch_submit("main"), "failure")
    snapshot = await history.overview().get_snapshot()
    assert [row.run for row in snapshot.failed] == [latest, other]
    assert snapshot.totals == {
        "machines": 2,
        "free": 0,
        "draining": 0,
        "paused": 0,
        "away": 1,
        "running": 0,
        "failed": 2,
        "waiting": 0,
    }


async def test_a_trial_run_does_not_fix_a_failure_of_its_branch(history: RunHistory) -> None:
    op = make_branch_submit("main")
    failed = history.run(op, "failure")
    history.run(replace(op, facts=replace(op.facts, is_trial=True)), "success")
    assert [row.run for row in (await history.overview().get_snapshot()).failed] == [failed]


def test_a_paused_machine_is_still_listed() -> None:
    paused = replace(FakeDaemon().list_members()[0], paused="on battery", slots=0)
    assert partition_machines([paused], ()) == ([], [], [paused], [])


def test_an_idle_draining_machine_is_still_listed() -> None:
    alpha, beta = FakeDaemon().list_members()
    local, remote = replace(alpha, draining=True, slots=0), replace(beta, draining=True)
    assert partition_machines([local, remote], {alpha.peer}) == ([local], [], [remote], [])
    assert partition_machines([local, replace(remote, state="gone")], ()) == (
        [],
        [],
        [local],
        [replace(remote, state="gone")],
    )


async def test_explain_says_that_an_arm_machine_leaves_a_job_to_x64_machines(history: RunHistory) -> None:
    for joiner, architecture in ((3, "x64"), (4, "arm64")):
        history.author.join(joiner, labels=("self-hosted", "linux", architecture, "ubuntu-latest"))
    run = history.run(submit(spec("build", labels=["ubuntu-latest", "large"])))
    [build] = history.overview().explain(run).jobs
    assert "peer 4: is not an x64 machine, and leaves ubuntu-latest to others" in build.why


async def test_the_snapshot_omits_jobs_that_only_wait_for_their_needs(history: RunHistory) -> None:
    run = history.run(submit(spec("build", labels=["gpu"]), spec("test", "build")))
    overview = history.overview()
    [job] = (await overview.get_snapshot()).waiting
    assert (job.run, job.job, job.why) == (run, "build", "no machine offers the labels gpu")
    [build, test] = overview.explain(run).jobs
    assert build.why == "no machine may run it:\nhome: does not offer gpu\npeer 2: is offline and joined without gpu"
    assert {machine.why for machine in build.machines} == {"is offline and joined without gpu", "does not offer gpu"}
    assert test.why == "waiting for build (queued)"


async def test_a_label_that_is_a_peer_id_is_shown_as_its_machines_name(history: RunHistory) -> None:
    run = history.run(submit(spec("build", labels=[key(2).peer_id.lower(), "gpu"])))
    overview = history.overview()
    [job] = (await overview.get_snapshot()).waiting
    assert job.why == "no machine offers the labels peer 2, gpu"
    assert "home: does not offer peer 2, gpu" in overview.explain(run).jobs[0].why


async def test_a_cached_row_is_invalidated_by_a_change(history: RunHistory) -> None:
    run = history.run(make_branch_submit("main"))
    harness = ServiceHarness(history.directory, history.author, slots=0).peer_harness
    index = run_index.RunIndex(harness.replica.runs, harness.peer.node.changes)
    await index.refresh()
    before = index.get_entry(run)
    harness.peer.node.changes.notify(run)
    await index.refresh()
    assert index.get_entry(run) is not before


@pytest.mark.slow
async def test_the_row_of_an_active_run_stays_up_to_date(tmp_path: Path) -> None:
    _, harness = make_two_member_harness(tmp_path)
    async with harness.peer_harness.start():
        overview = OverviewService(harness.service)
        assert (await overview.get_snapshot()).waiting == ()
        run = (await harness.service.submit(REQUEST)).run
        assert {job.run for job in (await overview.get_snapshot()).waiting} == {run}
        assert (await overview.get_row(run)).status == "queued"
        await harness.service.cancel(run, "enough")
        await harness.wait_for_status(run, "cancelled")
        assert (await overview.get_snapshot()).waiting == ()
        assert (await overview.get_row(run)).status == "cancelled"


def make_log(count: int) -> str:
    return "".join(f"1970-01-01T00:00:01.000Z line {number}\n" for number in range(1, count + 1))


async def read_lines(overview: OverviewService, run: str, first: int, count: int) -> tuple[int, Sequence[str]]:
    part = await overview.logs.read_lines(run, "t", None, first, count)
    assert (part.total, part.complete) == (20_000, True)
    return part.first, [line.partition(" ")[2] for line in part.lines]


async def test_reads_log_lines_by_number(history: RunHistory) -> None:
    run = history.run(submit(), "success", make_log(20_000))
    overview = history.overview()
    assert await read_lines(overview, run, 1, 2) == (1, ["line 1", "line 2"])
    assert await read_lines(overview, run, 12_345, 2) == (12_345, ["line 12345", "line 12346"])
    assert await read_lines(overview, run, -2, 10) == (19_999, ["line 19999", "line 20000"])
    assert await read_lines(overview, run, 20_001, 10) == (20_001, [])
    assert await read_lines(overview, run, -99_999, 1) == (1, ["line 1"])


async def test_log_search_finds_text_on_any_line(history: RunHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_pages, "MATCHES_MAX", 3)
    run = history.run(submit(), "success", make_log(20_000))
    logs = history.overview().logs
    part = await logs.search(run, "t", None, "LINE 1999", 0)
    assert (part.matches, part.more) == ((1999, 19_990, 19_991), True)
    assert (await logs.search(run, "t", None, "line 1999", 19_998)).matches == (19_999,)
    # Timestamps are not searched.
    assert (await logs.search(run, "t", None, "1970", 0)).matches == (1970, 11_970, 19_700)


async def test_unknown_runs_and_jobs_are_not_found(history: RunHistory, autojump_clock: MockClock) -> None:
    run = history.run(submit(), "success")
    overview = history.overview()
    for request in (
        overview.logs.read_lines(run, "x", None, 1, 1),
        overview.get_row("zz"),
        overview.logs.read_lines("zz", "t", 1, 1, 1),
    ):
        with pytest.raises(NotFound):
            await request


async def test_a_long_queue_is_counted_but_only_partly_inspected(
    history: RunHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overview_module, "RUNS_INSPECTED_MAX", 3)
    runs = [history.run(submit()) for _ in range(10)]
    snapshot = await history.overview().get_snapshot()
    assert [job.run for job in snapshot.waiting] == runs[:3]  # First in, first out.
    assert snapshot.totals["waiting"] == 10


async def test_an_unresponsive_machine_delays_the_dashboard_only_once(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    author, harness = make_two_member_harness(tmp_path)
    run = run_of(submission := author.write(1, submit()))
    claimed = author.write(2, claim(run), parents=[submission])
    author.write(2, replace(done(run, claimed, "failure"), steps=blob_cid_from_digest(bytes(32))))
    harness = ServiceHarness(tmp_path, author, slots=0)
    harness.peer_harness.network.connected_peers = {OTHER}
    harness.peer_harness.network.responder = hang
    overview = OverviewService(harness.service)
    for expected_s in (failures.WAIT_S, 0.0):
        started_at = trio.current_time()
        [row] = (page := await overview.list_rows(RunFilter(), "", 10)).rows
        assert trio.current_time() - started_at == expected_s
        assert row.failure is not None
        assert (row.failure.job, row.failure.line) == ("t", None)
        assert page.again_s == failures.RETRY_S - failures.WAIT_S


async def test_the_snapshot_requests_a_retry_when_a_failure_location_is_late(
    history: RunHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def no_answer(*_: object) -> None:
        await trio.sleep_forever()

    history.run(make_branch_submit("main"), "failure")
    overview = history.overview()
    monkeypatch.setattr(overview_module, "SNAPSHOT_TTL_S", 0.0)
    monkeypatch.setattr(failures, "RETRY_S", 0.1)
    with monkeypatch.context() as slow:
        slow.setattr(DaemonService, "fetch_steps", no_answer)
        slow.setattr(failures, "WAIT_S", 0.05)
        snapshot = await overview.get_snapshot()
    assert (snapshot.failed[0].failure and snapshot.failed[0].failure.file) == ""
    assert snapshot.again_s is not None
    await trio.sleep(snapshot.again_s)
    snapshot = await overview.get_snapshot()
    assert (snapshot.failed[0].failure and snapshot.failed[0].failure.file) == "src/a.py"
    assert snapshot.again_s is None


async def test_a_failure_before_the_first_step_needs_no_retry(history: RunHistory) -> None:
    run = run_of(history.author.write(1, submit()))
    history.author.write(2, done(run, history.author.write(2, claim(run)), "failure"))
    assert (await history.overview().get_snapshot()).again_s is None


@asynccontextmanager
async def hang(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
    await trio.sleep_forever()
    yield


@pytest.mark.slow
async def test_pending_changes_are_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_index, "PENDING_CHANGES_MAX", 2)
    _, harness = make_two_member_harness(tmp_path)
    async with harness.peer_harness.start():
        overview = OverviewService(harness.service)
        assert await list_run_ids(overview) == []
        runs = [(await harness.service.submit(REQUEST)).run for _ in range(5)]
        assert len(overview._index._watcher.pending) <= 2
        assert sorted(await list_run_ids(overview)) == sorted(runs)


async def test_only_the_first_100_waiting_jobs_are_explained(history: RunHistory) -> None:
    run = history.run(submit(*(spec(f"t{number}", labels=["gpu"]) for number in range(300))))
    jobs = history.overview().explain(run).jobs
    assert [job.job for job in jobs] == [f"t{number}" for number in range(100)]


async def test_a_job_of_a_called_workflow_reads_its_part_of_the_shared_log() -> None:
    daemon = FakeDaemon()
    log_lines = (
        "call / a | x",
        "call / b | ##[group]Try",
        "call / b | ##[endgroup]",
        "call / b | x and y",
        "call / a | y",
    )
    daemon.job_logs["build"] = "".join(f"{T0} {line}\n" for line in log_lines).replace("call", "build").encode()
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


async def test_runs_are_filtered_by_repository_file_and_time(history: RunHistory) -> None:
    facts = RunFacts("github.com/a/shop", "refs/tags/v1", workflow=".github/workflows/release.yml")
    release = history.run(replace(submit(), facts=facts), "success")
    queued = history.run(make_branch_submit("main"))
    overview = history.overview()
    for filters in ({"repository": "a/Shop"}, {"workflow": "release"}, {"ref": "v1"}, {"status": "completed"}):
        assert await list_run_ids(overview, **filters) == [release]
    assert await list_run_ids(overview, repository="hop") == []
    assert [row.run for row in (await overview.list_rows(RunFilter(since_ms=history.time_ms), "", 9)).rows] == [queued]


async def test_a_full_repository_name_does_not_match_longer_names(history: RunHistory) -> None:
    app, other = (history.run(replace(submit(), facts=RunFacts(name))) for name in ("app", "other/app"))
    overview = history.overview()
    assert await list_run_ids(overview, repository="App") == [app]
    assert await list_run_ids(overview, repository="other/app") == [other]


async def test_a_repository_is_summarized_by_its_default_branch(history: RunHistory) -> None:
    history.run(make_branch_submit("main"), "success")
    failed = history.run(make_branch_submit("main"), "failure")
    history.run(make_branch_submit("feature"), "success")
    history.run(replace(submit(), facts=RunFacts("github.com/a/b", "refs/heads/main", is_trial=True)), "success")
    proposed = history.run(replace(submit(), facts=RunFacts("github.com/a/b", "refs/pull/7/merge")))
    recorded = RepositoryView("", "github.com/A/b", (), "main", 0, None, "", pull_requests=(7, 8))
    [summary] = (await history.overview().summarize_repositories([recorded])).repositories
    assert (summary.status, [row.run for row in summary.latest]) == ("failure", [failed])
    assert [(row.number, row.run and row.run.run) for row in summary.pull_requests] == [(8, None), (7, proposed)]
    assert [duration.status for duration in summary.durations] == ["success", "failure"]
    assert len(summary.recent) == 5


@pytest.mark.parametrize("ref", ["refs/heads/main", "refs/pull/7/merge"])
@pytest.mark.parametrize(
    ("chain", "position", "is_lost", "shown"),
    [("a", 1, False, "success"), ("", 0, True, "success"), ("a", 3, False, "cancelled"), ("b", 1, False, "cancelled")],
    ids=["earlier state", "lost", "later state", "another ref"],
)
async def test_a_late_run_that_yielded_is_not_the_latest_result(
    history: RunHistory, ref: str, chain: str, position: int, is_lost: bool, shown: str
) -> None:
    op = replace(submit(), facts=RunFacts("github.com/a/b", ref))
    history.run(replace(op, forge_order=ForgeOrder("a" * CHAIN_CHARS, 2)), "success")
    late = history.run(replace(op, forge_order=ForgeOrder(chain * CHAIN_CHARS, position)), "cancelled")
    service = ServiceHarness(history.directory, history.author, slots=0).service
    if is_lost:
        service.peer.replica.runs.get(late).invalidation = EVENT_LOST
    recorded = RepositoryView("", "github.com/a/b", (), "main", 0, None, "", pull_requests=(7,))
    [summary] = (await OverviewService(service).summarize_repositories([recorded])).repositories
    assert (summary.status or summary.pull_requests[0].run.status) == shown


async def test_the_attempts_of_a_run_are_one_row_across_pages(history: RunHistory) -> None:
    first, other = history.run(make_branch_submit("main"), "failure"), history.run(make_branch_submit("dev"), "success")
    second = history.run(make_branch_submit("main", rerun=Rerun(first, attempt=2)), "failure")
    third = history.run(make_branch_submit("main", rerun=Rerun(first, attempt=3)), "success")
    overview = history.overview()
    assert await list_run_ids(overview) == [third, second, other, first]
    assert await list_run_ids(overview, latest_attempts=True) == [third, other]
    assert (await overview.list_rows(RunFilter(latest_attempts=True), third, 1)).next is None
    assert await list_run_ids(overview, latest_attempts=True, status="failure") == []
    assert await list_run_ids(overview, latest_attempts=True, text=first[:12]) == [first]
