"""Tests for which peer starts a registered workflow, and when. One replica is real and the others are simulated."""

from dataclasses import replace
from itertools import pairwise

import pytest

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import (
    Cancel,
    MissedRunPolicy,
    OverlapPolicy,
    Register,
    Role,
    Submit,
    TriggerKey,
    Unregister,
)
from coterie_protocols.clock.submission import RunFacts
from coterie_protocols.effects import Effect, Reply, StartWorkflow
from coterie_protocols.presence.member_clocks import READING_AGE_S_MAX, MemberClocks
from coterie_protocols.scheduling.claims.assignment import hash_task, rank
from coterie_protocols.scheduling.runs.run_records import compute_run_id
from coterie_protocols.scheduling.triggers import workflow_starter
from coterie_protocols.scheduling.triggers.workflow_starter import (
    ATTEMPTS_MAX,
    CATCH_UP_MAX,
    RETRY_S,
    SYNC_GRACE_PERIOD_S,
    TRIGGER_AGE_MS_MAX,
)
from coterie_protocols.stimuli import RegistrationChanged, RunSubmitted, TriggerFilteredOut
from protocols.builders import PLAN, EventBuilder, claim, done, key, spec, submit
from protocols.replica_harness import ReplicaHarness, Timed, of, scheduling, untimed

MINUTE_MS = 60_000
EVERY_MINUTE = (("* * * * *", "UTC"),)
NOWHERE = spec("t", labels=("nowhere",))
HOUR_MS = 60 * MINUTE_MS
T0 = 1_700_000_040_000
"""A timestamp on a minute boundary."""


def register(missed: MissedRunPolicy = "latest", overlap: OverlapPolicy = "allow", **changes: object) -> Register:
    op = Register("nightly", PLAN, None, ("schedule",), EVERY_MINUTE, missed, overlap)
    return replace(op, **changes)


def make_harness(
    op: Register, *, members: int = 1, me: int = 1, registered_ms: int = T0, wall_ms: int = T0
) -> ReplicaHarness:
    """Return a peer without slots in a coterie that has a registered workflow."""
    pen = EventBuilder()
    for number in range(2, members + 1):
        pen.join(number)
    pen.write(1, op, time_ms=registered_ms)
    return ReplicaHarness(pen, me, scheduling(slots=0), wall_ms=wall_ms)


def starts(happened: Timed) -> list[tuple[float, str]]:
    """Return (time, trigger key) for each workflow start."""
    return [(round(at, 2), item.trigger_key.key) for at, item in happened if isinstance(item, StartWorkflow)]


def run_for(start: StartWorkflow) -> Submit:
    """Build the submission that the shell makes for a workflow start."""
    return replace(submit(NOWHERE, workflow="nightly"), event=start.event, trigger_key=start.trigger_key)


def launch(stage: ReplicaHarness, happened: Timed) -> list[Effect]:
    """Submit a run for each workflow start, as the shell does."""
    effects: list[Effect] = []
    for start in of(untimed(happened), StartWorkflow):
        effects += stage.handle(RunSubmitted(1, run_for(start)))
    return effects


def tick(minute: int) -> str:
    return f"schedule/* * * * */{T0 + minute * MINUTE_MS}"


def test_single_peer_starts_each_scheduled_run_on_time() -> None:
    stage = make_harness(register())
    for minute in (1, 2, 3):
        happened = stage.wait(60.0)
        assert starts(happened) == [(60.0 * minute, tick(minute))]
        launch(stage, happened)


def rank_members(minute: int, members: int) -> list[int]:
    """Return the members, nearest to the scheduled time first."""
    combined = hash_task({"workflow": "nightly", "occasion": tick(minute)})
    order = rank(combined, [key(number).peer_id for number in range(1, members + 1)])
    return sorted(range(1, members + 1), key=lambda number: order.index(key(number).peer_id))


