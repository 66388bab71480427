"""Streaming of missing events to other members."""

from collections.abc import Iterator, Sequence
from typing import Final

import trio
import trio.lowlevel

from coterie.node.ports.events import Store
from coterie.node.ports.network import Network
from coterie_protocols.clock.event import decode_event_untrusted, shorten_frontier
from coterie_protocols.effects import SendClockChunk, SendEvents, SendPartialSnapshot
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.sync.message_encoding import encode_events, encode_message
from coterie_protocols.sync.messages import EVENTS_FRAME_BYTES, ClockChunk, SyncDone

PART_FRAMES: Final = 8
"""The frames per part of a full clock transfer: about 800 events per request."""


class EventStreams:
    """The responses in progress: for each peer, at most one sync response and one part of a full clock transfer."""

    def __init__(self, store: Store, replica: Replica) -> None:
        self._store = store
        self._replica = replica
        self._streams: dict[tuple[PeerId, bool], trio.CancelScope] = {}

    async def respond(self, network: Network, effect: SendEvents | SendPartialSnapshot | SendClockChunk) -> None:
        """Stream the events that a peer lacks. A newer request from the same peer cancels the previous response."""
        key = effect.peer, isinstance(effect, SendClockChunk)
        earlier = self._streams.pop(key, None)
        if earlier is not None:
            earlier.cancel()
        scope = self._streams[key] = trio.CancelScope()
        with scope:
            match effect:
                case SendEvents():
                    await self._send(network, effect)
                case SendPartialSnapshot():
                    await self._send_partial_snapshot(network, effect)
                case SendClockChunk():
                    await self._send_part(network, effect)
        if self._streams.get(key) is scope:
            del self._streams[key]

    async def _send(self, network: Network, effect: SendEvents) -> None:
        position = 0
        while True:
            position, events = self._store.read_missing(effect.have, position, EVENTS_FRAME_BYTES)
            if not events:
                break
            if effect.skip_prunable:
                events = await self._omit_pruned(events)
            if events and not await network.send(effect.peer, encode_events(events)):
                return
        await self._send_done(network, effect)

    async def _omit_pruned(self, events: list[bytes]) -> list[bytes]:
        """Filter out the events that other members have pruned.

        Only a machine that retains everything still has such events.
        """
        if not self._replica.settings.keeps_pruned_runs:
            return events
        await trio.lowlevel.checkpoint()
        return [
            data for data in events if self._replica.persistence.is_retained(decode_event_untrusted(data, verify=False))
        ]

    async def _send_done(self, network: Network, effect: SendEvents | SendPartialSnapshot) -> None:
        have = (
            shorten_frontier(self._replica.log.frontier) if effect.reply_requested else ()
        )  # only needed if a reply is wanted
        done = SyncDone(have, self._replica.log.fingerprint, effect.reply_requested)
        await network.send(effect.peer, encode_message(done))

    async def _send_partial_snapshot(self, network: Network, effect: SendPartialSnapshot) -> None:
        events = self._store.select(effect.events)
        frames = [encode_message(effect.snapshot), *map(encode_events, _split_into_frames(events))]
        for frame in frames:
            if not await network.send(effect.peer, frame):
                return
        await self._send_done(network, effect)

    async def _send_part(self, network: Network, effect: SendClockChunk) -> None:
        """Stream one part of the full clock. The receiver requests the next part."""
        position, sent = effect.after, 0
        while True:
            position, stored = self._store.read_missing((), position, EVENTS_FRAME_BYTES)
            events = await self._omit_pruned(stored) if effect.skip_prunable else stored
            if stored and not events:
                continue
            sent += 1
            is_last = not stored or sent == PART_FRAMES
            part = ClockChunk(tuple(events), position if is_last else None)
            if not await network.send(effect.peer, encode_message(part)) or is_last:
                return


def _split_into_frames(events: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
    frame, size = list[bytes](), 0
    for data in events:
        if frame and size + len(data) > EVENTS_FRAME_BYTES:
            yield frame
            frame, size = [], 0
        frame.append(data)
        size += len(data)
    if frame:
        yield frame
