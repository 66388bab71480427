"""Tests for the views of runs, jobs and members in every status."""

from dataclasses import asdict, replace
from typing import cast

import pytest

from coterie.cli.render.formatting import format_cancellation
from coterie.cluster.view_builders import (
    add_address_book_data,
    build_clock_view,
    build_member_view,
    build_run_view,
    find_task_specs,
)
from coterie.cluster.views import JobView, ObstacleView, RunView
from coterie.formats.documents import RunDocument
from coterie.node.ports.network import KnownAddress, KnownPeer
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import ConcurrencyGroup, Done, JobReport, RunId, Submit
from coterie_protocols.clock.placement import PlacementRecord
from coterie_protocols.policy import Policy
from coterie_protocols.scheduling.authority.approval import Gate
from coterie_protocols.scheduling.claims.claimer import Claimer
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.sync.messages import VERSION, Announcement
from protocols.builders import EventBuilder, cancel, claim, done, key, release, run_of, spec, submit
from support.peer_harness import PeerHarness

ME, OTHER = key(1).peer_id, key(2).peer_id


class RunScenario:
    """A run in a two-member coterie, built event by event. The local peer is number 1."""

    def __init__(self, op: Submit, labels: tuple[str, ...] = (), slots: int = 2) -> None:
        self.history, self._labels, self._slots = EventBuilder(), labels, slots
        self.history.join(2, slots=slots, labels=labels)
        self.run = run_of(self.history.write(1, op))
        self.steps: dict[str, str | None] = {}

    def claim(self, task: str = "t", author: int = 2, attempt: int = 1, after: Event | None = None) -> Event:
        return self.history.write(author, claim(self.run, task, attempt, after), time_ms=60_000)

    def finish(
        self, claimed: Event, status: str = "success", task: str = "t", attempt: int = 1, **changes: object
    ) -> Event:
        op = done(self.run, claimed, status, task=task, attempt=attempt)
        return self.history.write(2, replace(op, started_ms=61_000, ended_ms=62_500, **changes))

    def make_harness(self) -> PeerHarness:
        return PeerHarness(self.history, slots=self._slots, labels=self._labels)

    def build_view(self) -> RunView:
        harness = self.make_harness()
        run = harness.replica.state.run(self.run)
        assert run is not None
        return build_run_view(harness.replica, run, self.steps)

    def build_job_view(self, id: str = "t") -> JobView:
        return next(job for job in self.build_view().jobs if job.id == id)


def test_running_and_finished_jobs_explain_their_placement() -> None:
    scenario = RunScenario(submit(spec("t")))
    placement = PlacementRecord(2, 2, ((ME, "was paused:\non battery"),))
    claimed = scenario.history.write(2, replace(claim(scenario.run), placement=placement))
    running = scenario.build_job_view().placement_note
    scenario.finish(claimed)
    assert scenario.build_job_view().placement_note == running
    summary, passed_over = running.splitlines()
    assert summary.endswith(" ranked 2 of 2 by Hamming distance")
    assert passed_over.endswith(" was paused: on battery")


def test_an_unclaimed_run_is_queued() -> None:
    view = RunScenario(submit(priority=2.0)).build_view()
    assert (view.status, view.workflow, view.event, view.priority, view.placement) == (
        "queued",
        "ci.yml",
        "push",
        2.0,
        "job",
    )
    assert (view.submitted_at, view.ended_at, view.submitter) == ("1970-01-01T00:00:01.000Z", None, ME)
    (job,) = view.jobs
    assert (job.status, job.peer, job.attempt, job.started_at, job.reason) == ("queued", None, 0, None, "")


def test_a_job_with_unmatched_labels_lists_them() -> None:
    job = RunScenario(submit(spec("t", labels=("gpu", "Linux"))), labels=("linux",)).build_job_view()
    assert (job.status, job.reason) == ("queued", "no machine offers the labels gpu, Linux")