@pytest.mark.parametrize("place", [0, 1, 2])
def test_nearest_peer_starts_first_and_the_others_are_staggered(place: int) -> None:
    me = rank_members(1, 3)[place]
    stage = make_harness(register(), members=3, me=me)
    others = [number for number in (1, 2, 3) if number != me]
    stage.connect(*others)
    stage.wait(40.0)
    stage.connect(*others)  # heartbeat
    stagger_s = stage.settings.scheduler.careful_stagger_s
    assert starts(stage.wait(20.0 + place * stagger_s)) == [(60.0 + place * stagger_s, tick(1))]


def test_existing_run_for_a_trigger_prevents_another_start() -> None:
    nearest, me, _ = rank_members(1, 3)
    stage = make_harness(register(), members=3, me=me)
    stage.connect(nearest)
    stage.wait(55.0)
    op = replace(submit(NOWHERE), event="schedule", trigger_key=TriggerKey("nightly", tick(1)))
    stage.deliver_events(stage.pen.write(nearest, op, time_ms=T0 + MINUTE_MS), by=nearest)
    assert starts(stage.wait(50.0)) == []


def test_second_submission_for_a_trigger_returns_the_existing_run() -> None:
    stage = make_harness(register())
    (start,) = of(untimed(stage.wait(60.0)), StartWorkflow)
    first, again = (of(stage.handle(RunSubmitted(n, run_for(start))), Reply)[0] for n in (1, 2))
    assert first.run == again.run
    assert len(stage.replica.state.runs) == 1


def test_failed_submission_is_retried_a_limited_number_of_times() -> None:
    stage = make_harness(register(schedules=(("1 0 1 1 *", "UTC"),), missed="all"), wall_ms=T0 + 400 * 86_400_000)
    tried = [at for at, _ in [*starts([(0.0, item) for item in stage.first]), *starts(stage.wait(3600.0))]]
    assert len(tried) == ATTEMPTS_MAX
    assert [after - before for before, after in pairwise(tried)] == [RETRY_S * n for n in range(1, ATTEMPTS_MAX)]


def test_filtered_trigger_is_not_retried() -> None:
    stage = make_harness(register())
    (start,) = of(untimed(stage.wait(60.0)), StartWorkflow)
    stage.handle(TriggerFilteredOut(start.trigger_key))
    assert starts(stage.wait(50.0)) == []


# -- what was missed ----------------------------------------------------------------------------------------------

AFTER_TEN_MISSED = T0 + 10 * MINUTE_MS + 30_000
"""A time 30 seconds after the tenth scheduled time."""


@pytest.mark.parametrize(("late_s", "expected"), [(30, [10]), (90, [])])
def test_skip_starts_only_slightly_late_runs(late_s: int, expected: list[int]) -> None:
    every_ten = (("*/10 * * * *", "UTC"),)
    begin = T0 - T0 % (10 * MINUTE_MS)
    wall_ms = begin + 10 * MINUTE_MS + late_s * 1000
    stage = make_harness(register("skip", schedules=every_ten), registered_ms=begin, wall_ms=wall_ms)
    keys = [f"schedule/*/10 * * * */{begin + minute * MINUTE_MS}" for minute in expected]
    assert [trigger_key for _, trigger_key in starts([(0.0, item) for item in stage.first])] == keys


def test_latest_catches_up_only_the_newest_run() -> None:
    stage = make_harness(register("latest"), wall_ms=AFTER_TEN_MISSED)
    assert [trigger_key for _, trigger_key in starts([(0.0, item) for item in stage.first])] == [tick(10)]


def test_all_catches_up_every_run_in_sequence() -> None:
    stage = make_harness(register("all"), wall_ms=T0 + 4 * MINUTE_MS + 30_000)
    keys: list[str] = []
    effects = stage.first
    for _ in range(6):
        started = of(effects, StartWorkflow)
        keys += [start.trigger_key.key for start in started]
        effects = list[Effect]()
        for start in started:
            stage.handle(RunSubmitted(1, run_for(start)))
            effects += finish(stage, start)
    assert keys[:2] == [tick(1), tick(4)]  # the last one was only slightly late
    assert keys[2:] == [tick(2), tick(3)]


