"""Tests that a submitter name in a policy is pinned to the first peer that used it."""

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from coterie.node.peer.named_submitters import SubmitterResolver
from coterie_protocols.clock.ops import Note
from coterie_protocols.policy import Policy
from coterie_protocols.scheduling.notes import NAMES_TOPIC
from coterie_protocols.stimuli import GossipReceived
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import VERSION, Announcement
from protocols.builders import EventBuilder, key
from support.peer_harness import PeerHarness

ONE, TWO, THREE = (key(number).peer_id for number in (1, 2, 3))


@pytest.fixture
def harness() -> PeerHarness:
    """Peer 2. The name of the founder (peer 1) is not in the clock; peer 3 joined as "peer 3"."""
    author = EventBuilder()
    author.join(2)
    author.join(3)
    return PeerHarness(author, number=2)


def _make_policy(*names: str) -> Policy:
    return Policy(submitters=names)


async def _announce(harness: PeerHarness, number: int, name: str) -> None:
    announcement = Announcement(
        1, int(trio.current_time()), name, (), 1, False, (), (), (), bytes(32), (), version=VERSION
    )
    await harness.peer.deliver(GossipReceived(key(number).peer_id, encode_message(announcement)))
    await trio.sleep(1)


async def test_names_resolve_to_peer_ids(autojump_clock: MockClock, harness: PeerHarness) -> None:
    resolver = SubmitterResolver(_make_policy("boss", "home", THREE), harness.store, "home")
    async with harness.start() as nursery:
        nursery.start_soon(resolver.resolve_all, harness.peer)
        await trio.sleep(1)
        await _announce(harness, 1, "boss")
        assert harness.replica.scheduler.candidates.policy == _make_policy(ONE, TWO, THREE)


async def test_offline_founder_is_resolved_from_its_name_note(autojump_clock: MockClock) -> None:
    author = EventBuilder()
    author.join(2)
    author.write(1, Note(NAMES_TOPIC, {ONE: "boss"}))
    harness = PeerHarness(author, number=2)
    async with harness.start() as nursery:
        nursery.start_soon(SubmitterResolver(_make_policy("boss"), harness.store, "home").resolve_all, harness.peer)
        await trio.sleep(1)
        assert harness.replica.scheduler.candidates.policy == _make_policy(ONE)


async def test_resolved_name_cannot_be_taken_over(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start() as nursery:
        await _announce(harness, 1, "boss")
        nursery.start_soon(SubmitterResolver(_make_policy("boss"), harness.store, "home").resolve_all, harness.peer)
        await trio.sleep(1)
        await _announce(harness, 1, "renamed")
        await _announce(harness, 3, "boss")
        assert harness.replica.scheduler.candidates.policy == _make_policy(ONE)
    assert SubmitterResolver(_make_policy("boss"), harness.store, "home").policy == _make_policy(ONE)


async def test_ambiguous_name_is_not_resolved(autojump_clock: MockClock, harness: PeerHarness) -> None:
    resolver = SubmitterResolver(_make_policy("peer 3"), harness.store, "home")
    async with harness.start() as nursery:
        with capture_logs() as lines:
            nursery.start_soon(resolver.resolve_all, harness.peer)
            await trio.sleep(1)  # the founder has not announced itself and could have the same name
            await _announce(harness, 1, "peer 3")
        assert harness.replica.scheduler.candidates.policy.submitters is None, (
            "no name was resolved, so the policy is unchanged"
        )
        assert [line["reason"] for line in lines if line["log_level"] == "warning"] == [
            "1 machines may have that name",
            "2 machines may have that name",
        ]
        assert resolver.policy == _make_policy("peer 3")