def test_a_job_without_eligible_members_lists_each_reason() -> None:
    scenario = RunScenario(submit(spec("t", labels=("linux",))))
    settings = SchedulerSettings(frozenset({"linux"}), 2, policy=Policy(events=("schedule",)))
    harness = PeerHarness(scenario.history, scheduler=settings)
    run = harness.replica.state.run(scenario.run)
    assert run is not None
    (job,) = build_run_view(harness.replica, run, {}).jobs
    assert job.refused_by == (
        ObstacleView("policy: the event push is not allowed by `events`", (ME,), 1),
        ObstacleView("is offline and joined without linux", (OTHER,), 1),
    )
    announcement = Announcement(1, 1, "box", ("linux",), 2, False, (), (), (), bytes(32), (), version=VERSION)
    harness.replica.presence.record_announcement(OTHER, announcement, 1.0)
    (job,) = build_run_view(harness.replica, run, {}).jobs
    assert (job.refused_by, job.reason) == ((), "")
    harness.replica.presence.record_announcement(OTHER, replace(announcement, number=2, leaving=True), 2.0)
    (job,) = build_run_view(harness.replica, run, {}).jobs
    assert (job.refused_by, job.reason) == ((), "all eligible machines are offline: box")


def test_a_member_without_slots_is_listed_as_an_obstacle() -> None:
    scenario = RunScenario(submit(spec("t", labels=("linux",))))
    harness = PeerHarness(
        scenario.history, scheduler=SchedulerSettings(frozenset({"linux"}), 2, policy=Policy(events=("schedule",)))
    )
    harness.replica.presence.record_announcement(
        OTHER, Announcement(1, 1, "box", ("linux",), 0, False, (), (), (), bytes(32), (), version=VERSION), 1.0
    )
    run = harness.replica.state.run(scenario.run)
    assert run is not None
    (job,) = build_run_view(harness.replica, run, {}).jobs
    assert job.refused_by == (
        ObstacleView("policy: the event push is not allowed by `events`", (ME,), 1),
        ObstacleView("is not accepting jobs: run `coterie status` on it", (OTHER,), 1),
    )
    assert "no machine may run it" in job.reason


def test_obstacles_are_reported_before_approval() -> None:
    gate = Gate(("prod",), (ME,))
    scenario = RunScenario(submit(spec("t (...)", job="t", labels=gate.to_labels(), deferred=True)))
    policy = Policy(events=("schedule",))
    harness = PeerHarness(scenario.history, scheduler=SchedulerSettings(frozenset({"linux"}), 2, policy=policy))
    announcement = Announcement(
        1, 1, "box", ("linux",), 2, False, (), (), (), bytes(32), (), policy=policy, version=VERSION
    )
    run = harness.replica.state.run(scenario.run)
    assert run is not None
    (job,) = build_run_view(harness.replica, run, {}).jobs
    assert (job.refused_by, job.approvers) == ((), (ME,))
    harness.replica.presence.record_announcement(OTHER, announcement, 1.0)
    (job,) = build_run_view(harness.replica, run, {}).jobs
    reason = "policy: the event push is not allowed by `events`"
    assert (job.refused_by, job.approvers) == ((ObstacleView(reason, (ME, OTHER), 2),), (ME,))


def test_a_member_without_slots_does_not_hide_an_offline_member() -> None:
    scenario = RunScenario(submit(spec("t", labels=("linux",))))
    harness = PeerHarness(scenario.history, scheduler=SchedulerSettings(frozenset({"linux"}), 0))
    harness.replica.presence.record_announcement(
        OTHER, Announcement(1, 1, "box", ("linux",), 2, True, (), (), (), bytes(32), (), version=VERSION), 1.0
    )
    run = harness.replica.state.run(scenario.run)
    assert run is not None
    (job,) = build_run_view(harness.replica, run, {}).jobs
    assert job.reason == "all eligible machines are offline: box"


