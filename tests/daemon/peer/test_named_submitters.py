"""Members that a policy names: a name means the peer that had it first."""

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from coterie.peer.named_submitters import SubmitterResolver
from coterie_protocols.clock.ops import Note
from coterie_protocols.policy import Policy
from coterie_protocols.scheduling.notes import NAMES_TOPIC
from coterie_protocols.stimuli import GossipReceived
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Announcement
from protocols.building import Pen, key
from support.peer_harness import PeerHarness

ONE, TWO, THREE = (key(number).peer_id for number in (1, 2, 3))


@pytest.fixture
def home() -> PeerHarness:
    """Peer 2. The name of the founder, number 1, is not in the clock; number 3 joined as "peer 3"."""
    pen = Pen()
    pen.join(2)
    pen.join(3)
    return PeerHarness(pen, number=2)


def _policy(*names: str) -> Policy:
    return Policy(submitters=names)


async def _says(home: PeerHarness, number: int, name: str) -> None:
    announcement = Announcement(1, int(trio.current_time()), name, (), 1, False, (), (), (), bytes(32), ())
    await home.peer.deliver(GossipReceived(key(number).peer_id, encode_message(announcement)))
    await trio.sleep(1)


async def test_names_become_the_ids_of_those_who_have_them(autojump_clock: MockClock, home: PeerHarness) -> None:
    named = SubmitterResolver(_policy("boss", "home", THREE), home.store, "home")
    async with home.start() as nursery:
        nursery.start_soon(named.resolve_all, home.peer)
        await trio.sleep(1)
        await _says(home, 1, "boss")
        assert home.replica.scheduler.candidates.policy == _policy(ONE, TWO, THREE)


async def test_a_founder_that_is_off_is_found_by_the_name_that_it_noted(autojump_clock: MockClock) -> None:
    pen = Pen()
    pen.join(2)
    pen.write(1, Note(NAMES_TOPIC, {ONE: "boss"}))
    home = PeerHarness(pen, number=2)
    async with home.start() as nursery:
        nursery.start_soon(SubmitterResolver(_policy("boss"), home.store, "home").resolve_all, home.peer)
        await trio.sleep(1)
        assert home.replica.scheduler.candidates.policy == _policy(ONE)


async def test_a_name_that_was_found_cannot_be_taken_over(autojump_clock: MockClock, home: PeerHarness) -> None:
    async with home.start() as nursery:
        await _says(home, 1, "boss")
        nursery.start_soon(SubmitterResolver(_policy("boss"), home.store, "home").resolve_all, home.peer)
        await trio.sleep(1)
        await _says(home, 1, "renamed")
        await _says(home, 3, "boss")
        assert home.replica.scheduler.candidates.policy == _policy(ONE)
    assert SubmitterResolver(_policy("boss"), home.store, "home").policy == _policy(ONE)


async def test_a_name_that_several_may_have_means_nobody(autojump_clock: MockClock, home: PeerHarness) -> None:
    named = SubmitterResolver(_policy("peer 3"), home.store, "home")
    async with home.start() as nursery:
        with capture_logs() as lines:
            nursery.start_soon(named.resolve_all, home.peer)
            await trio.sleep(1)  # the founder was not heard: it may have that name, too
            await _says(home, 1, "peer 3")
        assert home.replica.scheduler.candidates.policy.submitters is None, "nothing was found, so nothing has changed"
        assert [line["reason"] for line in lines if line["log_level"] == "warning"] == [
            "1 members may have that name",
            "2 members may have that name",
        ]
        assert named.policy == _policy("peer 3")
