"""Streams to other members the events that they lack."""

from collections.abc import Iterator, Sequence
from typing import Final

import trio
import trio.lowlevel

from coterie.ports.events import Store
from coterie.ports.network import Network
from coterie_protocols.clock.event import decode_event_untrusted, shortened
from coterie_protocols.effects import SendEvents, SendExcerpt, SendPart
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.sync.message_encoding import encode_events, encode_message
from coterie_protocols.sync.messages import EVENTS_FRAME_BYTES, ClockPart, SyncDone

PART_FRAMES: Final = 8
"""The frames of one part of the whole clock: some 800 events, for one question."""


class EventStreams:
    """The answers that are on their way: one to each peer, and beside it a part of the whole clock."""

    def __init__(self, store: Store, replica: Replica) -> None:
        self._store = store
        self._replica = replica
        self._streams: dict[tuple[PeerId, bool], trio.CancelScope] = {}

    async def answer(self, network: Network, wanted: SendEvents | SendExcerpt | SendPart) -> None:
        """Streams what a peer lacks; a newer question from the same peer ends the answer to the older one."""
        key = wanted.peer, isinstance(wanted, SendPart)
        earlier = self._streams.pop(key, None)
        if earlier is not None:
            earlier.cancel()
        scope = self._streams[key] = trio.CancelScope()
        with scope:
            match wanted:
                case SendEvents():
                    await self._send(network, wanted)
                case SendExcerpt():
                    await self._send_excerpt(network, wanted)
                case SendPart():
                    await self._send_part(network, wanted)
        if self._streams.get(key) is scope:
            del self._streams[key]

    async def _send(self, network: Network, wanted: SendEvents) -> None:
        position = 0
        while True:
            position, events = self._store.missing(wanted.have, position, EVENTS_FRAME_BYTES)
            if not events:
                break
            if wanted.but_old:
                events = await self._but_old(events)
            if events and not await network.send(wanted.peer, encode_events(events)):
                return
        await self._end(network, wanted)

    async def _but_old(self, events: list[bytes]) -> list[bytes]:
        """The events without those that others forgot, which only a machine that keeps all still has."""
        if not self._replica.settings.keeps_all:
            return events
        await trio.lowlevel.checkpoint()
        return [data for data in events if self._replica.persistence.stays(decode_event_untrusted(data, verify=False))]

    async def _end(self, network: Network, wanted: SendEvents | SendExcerpt) -> None:
        have = shortened(self._replica.log.frontier) if wanted.reply_wanted else ()  # or nobody reads it
        done = SyncDone(have, self._replica.log.fingerprint, wanted.reply_wanted)
        await network.send(wanted.peer, encode_message(done))

    async def _send_excerpt(self, network: Network, wanted: SendExcerpt) -> None:
        events = self._store.select(wanted.events)
        frames = [encode_message(wanted.excerpt), *map(encode_events, _in_frames(events))]
        for frame in frames:
            if not await network.send(wanted.peer, frame):
                return
        await self._end(network, wanted)

    async def _send_part(self, network: Network, wanted: SendPart) -> None:
        """Streams a part of the whole clock; the receiver asks for the next one."""
        position, sent = wanted.after, 0
        while True:
            position, stored = self._store.missing((), position, EVENTS_FRAME_BYTES)
            events = await self._but_old(stored) if wanted.but_old else stored
            if stored and not events:
                continue
            sent += 1
            is_last = not stored or sent == PART_FRAMES
            part = ClockPart(tuple(events), position if is_last else None)
            if not await network.send(wanted.peer, encode_message(part)) or is_last:
                return


def _in_frames(events: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
    """Divides events among frames."""
    frame, size = list[bytes](), 0
    for data in events:
        if frame and size + len(data) > EVENTS_FRAME_BYTES:
            yield frame
            frame, size = [], 0
        frame.append(data)
        size += len(data)
    if frame:
        yield frame