def finish(stage: ReplicaHarness, start: StartWorkflow) -> list[Effect]:
    """Claim and finish the task of the run for `start`."""
    run = stage.replica.state.get_run_for_trigger(start.trigger_key)
    assert run is not None
    now_ms = stage.instant().wall_ms
    taken: Event = stage.pen.write(1, claim(run.id), time_ms=now_ms)
    ended = stage.pen.write(1, done(run.id, taken), time_ms=now_ms)
    stage.saved.update({taken.cid: taken, ended.cid: ended})
    return stage.deliver_events(taken, ended)


def test_catch_up_is_bounded() -> None:
    stage = make_harness(register("all"), wall_ms=T0 + 5_000 * MINUTE_MS)
    assert len(stage.replica.starter.due) == CATCH_UP_MAX


def test_catch_up_waits_for_the_sync_grace_period() -> None:
    stage = make_harness(register(), members=2, wall_ms=AFTER_TEN_MISSED)
    _, start = stage.wait_for(StartWorkflow)
    assert start.trigger_key.key == tick(10)
    assert stage.now >= SYNC_GRACE_PERIOD_S


def test_times_before_the_registration_are_ignored() -> None:
    stage = make_harness(register("all"), registered_ms=AFTER_TEN_MISSED, wall_ms=AFTER_TEN_MISSED)
    assert of(stage.first, StartWorkflow) == []


# -- overlap ------------------------------------------------------------------------------------------------------


def test_skip_starts_nothing_while_the_last_run_is_active() -> None:
    stage = make_harness(register(overlap="skip"))
    first = of(untimed(stage.wait(60.0)), StartWorkflow)
    launch(stage, [(0.0, item) for item in first])
    assert starts(stage.wait(90.0)) == []
    finish(stage, first[0])
    assert starts(stage.wait(40.0)) == [(180.0, tick(3))]


@pytest.mark.parametrize(("overlap", "followers"), [("allow", 1), ("skip", 0)])
def test_simultaneous_schedules_start_one_after_another(overlap: str, followers: int) -> None:
    stage = make_harness(register(overlap=overlap, schedules=(("*/1 * * * *", "UTC"), *EVERY_MINUTE)))
    happened = stage.wait(60.0)
    assert starts(happened) == [(60.0, tick(1))]
    assert len(of(launch(stage, happened), StartWorkflow)) == followers


def test_cancel_stops_the_last_run_for_the_new_one() -> None:
    stage = make_harness(register(overlap="cancel"))
    run = of(launch(stage, stage.wait(60.0)), Reply)[0].run
    cancels = stage.written(launch(stage, stage.wait(60.0)), Cancel)
    assert [op.run for _, op in cancels] == [run]
    assert [item.get_status(stage.replica.state.authority) for item in stage.replica.state.runs] == [
        "cancelled",
        "queued",
    ]


# -- changes ------------------------------------------------------------------------------------------------------


def test_unregistered_workflow_no_longer_starts() -> None:
    stage = make_harness(register())
    stage.wait(30.0)
    stage.handle(RegistrationChanged(1, Unregister("nightly")))
    assert starts(stage.wait(300.0)) == []


def test_reregistering_at_the_due_time_starts_exactly_one_run() -> None:
    stage = make_harness(register(), members=2, me=rank_members(1, 2)[1])
    stage.wait(50.0)
    stage.connect(rank_members(1, 2)[0])
    assert starts(stage.wait(5.5)) == []  # due, but not yet this peer's turn
    updated = register(source=PLAN)
    stage.handle(RegistrationChanged(1, updated))
    happened = stage.wait(5.0)
    assert [start.register for start in of(untimed(happened), StartWorkflow)] == [updated]


