"""Tests that a submission is rejected when the member has reached its limits on every machine."""

import pytest

from coterie.cluster.runs.submission import LimitReached, require_capacity
from coterie_protocols.policy import Policy
from coterie_protocols.sync.messages import MemberUsage
from protocols.builders import EventBuilder, key, spec, submit
from protocols.replica_harness import ReplicaHarness, scheduling

ME = key(1).peer_id
DISK, QUEUED = MemberUsage(ME, "disk", 3 * 2**20, 3 * 2**20), MemberUsage(ME, "queued", 2100, 2000)
RUN = submit(spec("t", labels=("linux",)))


def make_harness(slots: int = 0) -> ReplicaHarness:
    """Create a harness with two other workers, in which the local peer has `slots` slots."""
    history = EventBuilder()
    for other in (2, 3):
        history.join(other)
    return ReplicaHarness(history, 1, scheduling(slots=slots, labels=frozenset({"linux"})))


def test_a_run_is_rejected_when_every_eligible_machine_is_at_its_limit() -> None:
    harness = make_harness()
    harness.announce(2, labels=("linux",), reached=[DISK])
    harness.announce(3, labels=("linux",), reached=[QUEUED])
    with pytest.raises(LimitReached) as caught:
        require_capacity(RUN, harness.replica)
    assert caught.value.message == (
        "no machine can accept t now: you have reached your limits "
        "(peer 2: 3 MiB of the per-machine disk quota of 3 MiB is used; "
        "peer 3: 2,100 tasks are queued, and the per-machine limit is 2,000)"
    )
    assert "coterie cancel" in caught.value.hint
    assert "owner" in caught.value.hint


def test_one_machine_with_capacity_is_enough() -> None:
    harness = make_harness()
    harness.announce(2, labels=("linux",), reached=[DISK])
    # The limit of another member.
    harness.announce(3, labels=("linux",), reached=[MemberUsage(key(2).peer_id, "disk", 9, 9)])
    require_capacity(RUN, harness.replica)


@pytest.mark.parametrize("overrides", [{"slots": 0}, {"labels": ("mac",)}, {"policy": Policy(events=("schedule",))}])
def test_an_ineligible_machine_does_not_count(overrides: dict[str, object]) -> None:
    harness = make_harness()
    harness.announce(2, labels=("linux",), reached=[DISK])
    harness.announce(3, **{"labels": ("linux",), **overrides})
    with pytest.raises(LimitReached):
        require_capacity(RUN, harness.replica)


def test_the_local_machine_has_no_limit_for_its_own_member() -> None:
    harness = make_harness(slots=1)
    for other in (2, 3):
        harness.announce(other, labels=("linux",), reached=[DISK])
    require_capacity(RUN, harness.replica)
