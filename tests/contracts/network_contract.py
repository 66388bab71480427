"""Contract tests for `coterie.node.ports.network.Network`, independent of the transport.

A test module provides the `pair` fixture: two connected members of one coterie that know each other's addresses.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from typing import Final, TypeVar

import pytest
import trio

from coterie.node.ports.network import Network, Unreachable
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import FrameReceived, GossipReceived, PeerConnected, PeerDisconnected, Stimulus

DEADLINE_S: Final = 60.0
S = TypeVar("S", bound=Stimulus)


class NetworkNode:
    """One peer in a network test. It records stimuli and requests, serves responses and decides who is a member."""

    def __init__(self) -> None:
        self.network: Network
        self.stimuli: list[Stimulus] = []
        self.requests: list[tuple[PeerId, bytes]] = []
        self.responder: Callable[[bytes], AsyncGenerator[bytes]] = reject_request
        self.delivery_enabled = trio.Event()
        self.delivery_enabled.set()
        self.non_members: set[PeerId] = set()
        self.members: frozenset[PeerId] | None = None
        self._arrived = trio.Event()

    @property
    def peer(self) -> PeerId:
        return self.network.peer_id

    def is_member(self, peer: PeerId) -> bool:
        """Return whether `peer` is in `members` or, if `members` is None, whether it is absent from `non_members`."""
        return peer not in self.non_members if self.members is None else peer in self.members

    async def deliver(self, stimulus: Stimulus) -> None:
        """Wait for `delivery_enabled`, then record the stimulus."""
        await self.delivery_enabled.wait()
        self.stimuli.append(stimulus)
        self._arrived.set()
        self._arrived = trio.Event()

    @asynccontextmanager
    async def serve(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        """Record the request and respond with the chunks from `responder`."""
        self.requests.append((peer, request))
        async with aclosing(self.responder(request)) as chunks:
            yield chunks

    def get_stimuli(self, kind: type[S]) -> list[S]:
        """Return the stimuli of one type in order of arrival."""
        return [stimulus for stimulus in self.stimuli if isinstance(stimulus, kind)]

    def get_frames(self) -> list[bytes]:
        """Return the payloads of the received frames."""
        return [stimulus.data for stimulus in self.get_stimuli(FrameReceived)]

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition` is true, rechecking it after each delivery."""
        with trio.fail_after(DEADLINE_S):
            while not condition():
                await self._arrived.wait()


@dataclass(frozen=True)
class NodePair:
    """Two connected nodes."""

    left: NetworkNode
    right: NetworkNode


async def reject_request(request: bytes) -> AsyncGenerator[bytes]:
    """Reject every request. This is the default responder."""
    raise BadMessage(f"no such thing as {request!r}")
    yield b""


async def poll_until(condition: Callable[[], bool]) -> None:
    """Poll until `condition` is true. Use this for state that has no change notification."""
    with trio.fail_after(DEADLINE_S):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.01)


async def fetch_all(network: Network, peer: PeerId, request: bytes) -> bytes:
    """Fetch a complete response."""
    with trio.fail_after(DEADLINE_S):
        async with network.fetch(peer, request) as chunks:
            return b"".join([chunk async for chunk in chunks])