@pytest.mark.parametrize("jump_s", [-7200, 7200])
def test_wall_clock_jump_starts_no_run_twice(jump_s: int) -> None:
    stage = make_harness(register())
    seen: list[str] = []
    for step in range(18):
        happened = stage.wait(20.0)
        seen += [trigger_key for _, trigger_key in starts(happened)]
        launch(stage, happened)
        if step == 8:
            stage._wall_ms += 1000 * jump_s
        if step == 11:
            stage._wall_ms -= 1000 * jump_s
    assert len(seen) == len(set(seen))
    assert {tick(1), tick(2), tick(3), tick(5), tick(6)} <= set(seen)


# -- clocks that disagree -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("others_ms", "lead_ms"),
    [
        ([], 0),
        ([-MINUTE_MS], 0),
        ([-HOUR_MS], HOUR_MS),
        ([HOUR_MS], 0),
        ([HOUR_MS, HOUR_MS], -HOUR_MS),
        ([-HOUR_MS, 0], 0),
        ([-HOUR_MS, -2 * HOUR_MS], HOUR_MS),
        ([1000 - T0], 0),  # a clock that was never set
    ],
)
def test_lead_is_measured_against_the_median_clock(others_ms: list[int], lead_ms: int) -> None:
    clocks = MemberClocks()
    for number, offset_ms in enumerate(others_ms, 2):
        clocks.record(key(number).peer_id, T0 + offset_ms, 5.0)
    assert clocks.compute_lead_ms(T0 + 100_000, 105.0, lambda _: True) == lead_ms
    assert clocks.compute_lead_ms(T0 + int(1000 * READING_AGE_S_MAX), 5.0 + READING_AGE_S_MAX, lambda _: True) == 0


@pytest.mark.parametrize("missed", ["skip", "latest", "all"])
def test_peer_that_starts_with_a_fast_clock_follows_the_other_member(missed: MissedRunPolicy) -> None:
    stage = make_harness(register(missed, shared=True), members=2, wall_ms=T0 + 3 * HOUR_MS)
    stage.announce(2, time_ms=T0 + int(1000 * stage.now))
    for minute in (1, 2):
        happened = stage.wait(60.0)
        assert [trigger_key for _, trigger_key in starts(happened)] == [tick(minute)]
        launch(stage, happened)


@pytest.mark.parametrize(("role", "offset_ms"), [("observe", -HOUR_MS), ("work", HOUR_MS)])
def test_observers_cannot_delay_and_workers_cannot_advance_a_schedule(role: Role, offset_ms: int) -> None:
    pen = EventBuilder()
    pen.join(2, role)
    pen.join(3, role)
    pen.write(1, register(), time_ms=T0)
    stage = ReplicaHarness(pen, 1, scheduling(slots=0), wall_ms=T0)
    for peer in (2, 3):
        stage.announce(peer, time_ms=T0 + offset_ms)
    assert starts(stage.wait(70.0)) == [(60.0, tick(1))]


def test_registration_from_a_fast_clock_still_catches_up_missed_times() -> None:
    pen = EventBuilder()
    pen.write(1, register(), time_ms=T0 + 3 * HOUR_MS)
    pen.write(1, replace(submit(NOWHERE), event="schedule", trigger_key=TriggerKey("nightly", tick(1))))
    stage = ReplicaHarness(pen, 1, scheduling(slots=0), wall_ms=T0 + 150_000)
    assert list(stage.replica.starter.due) == [TriggerKey("nightly", tick(2))]


# -- runs that follow runs ----------------------------------------------------------------------------------------

AFTER = register(name="report", events=("workflow_run",), schedules=())


def test_workflow_run_triggers_on_each_status_change() -> None:
    stage = make_harness(AFTER)
    run = of(stage.handle(RunSubmitted(1, submit(NOWHERE))), Reply)[0].run
    assert run is not None
    taken = stage.pen.write(1, claim(run), time_ms=stage.instant().wall_ms)
    started = stage.deliver_events(taken)
    ended = stage.deliver_events(stage.pen.write(1, done(run, taken), time_ms=stage.instant().wall_ms))
    assert [(item.subject, item.action) for item in of([*started, *ended], StartWorkflow)] == [
        (run, "in_progress"),
        (run, "completed"),
    ]