def test_a_job_reports_that_no_slots_are_free(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Claimer, "count_free_slots", lambda _: {ME: 0, OTHER: 0})
    scenario = RunScenario(submit())
    harness = scenario.make_harness()
    announce_other(harness)
    run = harness.replica.state.run(scenario.run)
    assert run is not None
    (job,) = build_run_view(harness.replica, run, {}).jobs
    assert (job.status, job.reason) == ("queued", "no free slots on the 2 eligible machines")


def test_free_slots_of_an_offline_machine_do_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Claimer, "count_free_slots", lambda _: {ME: 0, OTHER: 2})
    assert RunScenario(submit()).build_job_view().reason == "no free slots on home; offline: peer 2"


def test_the_only_eligible_machine_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Claimer, "count_free_slots", lambda _: {ME: 0, OTHER: 0})
    scenario = RunScenario(submit(spec("t", labels=("gpu",))))
    harness = PeerHarness(scenario.history, scheduler=SchedulerSettings(frozenset({"gpu"}), 1))
    harness.replica.presence.record_announcement(
        OTHER, Announcement(1, 1, "box", ("linux",), 2, True, (), (), (), bytes(32), (), version=VERSION), 1.0
    )
    run = harness.replica.state.run(scenario.run)
    assert run is not None
    (job,) = build_run_view(harness.replica, run, {}).jobs
    assert job.reason == f"no free slots on {harness.replica.scheduler.get_name(ME)}"


def test_a_job_reports_that_no_member_accepts_jobs() -> None:
    job = RunScenario(submit(), slots=0).build_job_view()
    assert (job.status, job.reason) == ("queued", "no eligible machine is accepting jobs: run `coterie status` on each")


def test_a_job_waits_for_its_needs() -> None:
    scenario = RunScenario(submit(spec("a"), spec("t", "a")))
    job = scenario.build_job_view()
    assert (job.status, job.needs, job.reason) == ("waiting", ("a",), "waiting for its dependencies")


def test_max_parallel_is_a_reason_to_wait() -> None:
    combinations = (spec("t (1)", job="t", max_parallel=1), spec("t (2)", job="t", max_parallel=1))
    scenario = RunScenario(submit(*combinations))
    assert [job.reason for job in scenario.build_view().jobs] == ["", "max-parallel is 1"]


def test_a_running_job_shows_its_peer_start_time_and_step() -> None:
    scenario = RunScenario(submit())
    scenario.steps[scenario.claim().cid] = "make"
    view = scenario.build_view()
    (job,) = view.jobs
    assert (view.status, job.status, job.peer, job.attempt) == ("running", "running", OTHER, 1)
    assert (job.started_at, job.ended_at, job.step) == ("1970-01-01T00:01:00.000Z", None, "make")


@pytest.mark.parametrize("status", ["success", "failure"])
def test_a_job_that_ended_shows_its_result(status: str) -> None:
    scenario = RunScenario(submit())
    scenario.finish(scenario.claim(), status, reason="because")
    view = scenario.build_view()
    (job,) = view.jobs
    assert (view.status, job.status, job.peer, job.outputs) == (status, status, OTHER, {"made": status})
    assert (job.started_at, job.ended_at, job.reason) == (
        "1970-01-01T00:01:01.000Z",
        "1970-01-01T00:01:02.500Z",
        "because",
    )
    assert view.ended_at == job.ended_at
    assert job.step is None


def test_a_released_job_is_queued_again() -> None:
    scenario = RunScenario(submit())
    claimed = scenario.claim()
    scenario.history.write(2, release(scenario.run, claimed))
    job = scenario.build_job_view()
    assert (job.status, job.peer, job.attempt) == ("queued", None, 0)
    second = scenario.claim(author=1, attempt=2, after=claimed)
    assert (scenario.build_job_view().status, scenario.build_job_view().peer, scenario.build_job_view().attempt) == (
        "running",
        ME,
        2,
    )
    assert second


