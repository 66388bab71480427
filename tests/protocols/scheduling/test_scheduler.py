"""Tests for one peer's scheduler: which effects each stimulus causes, and when."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import Claim, Done, Release, TriggerKey
from coterie_protocols.effects import FetchBlobs, Reply, StartTask, StopTask
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.stimuli import (
    DiskQuotaChanged,
    OfferChanged,
    PolicyChanged,
    RunCancelled,
    RunSubmitted,
    TaskEnded,
    TaskResult,
)
from coterie_protocols.sync.messages import DISK, QUEUED, RUNNING, MemberUsage
from protocols.builders import PLAN, EventBuilder, cancel, claim, done, key, register, run_of, spec, submit
from protocols.replica_harness import SCHEDULING, ReplicaHarness, broadcasts, of, ranking, scheduling, untimed
from protocols.scheduler_scenario import LEASE_S, SchedulerScenario, report_result


def test_a_lone_peer_starts_at_once() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    effects = stage.handle(RunSubmitted(7, submit(spec("t"), spec("after", "t"))))
    (event, _) = stage.written(effects, Claim)[0]
    (reply,) = of(effects, Reply)
    (start,) = of(effects, StartTask)
    assert (reply.request, reply.error, reply.run) == (7, None, start.run)
    assert (start.task, start.attempt, start.claim) == ("t", 1, event.cid)
    assert (start.plan, start.source, start.placement, start.workflow) == (PLAN, None, "job", "ci.yml")
    assert start.submitter == key(1).peer_id
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("success", {"v": "1"})))
    ((event, op),) = stage.written(effects, Done)
    assert (op.claim, op.status, op.outputs) == (start.claim, "success", {"v": "1"})
    (following,) = of(effects, StartTask)
    assert (following.task, following.needs["t"].outputs, following.ancestors) == (
        "after",
        {"v": "1"},
        {"t": "success"},
    )
    ((_, pinned),) = stage.written(effects, Claim)
    assert pinned.consumed == {"t": event.cid}
    report_result(stage, following)
    assert stage.replica.state.runs[0].get_status(stage.replica.state.authority) == "success"
    assert not stage.replica.scheduler.held


def test_finished_runs_leave_no_claimer_state() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    ran = stage.handle(RunSubmitted(1, submit(spec("a"), spec("b (...)", job="b", deferred=True), spec("c", "b"))))
    for start in (starts := of(ran, StartTask)):
        combinations = (spec("b (1)", job="b"),) if start.task.startswith("b (.") else None
        ended = TaskEnded(start.run, start.task, start.claim, TaskResult("success", combinations=combinations))
        starts += of(stage.handle(ended), StartTask)
    (ineligible,) = of(stage.handle(RunSubmitted(2, submit(spec("sealed")))), StartTask)
    stage.handle(
        TaskEnded(ineligible.run, ineligible.task, ineligible.claim, None, "sealed for others", ineligible=True)
    )
    stage.handle(RunCancelled(3, ineligible.run, "no longer wanted"))
    assert {start.task for start in starts} == {"a", "b (...)", "b (1)", "c"}
    assert all(run.is_over(stage.replica.state.authority) for run in stage.replica.state.runs)
    claimer = stage.replica.scheduler.claimer
    assert (claimer.local_attempts, claimer.ineligible) == ({}, {})


@pytest.mark.parametrize("rank", [0, 1, 2])
def test_claim_is_delayed_by_one_stagger_per_rank(rank: int) -> None:
    assert SchedulerScenario(rank=rank).starts(5.0) == [(rank * SCHEDULING.stagger_s, "t", 1)]


def test_does_not_wait_for_offline_peers() -> None:
    assert SchedulerScenario(rank=1, present=(1, 2)).starts(5.0) == [(0.0, "t", 1)]
    assert SchedulerScenario(rank=2, present=(0, 2)).starts(5.0) == [(0.5, "t", 1)]


def test_does_not_wait_for_a_disconnected_or_stopped_peer() -> None:
    for leave in ("cut off", "goodbye"):
        play = SchedulerScenario(rank=1)
        if leave == "cut off":
            play.stage.disconnect(play.ranking[0])
        else:
            play.stage.announce(play.ranking[0], leaving=True)
        play.stage.wait(9.0)  # no probe is acknowledged in the meantime
        assert play.starts(5.0)[0] == (0.0, "t", 1)


def test_does_not_wait_for_peers_without_free_slots() -> None:
    play = SchedulerScenario(rank=1)
    play.stage.announce(play.ranking[0], slots=0)
    assert play.starts(5.0)[0] == (0.0, "t", 1)


def test_open_claims_occupy_slots() -> None:
    play = SchedulerScenario(rank=1)
    stage, nearest = play.stage, play.ranking[0]
    stage.announce(nearest, slots=1)
    other = play.pen.write(1, submit(spec("elsewhere", labels=("gpu",))))
    stage.deliver_events(other, play.pen.write(nearest, claim(run_of(other), "elsewhere")))
    assert play.starts(5.0)[0] == (0.0, "t", 1)


def test_does_not_wait_for_peers_without_the_labels() -> None:
    play = SchedulerScenario(spec("t", labels=("GPU",)), rank=1, settings=scheduling(labels=frozenset({"gpu"})))
    assert play.starts(5.0)[0] == (0.0, "t", 1)  # the others announced no label
    play = SchedulerScenario(spec("t", labels=("gpu",)), rank=1, settings=scheduling(labels=frozenset({"gpu"})))
    play.stage.announce(play.ranking[0], labels=("Gpu", "big"))
    assert play.starts(5.0)[0] == (0.5, "t", 1)


def test_task_pinned_to_a_peer_id_starts_immediately() -> None:
    only = key(3).peer_id
    for rank in range(3):
        play = SchedulerScenario(
            spec("t", labels=(only, "gpu")), rank=rank, settings=scheduling(labels=frozenset({"gpu"}))
        )
        assert play.starts(5.0) == ([(0.0, "t", 1)] if play.ranking[rank] == 3 else [])


def test_task_with_missing_labels_is_not_claimed() -> None:
    play = SchedulerScenario(spec("t", labels=("gpu",)), rank=0)
    assert play.starts(60.0) == []


def test_does_not_wait_for_peers_whose_policy_denies_the_task() -> None:
    play = SchedulerScenario(rank=1)
    play.stage.announce(play.ranking[0], policy=Policy(events=("schedule",)))
    assert play.starts(5.0)[0] == (0.0, "t", 1)
    play = SchedulerScenario(rank=1)
    play.stage.announce(play.ranking[0], policy=Policy(events=("push",)))
    assert play.starts(5.0)[0] == (0.5, "t", 1)


def test_denied_task_is_claimed_after_a_policy_change() -> None:
    play = SchedulerScenario(rank=0, settings=scheduling(policy=Policy(submitters=())))
    assert play.starts(60.0) == []
    policy = Policy(submitters=(key(1).peer_id,))
    effects = [*play.stage.handle(PolicyChanged(policy)), *untimed(play.stage.wait(5.0))]
    assert broadcasts(effects)[0].policy == policy
    assert [start.task for start in of(effects, StartTask)] == ["t"]


def make_offer(labels: frozenset[str] = frozenset({"big"}), slots: int = 1, policy: Policy = ALLOW_ALL) -> OfferChanged:
    return OfferChanged(labels, slots, policy, SCHEDULING.member_queued, None)


def test_added_label_and_slots_start_a_waiting_task() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    stage.handle(make_offer(frozenset(), slots=0))
    assert of(stage.handle(RunSubmitted(7, submit(replace(spec("t"), labels=("big",))))), StartTask) == []
    effects = [*stage.handle(make_offer(slots=3)), *untimed(stage.wait(5.0))]
    assert (broadcasts(effects)[-1].labels, broadcasts(effects)[-1].slots) == (("big",), 3)
    assert [start.task for start in of(effects, StartTask)] == ["t"]


@pytest.mark.parametrize("offer", [make_offer(frozenset()), make_offer(slots=0), make_offer(policy=Policy(events=()))])
def test_narrower_offer_applies_to_due_tasks_but_not_to_running_ones(offer: OfferChanged) -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    stage.handle(make_offer())
    tasks = (replace(spec(name), labels=("big",)) for name in "ab")
    (start,) = of(stage.handle(RunSubmitted(7, submit(*tasks))), StartTask)
    effects = [
        *stage.handle(offer),
        *stage.handle(TaskEnded(start.run, start.task, start.claim, TaskResult("success"))),
    ]
    effects += untimed(stage.wait(5.0))
    assert (of(effects, StopTask), of(effects, StartTask), len(stage.written(effects, Done))) == ([], [], 1)


def test_does_not_wait_for_peers_where_the_submitter_is_over_quota() -> None:
    submitter = key(1).peer_id
    other = key(9).peer_id
    for member, limit, wait_s in ((submitter, DISK, 0.0), (submitter, QUEUED, 0.5), (other, RUNNING, 0.5)):
        play = SchedulerScenario(rank=1)
        play.stage.announce(play.ranking[0], reached=[MemberUsage(member, limit, 9, 9)])
        assert play.starts(5.0)[0] == (wait_s, "t", 1)


def test_disk_quota_blocks_tasks_and_is_announced() -> None:
    full = MemberUsage(key(1).peer_id, "disk", 9, 9)
    play = SchedulerScenario(rank=0)
    effects = [*play.stage.handle(DiskQuotaChanged((full,))), *untimed(play.stage.wait(1.0))]
    assert broadcasts(effects)[0].reached_quotas == (full,)
    assert play.starts(60.0) == []
    effects = play.stage.handle(DiskQuotaChanged(()))
    assert [start.task for start in of(effects, StartTask)] == ["t"]
    assert of(effects, StartTask)[0].account == key(1).peer_id


def test_running_limit_is_enforced_and_announced() -> None:
    pen = EventBuilder()
    pen.join(2)
    stage = ReplicaHarness(pen, 1, scheduling(slots=3, member_running=1))
    stage.connect(2)
    many = pen.write(2, submit(*(spec(name) for name in "abc")))
    effects = [*stage.deliver_events(many, by=2), *untimed(stage.wait(5.0))]
    assert len(of(effects, StartTask)) == 1
    assert broadcasts(effects)[-1].reached_quotas == (MemberUsage(key(2).peer_id, RUNNING, 1, 1),)
    effects = report_result(stage, of(effects, StartTask)[0])
    assert len(of([*effects, *untimed(stage.wait(5.0))], StartTask)) == 1


def test_unrunnable_tasks_do_not_block_other_tasks_of_a_member() -> None:
    pen = EventBuilder()
    pen.join(2)
    stage = ReplicaHarness(pen, 1, scheduling(member_queued=1))
    stage.connect(2)
    elsewhere = pen.write(2, submit(*(spec(name, labels=("gpu",)) for name in "abc")))
    effects = stage.deliver_events(elsewhere, pen.write(2, submit()), by=2)
    assert [start.task for start in of([*effects, *untimed(stage.wait(5.0))], StartTask)] == ["t"]


def test_triggered_run_is_charged_to_the_registrant() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.write(2, register("nightly"))
    stage = ReplicaHarness(pen, 1)
    for workflow, account in (("nightly", 2), ("gone", 1)):
        _, effects = stage.handle_submission(submit(occasion=TriggerKey(workflow, "push/1")))
        assert [start.account for start in (*of(effects, StartTask), *of(untimed(stage.wait(5.0)), StartTask))] == [
            key(account).peer_id
        ]


def test_policy_applies_to_runs_without_facts() -> None:
    assert SchedulerScenario(rank=0, settings=scheduling(policy=Policy(events=("push",)))).starts(5.0) == [
        (0.0, "t", 1)
    ]
    assert SchedulerScenario(rank=0, settings=scheduling(policy=Policy(refs=("*",)))).starts(60.0) == []


def test_timely_claim_is_respected() -> None:
    play = SchedulerScenario(rank=1)
    play.begin()
    play.stage.deliver_events(play.claim_of(play.ranking[0]))
    assert not of(untimed(play.stage.wait(5.0)), StartTask)


def test_after_a_change_a_claim_settles_before_it_starts() -> None:
    play = SchedulerScenario(rank=0)
    play.stage.disconnect(play.others[1])
    assert play.starts(5.0) == [(SCHEDULING.settle_s, "t", 1)]


def test_claim_that_loses_while_settling_is_dropped() -> None:
    play = SchedulerScenario(rank=1, present=(1, 2))
    play.stage.disconnect(play.ranking[2])
    effects = play.stage.deliver_events(play.submission)
    assert play.stage.written(effects, Claim)
    assert not of(effects, StartTask)
    play.stage.deliver_events(play.claim_of(play.ranking[0]))
    happened = untimed(play.stage.wait(5.0))
    assert not of(happened, StartTask)
    assert not of(happened, StopTask)
    assert not play.stage.replica.scheduler.held


def test_losing_concurrent_claim_stops_and_records_no_result() -> None:
    play = SchedulerScenario(rank=1, present=(1, 2))
    (start,) = of(play.stage.deliver_events(play.submission), StartTask)
    effects = play.stage.deliver_events(play.claim_of(play.ranking[0]))
    (stop,) = of(effects, StopTask)
    assert stop.claim == start.claim
    effects = play.stage.handle(TaskEnded(start.run, "t", start.claim, TaskResult("cancelled")))
    assert not play.stage.written(effects, Done)
    assert play.stage.written(effects, Release)


def test_winning_concurrent_claim_continues() -> None:
    play = SchedulerScenario(rank=0)
    play.begin()
    assert not of(play.stage.deliver_events(play.claim_of(play.ranking[1])), StopTask)


def test_careful_guarantee_uses_longer_delays() -> None:
    assert SchedulerScenario(rank=0, care="careful").starts(9.0) == [(SCHEDULING.careful_settle_s, "t", 1)]
    waits = SCHEDULING.careful_stagger_s * 2 + SCHEDULING.careful_settle_s
    assert SchedulerScenario(rank=2, care="careful").starts(9.0) == [(waits, "t", 1)]


def test_slots_limit_concurrent_tasks() -> None:
    stage = ReplicaHarness(EventBuilder(), 1, scheduling(slots=2))
    effects = stage.handle(RunSubmitted(1, submit(*(spec(name) for name in "abcd"))))
    starts = of(effects, StartTask)
    assert len(starts) == 2
    (third,) = of(report_result(stage, starts[0]), StartTask)
    assert third.task not in {start.task for start in starts}


def test_tasks_start_in_priority_order() -> None:
    stage = ReplicaHarness(EventBuilder(), 1, scheduling(slots=1))
    (start,) = of(stage.handle(RunSubmitted(1, submit(spec("busy")))), StartTask)
    for number, priority in enumerate((5.0, 1.0, 3.0)):
        stage.handle(RunSubmitted(2 + number, submit(spec(f"p{priority}"), priority=priority)))
    order: list[str] = []
    for _ in range(3):
        (start,) = of(report_result(stage, start), StartTask)
        order.append(start.task)
    assert order == ["p1.0", "p3.0", "p5.0"]


def test_free_slot_takes_the_nearest_tasks_first() -> None:
    tasks = [spec(f"t{i}") for i in range(24)]
    play = SchedulerScenario(*tasks, rank=0, first="t0", settings=scheduling(slots=1), present=(0, 1))
    stage = play.stage
    near = {
        task.id
        for task in tasks
        if ranking(play.pen, play.submission, [play.ranking[0], play.ranking[1]], task.id)[0] == play.ranking[0]
    }
    stage.announce(play.ranking[1], slots=100)
    starts = of(stage.deliver_events(play.submission), StartTask)
    stage.wait(2.0)  # all are due by now
    order = [starts[0].task]
    for _ in tasks[1:]:
        starts = of(report_result(stage, starts[0]), StartTask)
        order.append(starts[0].task)
    assert 0 < len(near) < len(tasks)
    assert set(order[: len(near)]) == near
    assert len(order) == len(tasks)


def test_cancel_stops_the_task_and_records_its_result() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(stage.handle(RunSubmitted(1, submit(spec("t"), spec("after", "t")))), StartTask)
    effects = stage.handle(RunCancelled(2, start.run, "enough"))
    assert of(effects, Reply)[0].run == start.run
    (stop,) = of(effects, StopTask)
    assert (stop.claim, stop.reason) == (start.claim, "enough")
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, None))
    assert [op.status for _, op in stage.written(effects, Done)] == ["cancelled"]
    assert stage.replica.state.runs[0].get_status(stage.replica.state.authority) == "cancelled"


def test_remote_cancel_stops_the_local_task() -> None:
    play = SchedulerScenario(rank=0)
    play.begin()
    assert of(play.stage.deliver_events(play.pen.write(1, cancel(play.run))), StopTask)


def test_fail_fast_stops_the_other_matrix_jobs() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    combinations = [spec(f"m{i}", job="m", fail_fast=True) for i in range(3)]
    starts = of(stage.handle(RunSubmitted(1, submit(*combinations))), StartTask)
    assert len(starts) == 2
    effects = report_result(stage, starts[0], "failure")
    (stop,) = of(effects, StopTask)
    assert stop.claim == starts[1].claim
    assert not of(effects, StartTask)


def test_max_parallel_applies_despite_free_slots() -> None:
    stage = ReplicaHarness(EventBuilder(), 1, scheduling(slots=4))
    combinations = [spec(f"m{i}", job="m", max_parallel=1) for i in range(3)]
    done: list[str] = []
    (start,) = of(stage.handle(RunSubmitted(1, submit(*combinations))), StartTask)
    while len(done) < 3:
        done.append(start.task)
        following = of(report_result(stage, start), StartTask)
        assert len(following) == (1 if len(done) < 3 else 0)
        start = following[0] if following else start
    assert done == ["m0", "m1", "m2"]


def test_member_without_the_work_role_claims_nothing() -> None:
    pen = EventBuilder()
    pen.join(2, "submit")
    pen.join(3)
    stage = ReplicaHarness(pen, 2)
    stage.connect(3)
    effects = stage.handle(RunSubmitted(1, submit()))
    happened = [*effects, *untimed(stage.wait(30.0))]
    assert not stage.written(happened, Claim)
    assert not of(happened, FetchBlobs)


def test_remote_result_stops_the_local_attempt() -> None:
    play = SchedulerScenario(rank=0)
    stage, other = play.stage, play.others[0]
    (start,) = of(stage.deliver_events(play.submission), StartTask)
    other_claim = play.claim_of(other)  # concurrent and farther away, but it finishes first
    effects = stage.deliver_events(other_claim, play.pen.write(other, done(play.run, other_claim)))
    assert of(effects, StopTask)[0].claim == start.claim


def test_dependent_of_a_cancelled_task_waits_for_its_end_or_lease_expiry() -> None:
    combinations = [spec(f"m{at}", job="m", fail_fast=True) for at in range(2)]
    play = SchedulerScenario(*combinations, spec("after", "m0", "m1", conditional=True), first="after", present=(0, 1))
    holder = play.others[0]
    cleaning, failed = play.claim_of(holder, "m0"), play.claim_of(holder, "m1")
    failure = play.pen.write(holder, done(play.run, failed, "failure", task="m1"))
    assert not of(play.stage.deliver_events(play.submission, cleaning, failed, failure), StartTask)
    play.stage.disconnect(holder)
    after, start = play.stage.wait_for(StartTask)
    assert (start.task, start.needs["m"].result) == ("after", "failure")
    assert after > LEASE_S / 2