@pytest.mark.parametrize("is_trial", [False, True])
def test_only_the_run_of_a_commit_triggers_workflow_run(is_trial: bool) -> None:
    stage = make_harness(AFTER)
    effects = stage.handle(RunSubmitted(1, replace(submit(NOWHERE), facts=RunFacts("a/b", is_trial=is_trial))))
    run = of(effects, Reply)[0].run
    taken = stage.pen.write(1, claim(run), time_ms=stage.instant().wall_ms)
    ended = stage.deliver_events(taken, stage.pen.write(1, done(run, taken), time_ms=stage.instant().wall_ms))
    assert len(of([*effects, *ended], StartWorkflow)) == (0 if is_trial else 3)


def list_completed(effects: list[Effect]) -> list[str]:
    return [item.subject for item in of(effects, StartWorkflow) if item.action == "completed"]


def finish_remotely(stage: ReplicaHarness, submitted_ms: int, ended_ms: int) -> list[Effect]:
    """Let member 2 submit a run, and member 3 run it. Return the effects of that and of the next 20 s."""
    event = stage.pen.write(2, submit(NOWHERE), time_ms=submitted_ms)
    run = compute_run_id(event.cid, 0)
    taken = stage.pen.write(3, claim(run), time_ms=ended_ms)
    effects = stage.deliver_events(event, taken, stage.pen.write(3, done(run, taken), time_ms=ended_ms), by=2)
    return effects + untimed(stage.wait(20.0))


def announce_clocks(stage: ReplicaHarness, slow: tuple[int, ...], pause_s: float = 2.0) -> list[Effect]:
    """Deliver two heartbeats of each other member, and return the effects of that and of the next 20 s."""
    effects: list[Effect] = []
    for wait_s in (pause_s, 20.0):
        for peer in range(2, 6):
            effects += stage.announce(peer, time_ms=stage.instant().wall_ms - 24 * HOUR_MS * (peer in slow))
        effects += untimed(stage.wait(wait_s))
    return effects


@pytest.mark.parametrize(
    ("slow", "submitted_ms"),
    [((3,), T0 - 2 * HOUR_MS), ((2, 3), T0 - 24 * HOUR_MS)],
    ids=["the worker of a long run", "the submitter and the worker"],
)
@pytest.mark.parametrize("is_known", [True, False], ids=["known before", "known later"])
def test_slow_clocks_lose_no_workflow_run(slow: tuple[int, ...], submitted_ms: int, is_known: bool) -> None:
    stage = make_harness(replace(AFTER, shared=True), members=5, registered_ms=T0 - 3 * HOUR_MS)
    effects = announce_clocks(stage, slow) if is_known else []
    effects += finish_remotely(stage, submitted_ms, T0 - 24 * HOUR_MS)
    effects += [] if is_known else announce_clocks(stage, slow)
    assert len(set(list_completed(effects))) == 1


def test_delayed_heartbeats_do_not_revive_an_old_run() -> None:
    stage = make_harness(replace(AFTER, shared=True), members=5)
    effects = finish_remotely(stage, T0 - 24 * HOUR_MS, T0 - 24 * HOUR_MS)
    assert list_completed(effects + announce_clocks(stage, (2, 3), pause_s=0.0)) == []


def test_a_registration_from_a_fast_clock_loses_no_workflow_run() -> None:
    stage = make_harness(replace(AFTER, shared=True), members=3, registered_ms=T0 + 24 * HOUR_MS)
    assert len(list_completed(finish_remotely(stage, T0, T0))) == 1


def test_a_member_that_takes_over_later_does_not_follow_old_runs() -> None:
    stage = make_harness(replace(AFTER, shared=True), members=3, me=2)
    stage.handle(RunSubmitted(1, submit(NOWHERE)))
    assert stage.replica.starter.due
    stage.wait(TRIGGER_AGE_MS_MAX / 1000 + 1)
    effects = stage.handle(RegistrationChanged(2, replace(AFTER, shared=True)))
    assert of(effects, StartWorkflow) == []
    assert not stage.replica.starter.due