def test_a_failed_job_is_retried() -> None:
    scenario = RunScenario(submit(retries=1))
    first = scenario.claim()
    scenario.finish(first, "failure")
    assert scenario.build_job_view().status == "queued"
    second = scenario.claim(attempt=2, after=first)
    assert (scenario.build_job_view().status, scenario.build_job_view().attempt) == ("running", 2)
    scenario.finish(second, attempt=2)
    assert (scenario.build_job_view().status, scenario.build_job_view().attempt, scenario.build_view().status) == (
        "success",
        2,
        "success",
    )


def test_a_job_whose_need_failed_is_skipped() -> None:
    scenario = RunScenario(submit(spec("a"), spec("t", "a")))
    scenario.finish(scenario.claim("a"), "failure", task="a")
    job = scenario.build_job_view()
    assert (job.status, job.reason, job.started_at) == ("skipped", "needs a, which did not succeed", None)
    assert scenario.build_view().status == "failure"


def test_a_cancelled_run_shows_the_reason() -> None:
    scenario = RunScenario(submit(spec("a"), spec("t", "a")))
    scenario.claim("a")
    scenario.history.write(1, cancel(scenario.run))
    view = scenario.build_view()
    assert view.status == "cancelled"
    assert {(job.status, job.reason, job.peer) for job in view.jobs} == {
        ("cancelled", "enough; it is being stopped", None),
        ("cancelled", "enough", None),
    }


def test_fail_fast_cancels_the_siblings() -> None:
    combinations = (spec("t (1)", job="t", fail_fast=True), spec("t (2)", job="t", fail_fast=True))
    scenario = RunScenario(submit(*combinations))
    scenario.finish(scenario.claim("t (1)"), "failure", task="t (1)")
    assert (scenario.build_job_view("t (2)").status, scenario.build_job_view("t (2)").reason) == (
        "cancelled",
        "fail-fast: t (1) failed",
    )


def test_a_job_that_finishes_while_being_stopped_keeps_its_result() -> None:
    combinations = (spec("t (1)", job="t", fail_fast=True), spec("t (2)", job="t", fail_fast=True))
    scenario = RunScenario(submit(*combinations))
    running = scenario.claim("t (2)")
    scenario.finish(scenario.claim("t (1)"), "failure", task="t (1)")
    assert scenario.build_job_view("t (2)").reason == "fail-fast: t (1) failed; it is being stopped"
    scenario.finish(running, task="t (2)")
    assert (scenario.build_job_view("t (2)").status, scenario.build_job_view("t (2)").reason) == ("success", "")


def test_a_single_peer_run_shows_its_reported_jobs() -> None:
    scenario = RunScenario(submit(spec("run"), placement="run"))
    assert [job.id for job in scenario.build_view().jobs] == ["run"]
    claimed = scenario.claim("run")
    assert [(job.id, job.status, job.peer) for job in scenario.build_view().jobs] == [("run", "running", OTHER)]
    reports = (JobReport("build", "success", 1_000, 2_000), JobReport("test (a)", "skipped", 0, 0))
    scenario.finish(claimed, task="run", jobs=reports)
    view = scenario.build_view()
    assert [(job.id, job.job, job.status) for job in view.jobs] == [
        ("build", "build", "success"),
        ("test (a)", "test", "skipped"),
    ]
    assert [(job.started_at is not None, job.ended_at is not None) for job in view.jobs] == [
        (True, True),
        (False, False),
    ]
    assert view.ended_at == "1970-01-01T00:00:02.000Z"


def test_a_run_that_succeeds_despite_a_cancel_shows_who_cancelled_it() -> None:
    scenario = RunScenario(submit())
    claimed = scenario.claim()
    scenario.history.write(1, replace(cancel(scenario.run), reason="wrong branch"), time_ms=62_000)
    scenario.finish(claimed)
    view = scenario.build_view()
    assert (view.status, view.cancelled_by, view.cancelled_at) == ("success", ME, "1970-01-01T00:01:02.000Z")
    line = format_cancellation(cast("RunDocument", asdict(view)), {ME: "anna"})
    assert line.startswith("cancelled by anna ")
    assert line.endswith(" ago: wrong branch; its jobs succeeded anyway")


