"""Chooses the blobs that this peer replicates, so that they outlive the machine that produced them."""

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Done, Register, Submit, get_referenced_blobs
from coterie_protocols.effects import FetchBlobs
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.scheduling.assignment import rank
from coterie_protocols.scheduling.run_records import compute_run_id
from coterie_protocols.scheduling.state import State


@dataclass(frozen=True, slots=True)
class BlobReplication:
    """The replication policy of the local peer `me`."""

    me: PeerId
    state: State
    presence: Presence

    def plan_fetches(self, event: Event, *, old: bool = False) -> Iterator[FetchBlobs]:
        """Yield the blob fetches that another member's event requires.

        A peer with the `work` role replicates the plans and source trees of unfinished runs and registered workflows,
        because it may have to execute them. If `old` is set, only the run's submitter replicates the results.

        A copy counts against the disk quota of the member that submitted the run or registered the workflow. The
        results of our own runs count against the member that produced them instead, because no quota applies to the
        local peer and results can have any size.
        """
        author, authority = event.header.author, self.state.authority
        for index, op in enumerate(event.ops):
            blobs: tuple[Cid, ...] = ()
            member = author
            if isinstance(op, Submit):
                run = self.state.run(compute_run_id(event.cid, index))
                is_open = run is not None and run.get_status(authority) in ("queued", "running")
                blobs = get_referenced_blobs(op) if is_open and authority.has_role(self.me, "work") else ()
            elif isinstance(op, Register) and not op.shared:  # a shared workflow is registered again by its next owner
                registration = self.state.registrations.get(op.name)
                is_current = registration is not None and registration.header.cid == event.cid
                blobs = get_referenced_blobs(op) if is_current else ()
            elif isinstance(op, Done) and authority.had_role(event.header, "work"):
                run = self.state.run(op.run)
                if run is not None and run.submission is not None:
                    submitter = run.submission.header.author
                    blobs = self._select_result_blobs(event, op, submitter, old=old)
                    member = author if submitter == self.me else submitter
            if blobs:
                yield FetchBlobs(blobs, (author,), member)

    def _select_result_blobs(self, event: Event, op: Done, submitter: PeerId, *, old: bool) -> tuple[Cid, ...]:
        """Select the blobs of a result that this peer replicates.

        The run's submitter replicates the log, steps and artifacts. If the submitter is offline or produced these blobs
        itself, the member nearest to the event replicates them instead. The nearest member also replicates the caches.
        """
        if old:
            return get_referenced_blobs(op) if submitter == self.me else ()
        authority = self.state.authority
        blobs, caches = get_referenced_blobs(op), tuple(cache.blob for cache in op.caches)
        if submitter == self.me and not caches:
            return blobs
        online = {peer for peer in authority.members if peer == self.me or self.presence.is_alive(peer)}
        workers = [peer for peer in online - {event.header.author} if authority.has_role(peer, "work")]
        is_nearest = rank(hashlib.sha256(event.cid.encode()).digest(), workers)[:1] == [self.me]
        needs_substitute = submitter not in online or submitter == event.header.author
        return (
            *(blobs if submitter == self.me or (is_nearest and needs_substitute) else ()),
            *(caches if is_nearest else ()),
        )
