"""Tests that no job starts twice, and that the invariant fails without each of the rules that prevent it."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import pytest

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.presence.router import Router
from coterie_protocols.replica.offer_acks import OfferAcks
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.claim_acks import AwaitedAcks
from coterie_protocols.scheduling.claims.held_claims import HeldClaims
from coterie_protocols.scheduling.runs.run import Run
from simulation.checkers import CheckFailed
from simulation.deployments import CLEANUP, build_submit
from simulation.faults import Fault, Partition, Slow
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

JOBS = 12
SUBMITTED_AT_S = 40.0
SLOW_LINK = [Slow("b", 1.5, 39, 60)]
NO_DIRECT_LINK = [*SLOW_LINK, Partition(frozenset({"b"}), frozenset({"c"}), 10, 1000)]


def count_starts(faults: Sequence[Fault], joins_at_s: float = 0.0) -> int:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(SUBMITTED_AT_S)
        swarm.submit("founder", independent_submit(swarm.blob("founder"), JOBS))
        await swarm.until(SUBMITTED_AT_S + 1)
        await swarm.wait_for_quiescence()

    members = [Member("founder", slots=0), Member("b", slots=JOBS), Member("c", slots=JOBS, joins_at_s=joins_at_s)]
    swarm = Swarm(SwarmSettings(seed=1), members, faults)
    swarm.run(scenario)
    return len(swarm.journal.attempts)


def test_slow_link_needs_claim_acknowledgements(monkeypatch: pytest.MonkeyPatch) -> None:
    assert count_starts(SLOW_LINK) == JOBS
    monkeypatch.setattr(Candidates, "find_nearer_rivals", lambda *_: set())
    with pytest.raises(CheckFailed, match="started more than once"):
        count_starts(SLOW_LINK)


def test_members_without_a_direct_link_need_acknowledgements_by_gossip(monkeypatch: pytest.MonkeyPatch) -> None:
    assert count_starts(NO_DIRECT_LINK) == JOBS
    poll = AwaitedAcks.poll

    def poll_connected_members(acks: AwaitedAcks, router: Router, now: float) -> object:
        acks.peers = set(filter(router.presence.is_connected, acks.peers))
        return poll(acks, router, now)

    monkeypatch.setattr(AwaitedAcks, "poll", poll_connected_members)
    with pytest.raises(CheckFailed, match="started more than once"):
        count_starts(NO_DIRECT_LINK)


def test_new_member_needs_offer_acknowledgements(monkeypatch: pytest.MonkeyPatch) -> None:
    assert count_starts(SLOW_LINK, joins_at_s=SUBMITTED_AT_S + 0.5) == JOBS
    monkeypatch.setattr(OfferAcks, "update", lambda *_: [])
    with pytest.raises(CheckFailed, match="started more than once"):
        count_starts(SLOW_LINK, joins_at_s=SUBMITTED_AT_S + 0.5)


def test_new_member_asks_the_members_that_it_discovers_after_a_timeout() -> None:
    cut_off = Partition(frozenset({"c"}), frozenset({"founder", "b"}), 0, SUBMITTED_AT_S + 2)
    assert count_starts([cut_off, Slow("b", 2.0, 39, 60)], joins_at_s=SUBMITTED_AT_S - 4) == JOBS


def cancel_while_delayed(*tasks: TaskSpec, work: Work, cancelled_after_s: float) -> list[str]:
    """Cancel a run while the messages of the member `remote` are delayed. Return the tasks in the order of starts."""

    async def scenario(swarm: Swarm) -> None:
        plan, _ = swarm.blob("founder"), swarm.blob("remote")
        await swarm.until(SUBMITTED_AT_S)
        swarm.submit("founder", build_submit(plan, *tasks))
        await swarm.until(SUBMITTED_AT_S + cancelled_after_s)
        swarm.cancel("founder", swarm.acknowledged[0])
        await swarm.until(SUBMITTED_AT_S + 20)
        await swarm.wait_for_quiescence()

    members = [Member("founder", labels=frozenset({"near"}), slots=2), Member("remote", labels=frozenset({"far"}))]
    swarm = Swarm(SwarmSettings(seed=1, work=work), members, [Slow("remote", 2.0, 39, 60)])
    swarm.run(scenario)
    return [attempt.task for attempt in swarm.journal.attempts]


def test_cleanup_waits_for_a_dependency_that_started_before_the_cancel_arrived(monkeypatch) -> None:
    tasks = (
        TaskSpec("lint", "lint", (), ("near",)),
        TaskSpec("deploy", "deploy", (), ("far",)),
        replace(CLEANUP, labels=("near",)),
    )
    run = partial(cancel_while_delayed, *tasks, work=Work(median_s=0.5, sigma=0.0), cancelled_after_s=3.8)
    assert run() == ["lint", "deploy", "cleanup"]
    monkeypatch.setattr(HeldClaims, "_presumes_unstarted_need", lambda *_: False)
    with pytest.raises(CheckFailed, match="started more than once"):
        run()


def test_late_cancel_does_not_change_the_skipped_dependency_of_a_cleanup(monkeypatch) -> None:
    tasks = (
        TaskSpec("build", "build", (), ("far",)),
        TaskSpec("deploy", "deploy", ("build",), ("far",)),
        replace(CLEANUP, labels=("far",)),
    )
    work = Work(median_s=3.0, sigma=0.0, fail_share=1.0)
    run = partial(cancel_while_delayed, *tasks, work=work, cancelled_after_s=4.2)
    assert run() == ["build", "cleanup"]
    monkeypatch.setattr(Run, "_ended_before_cancel", lambda *_: False)
    with pytest.raises(CheckFailed, match="started more than once"):
        run()
