"""Verifies the stored events and blobs, and checks that replaying the events reproduces the live state."""

from typing import Final

import trio

from coterie.cluster.status_views import VerifyView
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.events import Store
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.clock.clock import Clock, EmptyEventReader
from coterie_protocols.clock.event import Event, decode_event_untrusted, shorten_frontier
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.messages import EVENTS_FRAME_BYTES

PROBLEMS_MAX: Final = 100
EVENTS_PER_CHECKPOINT: Final = 200
"""The number of events to verify (in about 15 ms) before yielding to other tasks."""


class _EventsOnlyStore(EmptyEventReader):
    """Exposes the store only for loading the records of finished runs. The set of known events must be rebuilt."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def event(self, cid: Cid) -> Event | None:
        """Return a stored event, or None."""
        return self._store.event(cid)


class RebuiltState:
    """State that is rebuilt from raw events only, with every signature verified.

    `problems` describes the first PROBLEMS_MAX invalid events.
    """

    def __init__(self, coterie: Cid, store: Store) -> None:
        self.clock = Clock(coterie, _EventsOnlyStore(store))
        self.clock.start_from(store.get_checkpoints(), store.get_partial_snapshot())
        self.clock.accepts_below_horizon = True
        self.state = State(self.clock)
        self._problems: dict[bytes, str] = {}

    @property
    def problems(self) -> tuple[str, ...]:
        """One message per invalid event."""
        return tuple(self._problems.values())

    def apply(self, data: bytes) -> None:
        """Apply an event if it is valid, or record the problem. Applying an event twice has no effect."""
        try:
            for event in self.clock.insert(decode_event_untrusted(data), in_response=True):
                self.state.apply(event)
                self.state.unload_ended(saved=True)
        except BadMessage as error:
            if len(self._problems) < PROBLEMS_MAX:
                self._problems[data] = str(error)


async def verify(replica: Replica, store: Store) -> VerifyView:
    """Verify every stored event and compare the state digests, yielding regularly to other tasks."""
    replayed = RebuiltState(replica.coterie.id, store)
    problems = list(store.quick_check())
    for number, data in enumerate(store.replay()):
        replayed.apply(data)
        if number % EVENTS_PER_CHECKPOINT == 0:
            await trio.lowlevel.checkpoint()
    _apply_recent_events(
        replayed, store
    )  # No checkpoints from here on, so that both states are compared at the same point.
    problems += replayed.problems
    if replayed.clock.count != replica.log.event_count:
        problems.append(
            f"the store has {replayed.clock.count} valid events, but the live state has {replica.log.event_count}"
        )
    live, rebuilt = replica.log.digest(), replayed.state.digest()
    if live != rebuilt:
        problems.append("the live state differs from the state rebuilt from the stored events")
    return VerifyView(replayed.clock.count, live, rebuilt, tuple(problems[:PROBLEMS_MAX]))


async def verify_blobs(blobs: Blobs, fetcher: BlobFetcher) -> tuple[int, tuple[str, ...]]:
    """Verify every blob, and replace damaged ones from other members. Return the count and the problems."""
    cids, problems = await trio.to_thread.run_sync(blobs.list_cids), list[str]()
    for cid in cids:
        await trio.lowlevel.checkpoint()
        await blobs.release_cache(cid)
        if blobs.has(cid) and not await blobs.verify(cid):
            try:
                await fetcher.require((cid,), ())
                problems.append(f"blob {cid} was damaged, and has been replaced with another machine's copy")
            except UserError as error:
                problems.append(f"blob {cid} was damaged, and has been deleted: {error.message}")
    return len(cids), tuple(problems)


def _apply_recent_events(replayed: RebuiltState, store: Store) -> None:
    position, frontier = 0, shorten_frontier(replayed.clock.frontier)
    while True:
        position, events = store.read_missing(frontier, position, EVENTS_FRAME_BYTES)
        if not events:
            return
        for data in events:
            replayed.apply(data)
