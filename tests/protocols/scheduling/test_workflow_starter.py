"""Tests which peer starts a registered workflow, and when: seen from one peer, the others being played."""

from dataclasses import replace
from itertools import pairwise

import pytest

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Cancel, MissedRunPolicy, OverlapPolicy, Register, Submit, TriggerKey, Unregister
from coterie_protocols.effects import Effect, Reply, StartWorkflow
from coterie_protocols.scheduling.assignment import hash_task, rank
from coterie_protocols.scheduling.workflow_starter import ATTEMPTS_MAX, CATCH_UP_MAX, RETRY_S, SYNC_GRACE_PERIOD_S
from coterie_protocols.stimuli import RegistrationChanged, RunSubmitted, TriggerFilteredOut
from protocols.building import PLAN, Pen, claim, done, key, spec, submit
from protocols.stage import Stage, Timed, of, scheduling, untimed

MINUTE_MS = 60_000
EVERY_MINUTE = (("* * * * *", "UTC"),)
NOWHERE = spec("t", labels=("nowhere",))
T0 = 1_700_000_040_000
"""A full minute."""


def register(missed: MissedRunPolicy = "latest", overlap: OverlapPolicy = "allow", **changes: object) -> Register:
    op = Register("nightly", PLAN, None, ("schedule",), EVERY_MINUTE, missed, overlap)
    return replace(op, **changes)


def scene(op: Register, *, members: int = 1, me: int = 1, registered_ms: int = T0, wall_ms: int = T0) -> Stage:
    """A peer that runs no tasks, in a coterie where a workflow was registered."""
    pen = Pen()
    for number in range(2, members + 1):
        pen.join(number)
    pen.write(1, op, time_ms=registered_ms)
    return Stage(pen, me, scheduling(slots=0), wall_ms=wall_ms)


def starts(happened: Timed) -> list[tuple[float, str]]:
    """Lists the occasions that were taken up, each with its time."""
    return [(round(at, 2), each.trigger_key.key) for at, each in happened if isinstance(each, StartWorkflow)]


def run_for(start: StartWorkflow) -> Submit:
    """Makes the run that the shell submits for a start."""
    return replace(submit(NOWHERE, workflow="nightly"), event=start.event, trigger_key=start.trigger_key)


def launch(stage: Stage, happened: Timed) -> list[Effect]:
    """The shell submits what it was asked for."""
    effects: list[Effect] = []
    for start in of(untimed(happened), StartWorkflow):
        effects += stage.handle(RunSubmitted(1, run_for(start)))
    return effects


def tick(minute: int) -> str:
    return f"schedule/* * * * */{T0 + minute * MINUTE_MS}"


def test_a_peer_alone_starts_each_time_when_it_comes() -> None:
    stage = scene(register())
    for minute in (1, 2, 3):
        happened = stage.wait(60.0)
        assert starts(happened) == [(60.0 * minute, tick(minute))]
        launch(stage, happened)


def nearness(minute: int, members: int) -> list[int]:
    """The members, nearest to a time first."""
    combined = hash_task({"workflow": "nightly", "occasion": tick(minute)})
    order = rank(combined, [key(number).peer_id for number in range(1, members + 1)])
    return sorted(range(1, members + 1), key=lambda number: order.index(key(number).peer_id))


@pytest.mark.parametrize("place", [0, 1, 2])
def test_the_nearest_starts_at_once_and_the_others_wait_their_turn(place: int) -> None:
    me = nearness(1, 3)[place]
    stage = scene(register(), members=3, me=me)
    others = [number for number in (1, 2, 3) if number != me]
    stage.connect(*others)
    stage.wait(40.0)
    stage.connect(*others)  # a sign of life
    stagger_s = stage.settings.scheduler.careful_stagger_s
    assert starts(stage.wait(20.0 + place * stagger_s)) == [(60.0 + place * stagger_s, tick(1))]


def test_who_sees_a_run_for_the_time_starts_none() -> None:
    nearest, me, _ = nearness(1, 3)
    stage = scene(register(), members=3, me=me)
    stage.connect(nearest)
    stage.wait(55.0)
    op = replace(submit(NOWHERE), event="schedule", trigger_key=TriggerKey("nightly", tick(1)))
    stage.hear(stage.pen.write(nearest, op, time_ms=T0 + MINUTE_MS), by=nearest)
    assert starts(stage.wait(50.0)) == []


def test_a_second_submission_for_an_occasion_gives_the_run_that_is_there() -> None:
    stage = scene(register())
    (start,) = of(untimed(stage.wait(60.0)), StartWorkflow)
    first, again = (of(stage.handle(RunSubmitted(n, run_for(start))), Reply)[0] for n in (1, 2))
    assert first.run == again.run
    assert len(stage.replica.state.runs) == 1