def test_out_of_range_times_are_clamped() -> None:
    scenario = RunScenario(submit())
    claimed = scenario.claim()
    scenario.history.write(2, replace(done(scenario.run, claimed), started_ms=2**53, ended_ms=0))
    assert scenario.build_job_view().started_at == "9999-12-31T23:59:59.999Z"
    assert isinstance(done(scenario.run, claimed), Done)


# -- members and clock ----------------------------------------------------------------------------------------------


def announce_other(harness: PeerHarness, leaving: bool = False) -> None:
    addresses = ("/ip4/127.0.0.1/tcp/9",)
    announcement = Announcement(1, 1, "box", ("gpu",), 5, leaving, (), addresses, (), bytes(32), (), version=VERSION)
    harness.replica.presence.record_announcement(OTHER, announcement, 100.0)


def test_a_member_that_was_never_seen_is_unknown() -> None:
    harness = RunScenario(submit()).make_harness()
    view = build_member_view(harness.replica, OTHER, 100.0, frozenset(), "home", 2)
    assert (view.name, view.state, view.connected, view.seen_s, view.addresses) == (
        "peer 2",
        "unknown",
        False,
        None,
        (),
    )
    assert (view.roles, view.slots, view.free) == (("submit", "work"), 2, 2)


def test_a_member_without_the_work_role_has_no_slots() -> None:
    history = EventBuilder()
    history.join(2, "submit", slots=2)
    view = build_member_view(PeerHarness(history).replica, OTHER, 100.0, frozenset(), "home", 2)
    assert (view.slots, view.free) == (0, 0)


def test_an_announced_member_goes_from_alive_to_suspect_to_gone() -> None:
    harness = RunScenario(submit()).make_harness()
    announce_other(harness)
    view = build_member_view(harness.replica, OTHER, 103.5, frozenset({OTHER}), "home", 2)
    assert (view.name, view.state, view.connected, view.seen_s) == ("box", "alive", True, 3.5)
    assert (view.labels, view.slots, view.addresses) == (("gpu",), 5, ("/ip4/127.0.0.1/tcp/9",))
    harness.replica.presence.refresh([OTHER], 1e6)
    assert build_member_view(harness.replica, OTHER, 1e6, frozenset(), "home", 2).state == "suspect"
    harness.replica.presence.refresh([OTHER], 2e6)
    assert build_member_view(harness.replica, OTHER, 2e6, frozenset(), "home", 2).state == "gone"


def test_the_address_book_fills_in_missing_member_data() -> None:
    harness = RunScenario(submit()).make_harness()
    addresses = KnownAddress("/dns4/a/tcp/1", worked_ms=5), KnownAddress("/dns4/b/tcp/1", worked_ms=7, failures=3)
    entry = KnownPeer(OTHER, seen_ms=10_000, addresses=addresses)
    view = add_address_book_data(
        build_member_view(harness.replica, OTHER, 100.0, frozenset(), "home", 2), entry, lambda: 15_000
    )
    assert (view.seen_s, view.reached_at) == (5.0, "/dns4/b/tcp/1")
    announce_other(harness)
    announced_view = add_address_book_data(
        build_member_view(harness.replica, OTHER, 103.5, frozenset(), "home", 2), KnownPeer(OTHER, seen_ms=1)
    )
    assert (announced_view.seen_s, announced_view.reached_at) == (3.5, None)


def test_a_member_that_announced_leaving_is_gone() -> None:
    harness = RunScenario(submit()).make_harness()
    announce_other(harness, leaving=True)
    assert build_member_view(harness.replica, OTHER, 100.0, frozenset(), "home", 2).state == "gone"


def test_the_local_member_has_the_state_self() -> None:
    harness = RunScenario(submit()).make_harness()
    view = build_member_view(harness.replica, ME, 100.0, frozenset(), "my name", 2)
    assert (view.name, view.state, view.connected, view.seen_s) == ("my name", "self", True, None)


