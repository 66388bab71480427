"""Derives the status, results and artifacts of a run from the views of its tasks."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache

from coterie_protocols.clock.ops import Artifact, Cancel, Status, TaskSpec
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.results import NeedResult, is_all_omitted, merge_matrix_results
from coterie_protocols.run_kinds import RunKind
from coterie_protocols.scheduling.runs.run_summary import RunOutcome
from coterie_protocols.scheduling.runs.run_summary import RunStatus as RunStatus
from coterie_protocols.scheduling.runs.run_tasks import RunTasks, blocks_dependents, get_effective_status
from coterie_protocols.scheduling.tasks.long_outputs import locate_long_outputs
from coterie_protocols.scheduling.tasks.task import ClaimRecord, DoneRecord, list_saves_of_claim


@dataclass(frozen=True, slots=True)
class Upload:
    """An artifact or its deletion, with the Lamport time of the event that first recorded it.

    It `is_published` if that event is a `saved` op, and not a result or a submission.
    """

    artifact: Artifact
    lamport: int
    is_published: bool = False

    @property
    def order(self) -> tuple[int, int]:
        """An upload follows those that its machine knew, even if that machine's system time is behind."""
        return self.lamport, self.artifact.created_ms


class Run(RunTasks):
    """A run. All peers that have the same events derive the same state for it."""

    @property
    def kind(self) -> RunKind:
        return "workflow" if self.origin is None else self.origin.kind

    def unload(self, authority: Authority) -> None:
        """Evict the records of a finished run, keeping its outcome and digest."""
        if self._outcome is None:
            status, ended_ms, is_valid = (
                self.get_status(authority),
                self.get_ended_ms(authority),
                self.is_valid(authority),
            )
            self._outcome = RunOutcome(
                status,
                ended_ms,
                is_valid,
                self.is_over(authority),
                _intern(self.get_authors()),
                self.awaits_seal(authority),
            )
        self.digest(authority)
        self._drop_records()

    def is_affected_by(self, changed: frozenset[PeerId]) -> bool:
        """Return whether role changes of these peers can affect the outcome.

        A run with cancels always counts as affected, because cancels also depend on the roles of other peers.
        """
        return self._outcome is None or self.has_cancels or not changed.isdisjoint(self._outcome.authors)

    def is_complete(self, authority: Authority) -> bool:
        """Return whether every task has a status, ignoring any invalidation of the run."""
        return all(self._get_cached_view(task, authority).status is not None for task in self.specs)

    def build_forced_cancel(self, reason: str) -> Cancel:
        """Return a cancel that ends all tasks, including `always` tasks."""
        return Cancel(self.id, reason, force=any(spec.always for spec in self.specs.values()))

    def is_disputed(self, authority: Authority) -> bool:
        """Return whether the run has an ineffective cancel, or a claim whose author already knew of a competing claim.

        Evaluating such a cancel or claim requires the causal past of its event.
        """
        has_duplicate_claims = self.has_competing_claims and any(
            record.prior_claims for record in self._records.values()
        )
        return has_duplicate_claims or not all(
            self._is_effective_cancel(*cancel, authority) for cancel in self.cancels.values()
        )

    def get_ready_lamport(self, spec: TaskSpec, authority: Authority) -> int:
        """Return the Lamport time at which a task's needs were met."""
        assert self.submission is not None, "only submitted runs have tasks"
        dones = [self._get_cached_view(need, authority).done for need in self._graph.needs[spec.id]]
        return max(self.submission.header.lamport, *(done.header.lamport for done in dones if done is not None), 0)

    def is_over(self, authority: Authority) -> bool:
        """Return whether every task has a status and no task is still claimed."""
        if self._outcome is not None:
            return self._outcome.is_over
        views = (self.get_view(task, authority) for task in self.specs)
        return all(view.status is not None and view.state.phase != "claimed" for view in views)

    def get_status(self, authority: Authority) -> RunStatus:
        """Return the status of the run by GitHub's rules. A failure with `continue-on-error` counts as a success."""
        if self._outcome is not None:
            return self._outcome.status
        if (seal := self.get_decisions(authority).seal) is not None:
            return seal.status
        if self.invalidation:
            return "cancelled"
        views = [self._get_cached_view(task, authority) for task in self.specs]
        outcomes = {get_effective_status(view) for view in views}
        if None in outcomes:
            has_started = any(view.status or view.state.claim is not None for view in views)
            return "running" if has_started or self._graph.combinations else "queued"
        if "cancelled" in outcomes and self.get_cancel_op(authority):
            return "cancelled"
        if "failure" in outcomes:
            return "failure"
        jobs = ((view.status, view.reason) for view in views if view.spec.role not in ("lock", "close"))
        return "cancelled" if "cancelled" in outcomes or is_all_omitted(jobs) else "success"

    def get_ended_ms(self, authority: Authority) -> int | None:
        """Return when the run ended (Unix milliseconds, by the clocks of the peers that ended it), or None."""
        if self._outcome is not None:
            return self._outcome.ended_ms
        decisions = self.get_decisions(authority)
        if decisions.seal is not None:
            return decisions.seal.ended_ms
        if self.submission is None or self.get_status(authority) in ("queued", "running"):
            return None
        dones = [done for task in self.specs if (done := self.get_view(task, authority).done) is not None]
        end_times = [done.header.time_ms for done in dones] or [header.time_ms for header, _ in self.cancels.values()]
        return max(decisions.aborted_ms, *(end_times or [self.submission.header.time_ms]))

    def has_ended(self, authority: Authority) -> bool:
        """Return whether the run is neither queued nor running."""
        return self.get_status(authority) not in ("queued", "running")

    def get_need_results(self, spec: TaskSpec, authority: Authority) -> Mapping[str, NeedResult]:
        """Return the `needs` context of a task: for each job, the worst result and the merged outputs of its tasks."""
        jobs = dict.fromkeys(self.specs[need].job for need in self._graph.needs[spec.id])
        return {job: self._get_job_result(job, authority) for job in jobs}

    def _get_job_result(self, job: str, authority: Authority) -> NeedResult:
        if self.invalidation:
            return self._compute_job_result(job, authority)
        if self._derived.stale:
            self._refresh(authority)
        if job not in self._derived.results:
            self._derived.results[job] = self._compute_job_result(job, authority)
        return self._derived.results[job]

    def _compute_job_result(self, job: str, authority: Authority) -> NeedResult:
        views = [self.get_view(task, authority) for task in self._graph.jobs[job]]
        dones = [view.done for view in views if view.done is not None]
        dones.sort(key=lambda done: (done.header.lamport, done.header.cid))
        result = merge_matrix_results(
            {get_effective_status(view) for view in views},
            [done.op.outputs for done in dones],
            (view.reason for view in views),
        )
        long_outputs = locate_long_outputs(result.outputs, dones)
        return replace(result, kept=long_outputs) if long_outputs else result

    def get_ancestor_results(self, spec: TaskSpec, authority: Authority) -> Mapping[str, Status]:
        """Return the result of every job that the task depends on, directly or indirectly."""
        jobs = self._graph.get_ancestors(spec.id)
        return {job: self._get_job_result(job, authority).result for job in jobs}

    def has_settled_needs(self, task: str, authority: Authority) -> bool:
        """Return whether all direct and indirect dependencies of a task have ended."""
        return not any(blocks_dependents(self.get_view(item, authority)) for item in self.get_ancestor_tasks(task))

    def get_enclosing_groups(self, spec: TaskSpec) -> list[str]:
        """Return the concurrency groups of the run and of the called workflows that contain a task."""
        scopes = (spec.callers[:depth] for depth in range(1, len(spec.callers) + 1))
        locks = [self.specs[lock].group for scope in scopes for lock in self._graph.locks.get(scope, ())]
        run_group = None if self.submission is None else self.submission.op.group
        return [group.name for group in (run_group, *locks) if group is not None]

    def get_omissions(self, spec: TaskSpec, authority: Authority) -> Mapping[str, str]:
        """Return the omission of every direct or indirect dependency that has one."""
        results = {job: self._get_job_result(job, authority) for job in self._graph.get_ancestors(spec.id)}
        return {job: result.omission for job, result in results.items() if result.omission}

    def get_called_outcomes(self, spec: TaskSpec, authority: Authority) -> tuple[tuple[str, Status | None, str], ...]:
        """Return the ID, effective status and reason of each job of the workflow that a `close` task calls."""
        if spec.role != "close":
            return ()
        scope = (*spec.callers, spec.id)
        called = (task for task in self.specs.values() if task.callers == scope and task.role not in ("open", "lock"))
        views = (self.get_view(task.id, authority) for task in called)
        return tuple((view.spec.id, get_effective_status(view), view.reason) for view in views)

    def get_consumed(self, spec: TaskSpec, authority: Authority) -> Mapping[str, Cid]:
        """Return the events of the results that a claim made now would consume."""
        dones = {need: self.get_view(need, authority).done for need in self._graph.needs[spec.id]}
        return {need: done.header.cid for need, done in dones.items() if done is not None}

    def get_artifacts(self, authority: Authority) -> tuple[Artifact, ...]:
        """Return the newest artifact of each name from the submission and all accepted results."""
        return tuple(upload.artifact for upload in self._find_accepted_uploads(authority).values())

    def find_uploads(self, authority: Authority, is_lost: Callable[[ClaimRecord], bool]) -> dict[str, Upload]:
        """Return the upload of each name, including those of attempts in progress, unless their claim `is_lost`."""
        latest = self._find_accepted_uploads(authority)
        if self.has_ended(authority):
            return latest
        for task in self.specs:
            task_state = self.get_task_state(task, authority)
            if task_state.phase != "claimed" or task_state.claim is None or is_lost(task_state.claim):
                continue
            for name, upload in self._find_published_uploads(task_state.claim, authority).items():
                if name not in latest or latest[name].order < upload.order:
                    latest[name] = upload
        return latest

    def _find_accepted_uploads(self, authority: Authority) -> dict[str, Upload]:
        task_states = [self.get_task_state(task, authority) for task in self._uploads.tasks if task in self.specs]
        dones = [task_state.done for task_state in task_states if task_state.done is not None]
        latest: dict[str, Upload] = {}
        if self.submission is not None:
            header = self.submission.header
            for artifact in self.submission.op.artifacts:
                latest[artifact.name] = Upload(replace(artifact, created_ms=header.time_ms), header.lamport)
        for done in sorted(dones, key=lambda done: (done.header.lamport, done.header.cid)):
            latest |= self._find_result_uploads(done, authority)
        return latest

    def _find_result_uploads(self, done: DoneRecord, authority: Authority) -> dict[str, Upload]:
        """An artifact dates from its upload, because its job may end long after another has uploaded a newer one."""
        claim = self.get_task_state(done.op.task, authority).claim
        published = self._find_published_uploads(claim, authority) if claim else {}
        is_reused = done.op.reuse is not None and done.op.reuse.state == "reused"  # it has the original's times
        ended_ms = done.header.time_ms if is_reused else done.op.ended_ms
        uploads: dict[str, Upload] = {}
        for artifact in done.op.artifacts:
            upload = published.get(artifact.name)
            if upload is None or upload.artifact != artifact:
                upload = Upload(replace(artifact, created_ms=ended_ms), done.header.lamport)
            uploads[artifact.name] = upload
        return uploads

    def _find_published_uploads(self, claim: ClaimRecord, authority: Authority) -> dict[str, Upload]:
        return {
            artifact.name: Upload(replace(artifact, created_ms=header.time_ms), header.lamport, is_published=True)
            for header, op in list_saves_of_claim(self._records[claim.op.task], claim, authority)
            for artifact in op.artifacts
        }


@lru_cache(maxsize=1024)
def _intern(authors: frozenset[PeerId]) -> frozenset[PeerId]:
    """Return one shared object for equal sets. This saves memory, because a few members write most runs."""
    return authors


def may_cancel(peer: PeerId, task: str, authority: Authority) -> bool:
    """Return whether a member has the role to cancel a run or, if `task` is set, that task.

    The `work` role suffices for a task, because such a member could end the task anyway.
    """
    return authority.has_role(peer, "submit") or (bool(task) and authority.has_role(peer, "work"))
