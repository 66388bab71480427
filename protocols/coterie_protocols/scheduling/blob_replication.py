"""Chooses the blobs that this peer replicates, so that they outlive the machine that produced them."""

import hashlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import Artifact, Cache, Done, Register, Saved, Submit, get_referenced_blobs
from coterie_protocols.clock.placement import LARGE_INPUT_BYTES
from coterie_protocols.effects import FetchBlobs
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.scheduling.claims.assignment import rank
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.workers import is_for_workers
from coterie_protocols.scheduling.file_access import FileAccess
from coterie_protocols.scheduling.fitness import Fitness
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_records import compute_run_id
from coterie_protocols.sync.messages import DISK

POSSIBLE_HOLDERS_MAX: Final = 8
"""The number of members that are asked for their copy before a backup is made."""
LATE_RESULT_MS: Final = 5_000
"""An older result may date from this peer's absence, in which case another member has made the backup."""


def rank_downloaders(blob: Cid, peers: Iterable[PeerId]) -> list[PeerId]:
    """Return the order in which members that all lack a blob download it for the others.

    It depends only on the blob, so members that wait for earlier ones never wait for each other, even across runs.
    """
    return rank(hashlib.sha256(blob.encode()).digest(), peers)


def _list_fit_members(candidates: Candidates) -> list[PeerId]:
    online = (peer for peer in candidates.state.members if peer == candidates.me or candidates.presence.is_alive(peer))
    return list(filter(Fitness(candidates).is_fit, online))


def rank_source_fetchers(candidates: Candidates, run: Run) -> tuple[list[PeerId], list[PeerId]]:
    """Return the online workers that could run a job of `run`, and the other ones, both without the submitter."""
    assert run.submission is not None, "only submitted runs have a source tree"
    submitter, authority = run.submission.header.author, candidates.state.authority
    jobs = {frozenset(map(str.lower, spec.labels)): spec for spec in run.specs.values() if get_gate(spec) is None}
    facts = {labels: candidates.get_task_facts(run, spec) for labels, spec in jobs.items()}

    def could_run(peer: PeerId) -> bool:
        if not candidates.get_slots(peer) or candidates.get_reached_limits(peer, submitter, DISK):
            return False
        return any(
            candidates.offers(peer, labels) and not candidates.get_policy_rejection(peer, facts[labels])
            for labels in jobs
        )

    online = _list_fit_members(candidates)
    workers = [peer for peer in online if peer != submitter and authority.has_role(peer, "work")]
    ranking = rank_downloaders(run.submission.op.source or run.submission.op.plan, workers)
    runners = ranking if is_for_workers(run) else list(filter(could_run, ranking))
    return runners, [peer for peer in ranking if peer not in runners and not authority.is_temporary(peer)]


def _rank_replica_holders(candidates: Candidates, result: Header, submitter: PeerId, *, is_cache: bool) -> list[PeerId]:
    """Return the online members that could replicate a blob of a result. The first one does.

    The run's submitter replicates the log, steps and artifacts. If the submitter is offline or produced these blobs
    itself, the member nearest to the event replicates them instead. The nearest member also replicates the caches.
    """
    authority = candidates.state.authority
    online = set(_list_fit_members(candidates)) - authority.temporary
    online.discard(result.author)
    first = [submitter] if submitter in online and not is_cache else []
    workers = [peer for peer in online if peer not in first and authority.has_role(peer, "work")]
    return [*first, *_rank_by_result(result, workers)]


def _rank_by_result(result: Header, peers: Iterable[PeerId]) -> list[PeerId]:
    return rank(hashlib.sha256(result.cid.encode()).digest(), peers)


