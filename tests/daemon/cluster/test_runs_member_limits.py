"""Tests that members hear at submit when they have used up their share of every machine."""

import pytest

from coterie.cluster.runs.submission import LimitReached, require_capacity
from coterie_protocols.policy import Policy
from coterie_protocols.sync.messages import MemberUsage
from protocols.building import Pen, key, spec, submit
from protocols.stage import Stage, scheduling

ME = key(1).peer_id
DISK, QUEUED = MemberUsage(ME, "disk", 3 * 2**20, 3 * 2**20), MemberUsage(ME, "queued", 2100, 2000)
RUN = submit(spec("t", labels=("linux",)))


def stage(slots: int = 0) -> Stage:
    """Two others work; this peer has `slots` of its own."""
    pen = Pen()
    for other in (2, 3):
        pen.join(other)
    return Stage(pen, 1, scheduling(slots=slots, labels=frozenset({"linux"})))


def test_a_run_is_refused_when_every_machine_that_fits_has_reached_its_limit() -> None:
    here = stage()
    here.announce(2, labels=("linux",), reached=[DISK])
    here.announce(3, labels=("linux",), reached=[QUEUED])
    with pytest.raises(LimitReached) as caught:
        require_capacity(RUN, here.replica)
    assert caught.value.message == (
        "no machine takes t now: you have reached your limits "
        "(peer 2: 3 MiB of the 3 MiB that it keeps for one member are used; "
        "peer 3: 2,100 tasks are queued, and one member may have 2,000)"
    )
    assert "coterie workflow cancel" in caught.value.hint
    assert "owner" in caught.value.hint


def test_one_machine_that_takes_it_is_enough() -> None:
    here = stage()
    here.announce(2, labels=("linux",), reached=[DISK])
    here.announce(3, labels=("linux",), reached=[MemberUsage(key(2).peer_id, "disk", 9, 9)])  # another's limit
    require_capacity(RUN, here.replica)


@pytest.mark.parametrize("unfit", [{"slots": 0}, {"labels": ("mac",)}, {"policy": Policy(events=("schedule",))}])
def test_a_machine_that_would_not_run_it_anyway_does_not_count(unfit: dict[str, object]) -> None:
    here = stage()
    here.announce(2, labels=("linux",), reached=[DISK])
    here.announce(3, **{"labels": ("linux",), **unfit})
    with pytest.raises(LimitReached):
        require_capacity(RUN, here.replica)


def test_ones_own_machine_always_takes_it() -> None:
    here = stage(slots=1)
    for other in (2, 3):
        here.announce(other, labels=("linux",), reached=[DISK])
    require_capacity(RUN, here.replica)
