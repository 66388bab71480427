"""Replays the events that this peer wrote in isolation after it was restored from an old backup.

The other members know a different tail of this peer's log and have already pruned that tail, so they cannot accept the
events written since the restore. The runs, results and workflow registrations in those events are written again as new
events.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import Cancel, Claim, Done, Expand, Op, Register, Release, RunId, Submit
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.runs.run_records import compute_run_id

EventWriter = Callable[[tuple[Op, ...], int], Event]
"""Writes an event with the given ops and time (Unix milliseconds)."""


def find_events_since(clock: Clock, author: PeerId, ms: int) -> list[Event]:
    """Return the events that an author wrote after `ms` by its own wall clock, oldest first."""
    events: list[Event] = []
    cid = clock.frontier[author].cid if author in clock.frontier else None
    while cid is not None and (event := clock.load_event(cid)) is not None and event.header.time_ms > ms:
        events.append(event)
        cid = event.header.prev
    return events[::-1]


class RestoreReplay:
    """Replays events, and maps the old event CIDs and run ids to the new ones.

    `lost` lists the events that the new clock cannot accept. `registered` lists the workflows that are already
    registered in the new clock.
    """

    def __init__(self, write: EventWriter, lost: Collection[Cid], registered: Collection[str]) -> None:
        self._write = write
        self._lost = lost
        self._registered = registered
        self._events: dict[Cid, Cid] = {}
        self.runs: dict[RunId, RunId] = {}

    def replay(self, events: Sequence[Event]) -> None:
        """Replay the lost ops and all ops that refer to them. Unfinished claims are dropped, so their tasks reopen."""
        finished = set(_find_finished_claims(events))
        for event in events:
            translated = (self._translate(op, event.header, is_open=event.cid not in finished) for op in event.ops)
            ops = {index: op for index, op in enumerate(translated) if op is not None}
            if not ops:
                continue
            new_event = self._write(tuple(ops.values()), event.header.time_ms)
            self._events[event.cid] = new_event.cid
            for new_index, (index, op) in enumerate(ops.items()):
                if isinstance(op, Submit):
                    self.runs[compute_run_id(event.cid, index)] = compute_run_id(new_event.cid, new_index)

    def _translate(self, op: Op, header: Header, *, is_open: bool) -> Op | None:
        """Rewrite an op to refer to the new events.

        Return None if the op does not apply, or if other members have written an equivalent op.
        """
        match op:
            case Submit() if header.cid in self._lost and not op.trigger_key:  # other members saw the same triggers
                rerun = op.rerun and replace(op.rerun, run=self.runs.get(op.rerun.run, op.rerun.run))
                return replace(op, rerun=rerun)
            case Register() if header.cid in self._lost and not op.shared and op.name not in self._registered:
                return op
            case Cancel() if op.run in self.runs:
                return replace(op, run=self.runs[op.run])
            case Claim() if op.run in self.runs and not is_open:
                supersedes = self._events.get(op.supersedes) if op.supersedes else None
                return replace(op, run=self.runs[op.run], supersedes=supersedes, consumed={})
            case Done() | Release() | Expand() if op.run in self.runs and op.claim in self._events:
                return replace(op, run=self.runs[op.run], claim=self._events[op.claim])
            case _:
                return None


def _find_finished_claims(events: Sequence[Event]) -> Iterator[Cid]:
    """Yield the claims that were followed by a result, a release or a superseding claim."""
    for op in (op for event in events for op in event.ops):
        if isinstance(op, Done | Release):
            yield op.claim
        elif isinstance(op, Claim) and op.supersedes:
            yield op.supersedes