@dataclass(frozen=True, slots=True)
class BlobReplication:
    """The replication policy of the local peer."""

    candidates: Candidates

    def plan_fetches(self, event: Event, now_ms: int, *, old: bool = False) -> Iterator[FetchBlobs]:
        """Yield the blob fetches that another member's event requires.

        A peer with the `work` role replicates the plans of unfinished runs, and every peer the registered workflows. If
        `old` is set, only the run's submitter replicates the results.

        A copy counts against the disk quota of the member that submitted the run or registered the workflow. The
        results of our own runs count against the member that produced them instead, because no quota applies to the
        local peer and results can have any size.
        """
        me, state = self.candidates.me, self.candidates.state
        author, authority = event.header.author, state.authority
        for index, op in enumerate(event.ops):
            blobs: tuple[Cid, ...] = ()
            member = author
            if isinstance(op, Submit):
                run = state.run(compute_run_id(event.cid, index))
                if (
                    run is not None
                    and run.get_status(authority) in ("queued", "running")
                    and authority.has_role(me, "work")
                    and FileAccess(self.candidates).may_read_run(me, run)
                ):
                    yield FetchBlobs((op.plan,), (author,), author)
                    yield from self._plan_source_fetch(run, op, author)
            elif isinstance(op, Register) and not op.shared:  # a shared workflow is registered again by its next owner
                registration = state.registrations.get(op.name)
                is_current = registration is not None and registration.header.cid == event.cid
                blobs = get_referenced_blobs(op) if is_current and not authority.lacks_privilege(me, "files") else ()
            elif isinstance(op, Done | Saved) and authority.had_role(event.header, "work"):
                run = state.run(op.run)
                if run is not None and run.submission is not None:
                    submitter = run.submission.header.author
                    blobs = self._select_result_blobs(event, op, submitter, old=old)
                    member = author if submitter == me else submitter
                    if blobs and submitter != me and now_ms - event.header.time_ms > LATE_RESULT_MS:
                        yield from self._plan_late_backup(event.header, op, blobs, submitter)
                        continue
            if blobs:
                yield FetchBlobs(blobs, (author,), member)

    def _plan_source_fetch(self, run: Run, op: Submit, submitter: PeerId) -> Iterator[FetchBlobs]:
        """Fetch the source tree if this peer could run a job, and otherwise only if no other member stores it."""
        if op.source is None or not Fitness(self.candidates).is_fit(self.candidates.me):
            return
        me, (runners, others) = self.candidates.me, rank_source_fetchers(self.candidates, run)
        ranking = [*runners, *others]
        upstream = tuple(ranking[: ranking.index(me)]) if me in ranking else ()
        if me in others:
            yield FetchBlobs((op.source,), (submitter,), submitter, upstream[:POSSIBLE_HOLDERS_MAX], is_backup=True)
        else:
            is_large = any(item.blob == op.source for item in op.large_inputs)
            yield FetchBlobs((op.source,), (submitter,), submitter, upstream if is_large else ())

    def _plan_late_backup(
        self, result: Header, op: Done | Saved, blobs: tuple[Cid, ...], submitter: PeerId
    ) -> Iterator[FetchBlobs]:
        """Fetch each large blob only if no other member has a backup. Asking takes longer than fetching a small one."""
        artifacts = op.artifacts if isinstance(op, Done) else ()
        files: tuple[Artifact | Cache, ...] = (*artifacts, *op.caches)
        sizes = {file.blob: file.size_bytes for file in files}
        large = tuple(blob for blob in blobs if sizes.get(blob, 0) >= LARGE_INPUT_BYTES)
        if small := tuple(blob for blob in blobs if blob not in large):
            yield FetchBlobs(small, (result.author,), submitter)
        if large:
            # A peer that has just returned may still consider the holder offline.
            me, authority, presence = self.candidates.me, self.candidates.state.authority, self.candidates.presence
            ranking = _rank_by_result(result, (peer for peer in authority.members if authority.has_role(peer, "work")))
            ranking = [peer for peer in ranking if not authority.is_temporary(peer)]
            others = dict.fromkeys((submitter, *ranking) if artifacts else ranking)
            holders = sorted((peer for peer in others if peer not in (me, result.author)), key=presence.is_offline)
            yield FetchBlobs(large, (result.author,), submitter, tuple(holders[:POSSIBLE_HOLDERS_MAX]), is_backup=True)

    def _select_result_blobs(self, event: Event, op: Done | Saved, submitter: PeerId, *, old: bool) -> tuple[Cid, ...]:
        """Select the blobs of a result that this peer replicates."""
        me = self.candidates.me
        if not Fitness(self.candidates).is_fit(me):
            return ()
        if old:
            return get_referenced_blobs(op) if submitter == me else ()
        blobs = get_referenced_blobs(op)
        caches = tuple(cache.blob for cache in op.caches)
        if isinstance(op, Done):  # another member may have been nearest to the `saved` op
            caches = tuple(blob for blob in caches if not self.candidates.state.has_early_cache(op.claim, blob))
        rank_holders = partial(_rank_replica_holders, self.candidates, event.header, submitter)
        cache_holders = rank_holders(is_cache=True) if caches else []
        return (
            *(blobs if submitter == me or rank_holders(is_cache=False)[:1] == [me] else ()),
            *(caches if cache_holders[:1] == [me] else ()),
        )
