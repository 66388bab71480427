"""Decides which files a member may be given. See SPEC.md section 6."""

from collections.abc import Container, Iterator
from dataclasses import dataclass

from coterie_protocols.clock.ops import RunId, TaskSpec, get_referenced_blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.names import IMAGE_LABEL_PREFIX
from coterie_protocols.resources import parse_resource_label
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.workers import get_worker_tags
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run


@dataclass(frozen=True, slots=True)
class FileAccess:
    """Without the privilege `files`, a member gets only what the jobs of the unfinished runs that it may take read."""

    candidates: Candidates

    def may_read_all(self, peer: PeerId) -> bool:
        authority = self.candidates.state.authority
        return peer in authority.members and not authority.lacks_privilege(peer, "files")

    def may_read_run(self, peer: PeerId, run: Run) -> bool:
        if self.may_read_all(peer):
            return True
        has_ended = run.has_ended(self.candidates.state.authority)
        return not has_ended and any(self._may_take(peer, run, spec) for spec in run.specs.values())

    def may_read_saves(self, peer: PeerId, series: RunId, task: str) -> bool:
        """Return whether a member may restore what a task has saved in a first run or one of its reruns."""
        if self.may_read_all(peer):
            return True
        runs = (run for run in self.candidates.state.unfinished if get_first_run(run) == series)
        return any(task in run.specs and self._may_take(peer, run, run.specs[task]) for run in runs)

    def may_read_blob(self, peer: PeerId, blob: Cid, attached_to: Container[RunId] = ()) -> bool:
        """`attached_to` has the first runs of the series to which this machine has attached the blob."""
        if self.may_read_all(peer):
            return True
        state = self.candidates.state
        if state.blob_origins.is_named(blob):  # any member can have a blob attached, if it knows the CID
            runs = (run for run in state.unfinished if blob in self._iter_inputs(run))
        else:
            runs = (run for run in state.unfinished if get_first_run(run) in attached_to)
        return any(self.may_read_run(peer, run) for run in runs)

    def _may_take(self, peer: PeerId, run: Run, spec: TaskSpec) -> bool:
        candidates = self.candidates
        if run.submission is None or get_gate(spec) is not None:
            return False
        if not candidates.state.authority.has_role(peer, "work"):
            return False
        if candidates.get_policy_rejection(peer, candidates.get_task_facts(run, spec)):
            return False
        if (tags := get_worker_tags(run.submission.op)) is not None:
            return candidates.has_worker(peer, tags)
        # Free disk space and ready images can change while the member runs the job.
        labels = (label.lower() for label in spec.labels if not label.startswith(IMAGE_LABEL_PREFIX))
        return candidates.matches(peer, frozenset(label for label in labels if not parse_resource_label(label).disk))

    def _iter_inputs(self, run: Run) -> Iterator[Cid]:
        """Yield the blobs that a run's jobs can read, including the results of the attempts that it repeats."""
        state = self.candidates.state
        attempt: Run | None = run
        while attempt is not None and attempt.submission is not None:
            op = attempt.submission.op
            if attempt is run:
                yield from get_referenced_blobs(op)
                yield from (artifact.blob for artifact in op.artifacts)
            yield from self._iter_results(attempt)
            attempt = None if op.rerun is None else state.run(op.rerun.run)

    def _iter_results(self, run: Run) -> Iterator[Cid]:
        """No job reads a log. The records of steps are included, because they have the long outputs."""
        state = self.candidates.state
        for task in run.specs:
            done = run.get_task_state(task, state.authority).done
            if done is None:
                continue
            author = done.header.author
            is_trusted = author == self.candidates.me or not state.authority.was_ever_temporary(author)
            artifacts = (artifact.blob for artifact in done.op.artifacts if artifact.size_bytes)
            for blob in (done.op.steps, *artifacts, *(cache.blob for cache in done.op.caches)):
                if blob is not None and (is_trusted or state.blob_origins.is_introduced(run.id, blob)):
                    yield blob