def test_what_the_shell_cannot_submit_is_tried_again_and_then_given_up() -> None:
    stage = scene(register(schedules=(("1 0 1 1 *", "UTC"),), missed="all"), wall_ms=T0 + 400 * 86_400_000)
    tried = [at for at, _ in [*starts([(0.0, each) for each in stage.first]), *starts(stage.wait(3600.0))]]
    assert len(tried) == ATTEMPTS_MAX
    assert [after - before for before, after in pairwise(tried)] == [RETRY_S * n for n in range(1, ATTEMPTS_MAX)]


def test_an_occasion_that_the_filters_refuse_does_not_come_again() -> None:
    stage = scene(register())
    (start,) = of(untimed(stage.wait(60.0)), StartWorkflow)
    stage.handle(TriggerFilteredOut(start.trigger_key))
    assert starts(stage.wait(50.0)) == []


# -- what was missed ----------------------------------------------------------------------------------------------

TEN_DOWN = T0 + 10 * MINUTE_MS + 30_000
"""Ten times have passed, the last of them half a minute ago."""


@pytest.mark.parametrize(("late_s", "expected"), [(30, [10]), (90, [])])
def test_skip_starts_only_what_is_hardly_late(late_s: int, expected: list[int]) -> None:
    every_ten = (("*/10 * * * *", "UTC"),)
    begin = T0 - T0 % (10 * MINUTE_MS)
    wall_ms = begin + 10 * MINUTE_MS + late_s * 1000
    stage = scene(register("skip", schedules=every_ten), registered_ms=begin, wall_ms=wall_ms)
    keys = [f"schedule/*/10 * * * */{begin + minute * MINUTE_MS}" for minute in expected]
    assert [occasion for _, occasion in starts([(0.0, each) for each in stage.first])] == keys


def test_latest_makes_up_for_the_newest_alone() -> None:
    stage = scene(register("latest"), wall_ms=TEN_DOWN)
    assert [occasion for _, occasion in starts([(0.0, each) for each in stage.first])] == [tick(10)]


def test_all_makes_up_for_each_one_after_the_other() -> None:
    stage = scene(register("all"), wall_ms=T0 + 4 * MINUTE_MS + 30_000)
    made: list[str] = []
    effects = stage.first
    for _ in range(6):
        begun = of(effects, StartWorkflow)
        made += [start.trigger_key.key for start in begun]
        effects = list[Effect]()
        for start in begun:
            stage.handle(RunSubmitted(1, run_for(start)))
            effects += finish(stage, start)
    assert made[:2] == [tick(1), tick(4)]  # the last was hardly late
    assert made[2:] == [tick(2), tick(3)]


def finish(stage: Stage, start: StartWorkflow) -> list[Effect]:
    """Another peer runs the task of the run for `start` and ends it."""
    run = stage.replica.state.get_run_for_trigger(start.trigger_key)
    assert run is not None
    now_ms = stage.instant().wall_ms
    taken: Event = stage.pen.write(1, claim(run.id), time_ms=now_ms)
    ended = stage.pen.write(1, done(run.id, taken), time_ms=now_ms)
    stage.saved.update({taken.cid: taken, ended.cid: ended})
    return stage.hear(taken, ended)


def test_a_long_absence_is_made_up_for_within_bounds() -> None:
    stage = scene(register("all"), wall_ms=T0 + 5_000 * MINUTE_MS)
    assert len(stage.replica.starter.due) == CATCH_UP_MAX


def test_who_was_away_first_hears_what_the_others_did() -> None:
    stage = scene(register(), members=2, wall_ms=TEN_DOWN)
    _, start = stage.wait_for(StartWorkflow)
    assert start.trigger_key.key == tick(10)
    assert stage.now >= SYNC_GRACE_PERIOD_S


def test_times_before_the_registration_are_nobodys() -> None:
    stage = scene(register("all"), registered_ms=TEN_DOWN, wall_ms=TEN_DOWN)
    assert of(stage.first, StartWorkflow) == []


# -- overlap ------------------------------------------------------------------------------------------------------


def test_skip_starts_nothing_while_the_last_run_goes_on() -> None:
    stage = scene(register(overlap="skip"))
    first = of(untimed(stage.wait(60.0)), StartWorkflow)
    launch(stage, [(0.0, each) for each in first])
    assert starts(stage.wait(90.0)) == []
    finish(stage, first[0])
    assert starts(stage.wait(40.0)) == [(180.0, tick(3))]