def test_the_clock_view_shows_heads_and_frontier() -> None:
    harness = RunScenario(submit()).make_harness()
    view = build_clock_view(harness.replica)
    assert (view.coterie, view.events, view.pending) == (harness.author.coterie, 3, 0)
    assert view.heads == (harness.author.events[-1].cid,)
    assert view.frontier == {ME: (2, harness.author.events[-1].cid), OTHER: (1, harness.author.events[1].cid)}


def test_jobs_are_found_by_id_then_key_then_prefix() -> None:
    combinations = (spec("test (a)", job="test"), spec("test (b)", job="test"), spec("tester"), spec("build"))
    scenario = RunScenario(submit(*combinations))
    run = scenario.make_harness().replica.state.run(RunId(scenario.run))
    assert run is not None
    matches = {
        text: [task.id for task in find_task_specs(run, text)] for text in ("test (a)", "test", "teste", "b", "x", "")
    }
    assert matches == {
        "test (a)": ["test (a)"],
        "test": ["test (a)", "test (b)"],
        "teste": ["tester"],
        "b": ["build"],
        "x": [],
        "": ["test (a)", "test (b)", "tester", "build"],
    }


def test_a_run_names_the_run_that_blocks_its_concurrency_group() -> None:
    scenario = RunScenario(submit(group=ConcurrencyGroup("deploy")))
    later = run_of(scenario.history.write(1, submit(group=ConcurrencyGroup("deploy"))))
    first, scenario.run = scenario.run, later
    job = scenario.build_job_view()
    assert (job.status, job.reason) == ("waiting", f"waiting for run {first} in concurrency group deploy")


def test_a_run_cancelled_before_starting_ends_at_the_cancellation_time() -> None:
    scenario = RunScenario(submit())
    scenario.history.write(1, cancel(scenario.run), time_ms=5_000)
    view = scenario.build_view()
    assert (view.status, view.ended_at) == ("cancelled", "1970-01-01T00:00:05.000Z")


def test_jobs_have_distinct_names_and_can_be_selected_by_them() -> None:
    names = {"a": "Unit tests", "b": "Lint", "c": "Lint", "Unit": ""}
    scenario = RunScenario(submit(*(replace(spec(id_), name=name) for id_, name in names.items())))
    assert [job.name for job in scenario.build_view().jobs] == ["Unit tests", "Lint [b]", "Lint [c]", "Unit"]
    run = scenario.make_harness().replica.state.run(scenario.run)
    assert run is not None
    assert [task.id for name in ("Unit", "unit TESTS") for task in find_task_specs(run, name)] == ["Unit", "a"]


@pytest.mark.parametrize("status", ["success", "failure"])
@pytest.mark.parametrize("is_in_time", [True, False])
def test_only_a_cancel_before_the_last_result_changes_the_conclusion(status: str, is_in_time: bool) -> None:
    scenario = RunScenario(submit())
    claimed = scenario.claim()
    steps = [lambda: scenario.history.write(1, cancel(scenario.run)), lambda: scenario.finish(claimed, status)]
    for step in steps if is_in_time else reversed(steps):
        step()
    runs = scenario.make_harness().replica.runs
    run = runs.get(scenario.run)
    assert (runs.get_status(run), runs.get_event_conclusion(run)) == (status, "cancelled" if is_in_time else status)


def test_a_job_is_not_running_until_its_condition_holds() -> None:
    scenario = RunScenario(submit(spec("t", conditional=True)))
    claimed = scenario.claim(author=1)
    job = scenario.build_job_view()
    assert (job.status, job.peer, job.started_at) == ("queued", None, None)
    scenario.steps[claimed.cid] = None
    assert scenario.build_job_view().status == "running"


def test_a_placeholder_has_the_name_of_its_job_and_never_runs() -> None:
    scenario = RunScenario(submit(spec("t (...)", job="t", deferred=True)))
    scenario.claim("t (...)")
    job = scenario.build_job_view("t (...)")
    assert (job.name, job.status) == ("t", "queued")