class NetworkContract:
    """Base class for the tests of a network. Subclasses provide the `pair` fixture."""

    async def test_both_peers_are_notified_of_the_connection_once(self, pair: NodePair) -> None:
        for node, other in ((pair.left, pair.right), (pair.right, pair.left)):
            assert node.stimuli == [PeerConnected(other.peer)]
            assert node.network.connected() == {other.peer}

    async def test_frames_are_delivered_in_both_directions(self, pair: NodePair) -> None:
        assert pair.left.network.post(pair.right.peer, b"to the right")
        assert await pair.right.network.send(pair.left.peer, b"to the left")
        await pair.right.wait_until(lambda: pair.right.get_frames() == [b"to the right"])
        await pair.left.wait_until(lambda: pair.left.get_frames() == [b"to the left"])
        assert pair.right.get_stimuli(FrameReceived)[0].peer == pair.left.peer

    async def test_burst_of_frames_preserves_order_and_content(self, pair: NodePair) -> None:
        sent = [bytes([n % 256]) * (n * 37 % 70_000) for n in range(400)]
        for frame in sent:
            assert await pair.left.network.send(pair.right.peer, frame)
        await pair.right.wait_until(lambda: len(pair.right.get_frames()) == len(sent))
        assert pair.right.get_frames() == sent

    async def test_empty_frame_is_delivered(self, pair: NodePair) -> None:
        assert pair.left.network.post(pair.right.peer, b"")
        await pair.right.wait_until(lambda: pair.right.get_frames() == [b""])

    async def test_full_queue_rejects_frames_and_accepted_frames_arrive(self, pair: NodePair) -> None:
        pair.right.delivery_enabled = trio.Event()
        frame = bytes(64 * 1024)
        accepted = 0
        while pair.left.network.post(pair.right.peer, frame):
            accepted += 1
        pair.right.delivery_enabled.set()
        await pair.right.wait_until(lambda: len(pair.right.get_frames()) == accepted)

    async def test_sending_to_unconnected_peer_fails(self, pair: NodePair) -> None:
        unknown_peer = PeerId("12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN")
        assert not pair.left.network.post(unknown_peer, b"hello?")
        assert not await pair.left.network.send(unknown_peer, b"hello?")
        with pytest.raises(Unreachable):
            await fetch_all(pair.left.network, unknown_peer, b"hello?")

    async def test_announcement_reaches_other_peers_but_not_its_author(self, pair: NodePair) -> None:
        pair.left.network.broadcast(b"news")
        await pair.right.wait_until(lambda: bool(pair.right.get_stimuli(GossipReceived)))
        pair.right.network.broadcast(b"more news")
        await pair.left.wait_until(lambda: bool(pair.left.get_stimuli(GossipReceived)))
        assert pair.right.get_stimuli(GossipReceived) == [GossipReceived(pair.left.peer, b"news")]
        assert pair.left.get_stimuli(GossipReceived) == [GossipReceived(pair.right.peer, b"more news")]

    async def test_a_fetch_yields_all_chunks(self, pair: NodePair) -> None:
        async def twenty_megabytes(_: bytes) -> AsyncGenerator[bytes]:
            for n in range(20):
                yield bytes([n]) * 1024 * 1024

        pair.right.responder = twenty_megabytes
        response = await fetch_all(pair.left.network, pair.right.peer, b"everything")
        assert response == b"".join(bytes([n]) * 1024 * 1024 for n in range(20))
        assert pair.right.requests == [(pair.left.peer, b"everything")]

    async def test_empty_response_is_valid(self, pair: NodePair) -> None:
        async def respond_empty(_: bytes) -> AsyncGenerator[bytes]:
            return
            yield b""

        pair.right.responder = respond_empty
        assert await fetch_all(pair.left.network, pair.right.peer, b"nothing") == b""

    async def test_rejection_reaches_the_client(self, pair: NodePair) -> None:
        with pytest.raises(Unreachable, match="no such thing"):
            await fetch_all(pair.left.network, pair.right.peer, b"secrets")

    async def test_rejection_during_response_raises_unreachable(self, pair: NodePair) -> None:
        async def fail_halfway(_: bytes) -> AsyncGenerator[bytes]:
            yield b"half of it"
            raise BadMessage("lost the rest")

        pair.right.responder = fail_halfway
        with trio.fail_after(DEADLINE_S):
            async with pair.left.network.fetch(pair.right.peer, b"all") as chunks:
                assert await anext(chunks) == b"half of it"
                with pytest.raises(Unreachable, match="lost the rest"):
                    await anext(chunks)

    async def test_non_member_is_not_served(self, pair: NodePair) -> None:
        pair.right.non_members.add(pair.left.peer)
        with pytest.raises(Unreachable):
            await fetch_all(pair.left.network, pair.right.peer, b"secrets")
        assert pair.right.requests == []

    async def test_responder_stops_when_client_stops_reading(self, pair: NodePair) -> None:
        stopped = trio.Event()

        async def respond_forever(_: bytes) -> AsyncGenerator[bytes]:
            try:
                while True:
                    yield bytes(64 * 1024)
            finally:
                stopped.set()

        pair.right.responder = respond_forever
        with trio.fail_after(DEADLINE_S):
            async with pair.left.network.fetch(pair.right.peer, b"log") as chunks:
                async for _ in chunks:
                    break
            await stopped.wait()

    async def test_dropping_a_peer_disconnects_both_sides(self, pair: NodePair) -> None:
        pair.left.network.drop(pair.right.peer, "a test")
        assert not pair.left.network.post(pair.right.peer, b"too late")
        assert pair.right.peer not in pair.left.network.connected()
        await pair.left.wait_until(
            lambda: pair.left.get_stimuli(PeerDisconnected) == [PeerDisconnected(pair.right.peer)]
        )
        await pair.right.wait_until(lambda: PeerDisconnected(pair.left.peer) in pair.right.stimuli)