def test_cancel_stops_the_last_run_for_the_new_one() -> None:
    stage = scene(register(overlap="cancel"))
    run = of(launch(stage, stage.wait(60.0)), Reply)[0].run
    cancels = stage.written(launch(stage, stage.wait(60.0)), Cancel)
    assert [op.run for _, op in cancels] == [run]
    assert [each.get_status(stage.replica.state.authority) for each in stage.replica.state.runs] == [
        "cancelled",
        "queued",
    ]


# -- changes ------------------------------------------------------------------------------------------------------


def test_a_workflow_that_is_taken_off_starts_no_more() -> None:
    stage = scene(register())
    stage.wait(30.0)
    stage.handle(RegistrationChanged(1, Unregister("nightly")))
    assert starts(stage.wait(300.0)) == []


def test_registering_anew_in_the_very_moment_loses_no_time_and_doubles_none() -> None:
    stage = scene(register(), members=2, me=nearness(1, 2)[1])
    stage.wait(50.0)
    stage.connect(nearness(1, 2)[0])
    assert starts(stage.wait(5.5)) == []  # the time has come, and not yet its turn
    anew = register(source=PLAN)
    stage.handle(RegistrationChanged(1, anew))
    happened = stage.wait(5.0)
    assert [start.register for start in of(untimed(happened), StartWorkflow)] == [anew]


@pytest.mark.parametrize("jump_s", [-7200, 7200])
def test_a_wall_clock_that_jumps_starts_no_time_twice(jump_s: int) -> None:
    stage = scene(register())
    seen: list[str] = []
    for step in range(18):
        happened = stage.wait(20.0)
        seen += [occasion for _, occasion in starts(happened)]
        launch(stage, happened)
        if step == 8:
            stage._wall_ms += 1000 * jump_s
        if step == 11:
            stage._wall_ms -= 1000 * jump_s
    assert len(seen) == len(set(seen))
    assert {tick(1), tick(2), tick(3), tick(5), tick(6)} <= set(seen)


# -- runs that follow runs ----------------------------------------------------------------------------------------

AFTER = register(name="report", events=("workflow_run",), schedules=())


def test_a_run_is_an_occasion_when_it_is_requested_begins_and_ends() -> None:
    stage = scene(AFTER)
    run = of(stage.handle(RunSubmitted(1, submit(NOWHERE))), Reply)[0].run
    assert run is not None
    taken = stage.pen.write(1, claim(run), time_ms=stage.instant().wall_ms)
    begun = stage.hear(taken)
    ended = stage.hear(stage.pen.write(1, done(run, taken), time_ms=stage.instant().wall_ms))
    assert [(each.subject, each.action) for each in of([*begun, *ended], StartWorkflow)] == [
        (run, "in_progress"),
        (run, "completed"),
    ]


def test_a_run_that_does_not_count_for_its_occasion_is_none_itself() -> None:
    stage = scene(AFTER, members=2)
    stage.connect(2)
    op = replace(submit(NOWHERE), trigger_key=TriggerKey("other", "push/refs/heads/main/1"))
    over = stage.pen.heads()
    rivals = [stage.pen.write(author, op, parents=over, time_ms=T0 + 9_000) for author in (1, 2)]
    stage.saved[rivals[0].cid] = rivals[0]
    effects = stage.learn(*rivals, by=2) + untimed(stage.wait(5.0))
    (counting,) = [run.id for run in stage.replica.state.runs if not run.invalidation]
    assert {start.subject for start in of(effects, StartWorkflow)} == {counting}


def test_what_follows_itself_ends_after_three() -> None:
    stage = scene(AFTER)
    effects = stage.handle(RunSubmitted(1, submit(NOWHERE)))
    depth = 0
    while requested := [each for each in of(effects, StartWorkflow) if each.action == "requested"]:
        depth += 1
        assert depth < 10
        effects = stage.handle(RunSubmitted(1, run_for(requested[0])))
    assert depth == 3


def test_an_observer_starts_nothing() -> None:
    pen = Pen()
    pen.join(2, "observe")
    pen.write(1, register(), time_ms=T0)
    assert starts(Stage(pen, 2, scheduling(slots=0), wall_ms=T0).wait(300.0)) == []


def test_a_shared_workflow_is_started_by_its_author_alone() -> None:
    for me in (1, 2, 3):
        stage = scene(register(shared=True), members=3, me=me)
        assert starts(stage.wait(80.0)) == [(60.0, tick(1))] * (me == 1), me


def test_who_takes_a_shared_workflow_over_starts_the_time_that_its_author_did_not_live_to_see() -> None:
    stage = scene(register(shared=True), members=2, me=2)
    assert starts(stage.wait(70.0)) == []
    happened = [(0.0, each) for each in stage.handle(RegistrationChanged(1, register(shared=True)))]
    assert [key for _, key in starts([*happened, *stage.wait(20.0)])] == [tick(1)]