def test_invalidated_run_triggers_nothing() -> None:
    stage = make_harness(AFTER, members=2)
    stage.connect(2)
    op = replace(submit(NOWHERE), trigger_key=TriggerKey("other", "push/refs/heads/main/1"))
    parents = stage.pen.heads()
    competing = [stage.pen.write(author, op, parents=parents, time_ms=T0 + 9_000) for author in (1, 2)]
    stage.saved[competing[0].cid] = competing[0]
    effects = stage.sync_events(*competing, by=2) + untimed(stage.wait(5.0))
    (valid_run,) = [run.id for run in stage.replica.state.runs if not run.invalidation]
    assert {start.subject for start in of(effects, StartWorkflow)} == {valid_run}


def test_workflow_run_chain_stops_at_depth_three() -> None:
    stage = make_harness(AFTER)
    effects = stage.handle(RunSubmitted(1, submit(NOWHERE)))
    depth = 0
    while requested := [item for item in of(effects, StartWorkflow) if item.action == "requested"]:
        depth += 1
        assert depth < 10
        effects = stage.handle(RunSubmitted(1, run_for(requested[0])))
    assert depth == 3


def test_an_observer_starts_nothing() -> None:
    pen = EventBuilder()
    pen.join(2, "observe")
    pen.write(1, register(), time_ms=T0)
    assert starts(ReplicaHarness(pen, 2, scheduling(slots=0), wall_ms=T0).wait(300.0)) == []


def test_shared_workflow_is_started_only_by_its_author() -> None:
    for me in (1, 2, 3):
        stage = make_harness(register(shared=True), members=3, me=me)
        assert starts(stage.wait(80.0)) == [(60.0, tick(1))] * (me == 1), me


def test_new_owner_of_a_shared_workflow_starts_the_missed_run() -> None:
    stage = make_harness(register(shared=True), members=2, me=2)
    assert starts(stage.wait(70.0)) == []
    happened = [(0.0, item) for item in stage.handle(RegistrationChanged(1, register(shared=True)))]
    assert [key for _, key in starts([*happened, *stage.wait(20.0)])] == [tick(1)]


def test_a_backlog_of_activities_costs_each_other_stimulus_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the author learns which activities the filters exclude, so the others keep all of the last hour."""
    backlog, shared = 40, replace(AFTER, shared=True)
    stage, checks = make_harness(shared, members=2, me=2), []
    monkeypatch.setattr(workflow_starter, "is_still_triggered", lambda start, *_: checks.append(start) or True)
    for number in range(backlog):
        stage.handle(RunSubmitted(number, submit(NOWHERE, workflow=f"ci-{number}")))
    taken_over = of(stage.handle(RegistrationChanged(backlog, shared)), StartWorkflow)
    assert len(taken_over) == backlog
    for start in taken_over:
        stage.handle(TriggerFilteredOut(start.trigger_key))
    assert not stage.replica.starter.due
    assert len(checks) <= 4 * backlog


def test_stored_lead_counts_until_a_trusted_reading_or_for_a_day() -> None:
    clocks, lead_ms = MemberClocks(), 3 * 3_600_000
    clocks.restore_lead(lead_ms, 0.0)
    clocks.record(key(2).peer_id, T0, 0.0)
    assert [clocks.compute_lead_ms(T0, 0.0, lambda _, it=it: it) for it in (False, True, False)] == [lead_ms, 0, 0]
    clocks.restore_lead(lead_ms, 0.0)
    assert clocks.compute_lead_ms(T0, READING_AGE_S_MAX, lambda _: False) == 0


@pytest.mark.slow
def test_a_backlog_is_cancelled_in_events_that_members_can_decode() -> None:
    stage = make_harness(register())
    for _ in range(70):
        launch(stage, stage.wait(60.0))
    stage.handle(RegistrationChanged(1, register(overlap="cancel")))
    assert [len(stage.written(launch(stage, stage.wait(60.0)), Cancel)) for _ in range(2)] == [63, 8]
