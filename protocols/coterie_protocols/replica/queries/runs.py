"""Queries about runs and their tasks."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Artifact, Cancel, Done, Release, Rerun, RunId, TaskSpec, TriggerKey
from coterie_protocols.clock.people import Person
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.history.pruning import find_kept_runs
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.results import NeedResult, get_conclusion
from coterie_protocols.scheduling.authority import requesters
from coterie_protocols.scheduling.authority.approval import (
    Gate,
    get_approval,
    get_approver,
    get_gate,
    get_pending_approvals,
)
from coterie_protocols.scheduling.authority.vouching import get_vouched_person
from coterie_protocols.scheduling.claims.task_facts import has_required_privileges
from coterie_protocols.scheduling.claims.workers import is_for_workers
from coterie_protocols.scheduling.finality.proposals import iterate_newer_grants
from coterie_protocols.scheduling.lists.jobs import is_spare
from coterie_protocols.scheduling.named_state.access import Access, derive_access
from coterie_protocols.scheduling.runs import freed, reruns
from coterie_protocols.scheduling.runs.run import Run, RunStatus, Upload
from coterie_protocols.scheduling.runs.run_access import may_read_run
from coterie_protocols.scheduling.runs.run_numbers import compute_next_number, find_runs, list_attempts
from coterie_protocols.scheduling.runs.run_summary import Conclusion
from coterie_protocols.scheduling.runs.undelivered import awaits_delivery
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.tasks.attempts import describe_attempt
from coterie_protocols.scheduling.tasks.task import ClaimRecord, DoneRecord, TaskAttemptState, TaskView
from coterie_protocols.scheduling.triggers.workflow_starter import format_activity_key, parse_activity_key


@dataclass(frozen=True, slots=True)
class RunQueries:
    """Finds runs, and evaluates them against the current roles of the members."""

    _state: State
    _scheduler: Scheduler

    @property
    def all(self) -> tuple[Run, ...]:
        """All valid runs in order of arrival, including tasks for workers."""
        return self._state.runs

    @property
    def workflow_runs(self) -> list[Run]:
        """All valid runs in order of arrival, excluding tasks for workers and runs that are `is_replaced`."""
        return [run for run in self.all if not is_for_workers(run) and not self.is_replaced(run)]

    @property
    def unfinished(self) -> tuple[Run, ...]:
        """The runs that are running or waiting."""
        return self._state.unfinished

    @property
    def epoch(self) -> object:
        """A token that is replaced whenever all runs must be evaluated again. Compare it by identity."""
        return self._state.authority

    def get(self, id: RunId) -> Run | None:
        """Return the run with this ID, if its submitter was allowed to submit it."""
        return self._state.run(id)

    def find(self, name: str) -> list[Run]:
        """Return the runs whose IDs start with `name`, or else those with that numeric ID."""
        return find_runs(name, self.all)

    def find_for_job(self, reader: RunId, name: str, *, crosses_repositories: bool = False) -> Run | None:
        """Return the run with exactly this ID or numeric ID, if the jobs of the run `reader` may read it."""
        own = self.get(reader)
        run = self.get(RunId(name)) or (own and self._select_attempt(own, list_attempts(name, self.all)))
        is_allowed = own and run and may_read_run(own, run, crosses_repositories=crosses_repositories)
        return run if is_allowed else None

    def _select_attempt(self, reader: Run, attempts: list[Run]) -> Run | None:
        """Return the attempt that started `reader`, or else the newest of the most trusted ones.

        Otherwise, any submitter could replace the artifacts that a deployment downloads by writing a rerun.
        """
        origin = self.get_original(reader).origin
        followed = parse_activity_key(origin.trigger_key) if origin and origin.trigger_key else None
        is_fetched = RepositoryQueries(self._state).is_fetched

        def rank(run: Run) -> tuple[bool, ...]:
            is_debug = run.submission is not None and run.submission.op.is_debug
            is_followed = followed is not None and run.id == followed.run
            return is_followed, is_fetched(run), not is_debug, not run.invalidation

        return max(reversed(attempts), key=rank, default=None)

    def find_by_trigger(self, key: TriggerKey) -> Run | None:
        """Return the winning run for a trigger key."""
        return self._state.get_run_for_trigger(key)

    def find_counterpart(self, run: Run) -> Run | None:
        """Return the run that counts for the same event of a repository, if `run` is a duplicate."""
        event = _get_event_key(run) if run.invalidation else None
        if event is None or run.origin is None or run.origin.trigger_key is None:
            return None
        found = self.find_by_trigger(run.origin.trigger_key)
        if found is None and (followed := parse_activity_key(event)):
            upstream = self.get(followed.run)
            rival = upstream and self.find_counterpart(upstream)
            found = rival and self.find_by_trigger(format_activity_key(event.workflow, rival.id, followed.action))
        if found is None and event != run.origin.trigger_key:
            rivals = reversed(self.find_by_workflow(event.workflow))
            found = next((rival for rival in rivals if _get_event_key(rival) == event), None)
        return found if found and (_get_forge_order(found) or _get_forge_order(run)) else None

    def is_replaced(self, run: Run) -> bool:
        """Return whether a run is a duplicate that has ended. Lists show its counterpart instead."""
        return self.find_counterpart(run) is not None and self.has_ended(run)

    def find_by_workflow(self, name: str) -> tuple[Run, ...]:
        """Return the triggered runs of a registered workflow, in order of arrival."""
        return self._state.get_triggered_runs(name)

    def get_next_number(self, repository: str, file: str) -> int:
        """Return the number of a workflow's next run. Pruned runs are included in the count."""
        return compute_next_number(repository, file, self.all, self._state.count_pruned_runs(repository, file))

    def get_owners(self, run: Run) -> tuple[PeerId, ...]:
        """Return the members that may cancel a run without being admins."""
        return self._state.get_owners(run)

    def get_status(self, run: Run) -> RunStatus:
        """Return the status of the run as a whole."""
        return run.get_status(self._state.authority)

    def get_conclusion(self, run: Run) -> Conclusion:
        """Return the status of the run, or `skipped` if it skipped all its jobs. This may load the run's records."""
        return get_conclusion(self.get_status(run), self._iter_job_statuses(run))

    def get_event_conclusion(self, run: Run) -> Conclusion:
        """Return the conclusion for `workflow_run`: a run that was cancelled before its last result is `cancelled`.

        Lamport times give all members the same order, and put a cancel before each result whose author knew of it.
        """
        cancel = self.get_cancellation(run)
        results = self.get_results(run) if cancel and not cancel[1].waiting else ()
        if cancel and any(cancel[0].lamport <= done.header.lamport for done in results):
            return "cancelled"
        return self.get_conclusion(run)

    def _iter_job_statuses(self, run: Run) -> Iterator[str]:
        for view in (self.get_task(run, task) for task, spec in run.specs.items() if spec.role not in ("open", "lock")):
            if view.done is not None and view.done.op.jobs and view.status == "success":  # a whole run
                yield from (report.status for report in view.done.op.jobs)
            else:
                yield view.status or ""

    def has_ended(self, run: Run) -> bool:
        """Return whether the run is neither queued nor running."""
        return run.has_ended(self._state.authority)

    def get_ended_ms(self, run: Run) -> int | None:
        """Return the Unix time at which the run ended, or None if it has not."""
        return run.get_ended_ms(self._state.authority)

    def find_kept(self) -> set[RunId]:
        """Return the runs that never expire, because they are pinned or await their delivery."""
        return find_kept_runs(self._state)

    def find_freed(self) -> set[RunId]:
        """Return the runs whose files are to be deleted now."""
        return freed.find_freed(self._state, self.find_kept)

    def may_free(self, member: PeerId, run: Run) -> bool:
        return freed.may_free(member, run, self._state)

    def awaits_delivery(self, run: Run) -> bool:
        """Return whether a run is kept until somebody has its results, and nobody has yet."""
        return awaits_delivery(run, self._state)

    def get_cancellation(self, run: Run, task: str = "") -> tuple[Header, Cancel] | None:
        """Return the effective cancellation of the run or, if `task` is set, of only that task."""
        return run.get_cancellation(self._state.authority, task)

    def get_cancel_request(self, run: Run) -> tuple[Header, Cancel] | None:
        """Return the cancellation of the run, even if it came too late to have an effect."""
        return run.get_cancel_request(self._state.authority)

    def get_survived_cancel(self, run: Run, task: str) -> Cancel | None:
        """Return the cancellation of a task's workflow, if the task is unfinished and has survived it."""
        view = self.get_task(run, task) if task in run.specs else None
        if view is None or view.status is not None or not view.spec.always:
            return None
        return run.get_workflow_cancel(view.spec, self._state.authority)

    def get_artifacts(self, run: Run) -> tuple[Artifact, ...]:
        """Return the newest artifact of each name."""
        return run.get_artifacts(self._state.authority)

    def get_published_artifacts(self, run: Run) -> tuple[Artifact, ...]:
        """Like `get_artifacts`, with the uploads of running jobs. They are for people and for other runs."""
        return tuple(upload.artifact for upload in self.list_uploads(run))

    def list_uploads(self, run: Run) -> list[Upload]:
        """Return the uploads of `get_published_artifacts`. An artifact that a rerun has kept is not a new upload."""
        uploads = run.find_uploads(self._state.authority, self._is_lost)
        kept = {name for name, upload in uploads.items() if not upload.is_published}
        while kept and run.origin is not None and run.origin.rerun is not None:
            previous = self.get(run.origin.rerun.run)
            if previous is None:
                break
            earlier = previous.find_uploads(self._state.authority, self._is_lost)
            same = {name for name in kept & earlier.keys() if earlier[name].artifact == uploads[name].artifact}
            uploads |= {name: earlier[name] for name in same}
            kept = {name for name in same if not earlier[name].is_published}
            run = previous
        return list(uploads.values())

    def _is_lost(self, claim: ClaimRecord) -> bool:
        """Return whether the holder of a claim is gone. The clock shows that only if another member can take over.

        An expired lease is not enough, because all leases expire while this peer is suspended.
        """
        scheduler = self._scheduler
        if claim.author == scheduler.me or scheduler.leases.has_claim(claim.cid):
            return False
        return not scheduler.presence.is_alive(claim.author)

    def get_task(self, run: Run, task: str) -> TaskView:
        """Return a task, taking its needs and any cancellation into account."""
        return run.get_view(task, self._state.authority)

    def is_spare(self, run: Run, task: str) -> bool:
        """Return whether a task is an open pilot for which nothing waits. It is not a waiting job."""
        return is_spare(run, task, self._state.authority)

    def get_task_state(self, run: Run, task: str) -> TaskAttemptState:
        """Return the phase, claim and result of a task, regardless of other tasks."""
        return run.get_task_state(task, self._state.authority)

    def find_held_claim(self, run: Run, claim: Cid, member: PeerId) -> ClaimRecord | None:
        """Return the claim if `member` holds the current attempt of a task with it, other than a placeholder's."""
        for spec in run.specs.values() if member in self._state.members else ():
            state = self.get_task_state(run, spec.id)
            if state.phase == "claimed" and state.claim and (state.claim.cid, state.claim.author) == (claim, member):
                is_allowed = has_required_privileges(member, run, spec, self._state.authority)
                return state.claim if is_allowed and not spec.deferred else None
        return None

    def list_valid_claims(self, run: Run, task: str) -> list[ClaimRecord]:
        """Return the valid claims of a task. Each supersedes those before it."""
        return run.list_valid_claims(task, self._state.authority)

    def has_saved_state(self, run: Run, task: str) -> bool:
        return run.find_last_saving_attempt(task, self._state.authority) > 0

    def describe_attempt(self, run: Run, claim: ClaimRecord) -> StartTask:
        """Return the inputs with which the author of a claim runs its task."""
        return describe_attempt(self._state, run, claim)

    def is_granted(self, run: Run, claim: ClaimRecord) -> bool:
        """Return whether the voters have granted a protected task to this claim."""
        grant = run.get_grant(claim.op.task, self._state.authority)
        return grant is not None and grant.claim.cid == claim.cid

    def get_grant_position(self, run: Run, task: str) -> int | None:
        """Return the position of a protected task's grant among the voters' decisions."""
        grant = run.get_grant(task, self._state.authority)
        return None if grant is None else grant.position

    def find_overtaking_run(self, run: Run, tasks: Iterable[str]) -> RunId | None:
        """Return a newer run that has started a protected job in the group or environment of one of `tasks`.

        Other attempts of the same run do not count. Once a rerun has ended, it is as old as its original.
        """
        specs = [spec for task in tasks if (spec := run.specs.get(task)) and not spec.omitted]
        if not (specs := [spec for spec in specs if spec.protected or spec.id in run.protected_tasks]):
            return None
        original = self.get_original(run)
        compared = original if self.has_ended(run) and original.submission else run
        for spec in specs:
            # A deployment's `if` usually excludes other refs, such as those of pull requests.
            is_skipped = spec.conditional and self.get_task(run, spec.id).status == "skipped"
            for grant in iterate_newer_grants(self._state, compared, _resolve_environment(spec)):
                other = self.get(grant.run)
                is_same_ref = other and other.origin and run.origin and other.origin.ref == run.origin.ref
                if (is_same_ref or not is_skipped) and (other is None or self.get_original(other).id != original.id):
                    return grant.run
        return None

    def get_result(self, run: Run, task: str) -> DoneRecord | None:
        """Return the accepted result of a task."""
        return self.get_task_state(run, task).done

    def get_results(self, run: Run) -> list[DoneRecord]:
        """Return the accepted results of all tasks of a run."""
        return [done for task in run.specs if (done := self.get_result(run, task)) is not None]

    def is_tainted(self, run: Run) -> bool:
        """Return whether a run has reused artifacts or outputs of another ref, which must not leave the run."""
        return any(done.op.reuse and done.op.reuse.is_tainted for done in self.get_results(run))

    def get_need_results(self, run: Run, spec: TaskSpec) -> Mapping[str, NeedResult]:
        """Return the `needs` context of a task."""
        return run.get_need_results(spec, self._state.authority)

    def get_ancestor_jobs(self, run: Run, task: str) -> Iterable[str]:
        """Return the jobs that a task depends on, directly or indirectly."""
        return run.get_ancestor_results(run.specs[task], self._state.authority).keys()

    def get_claim_outcome(
        self, run: Run, claim: ClaimRecord
    ) -> tuple[DoneRecord | None, tuple[Header, Release] | None]:
        """Return the result and the release that the author of a claim wrote for it, whether or not they count."""
        return run.get_claim_outcome(claim, self._state.authority)

    def get_last_failed_attempt(self, run: Run, task: str) -> tuple[Header, str] | None:
        """Return the latest event by which an attempt was abandoned or failed, and the reason."""
        return run.get_last_failed_attempt(task, self._state.authority)

    def get_ready_since_ms(self, run: Run, task: str) -> int:
        """Return the Unix time at which a task became ready: its submission, or the end of its last need."""
        needed = (self.get_task(run, need).done for need in run.specs[task].needs if need in run.specs)
        submitted = run.submission.header.time_ms if run.submission else 0
        return max([submitted, *(done.op.ended_ms for done in needed if done is not None)])

    def get_state_access(self, run: Run, name: str) -> Access:
        """Return which named state a run's jobs use, and whether they may write it."""
        return derive_access(self._state, run, name)

    def get_concurrency_wait(self, run: Run, spec: TaskSpec) -> str:
        """Return why a concurrency group blocks a ready task, or "" if none does."""
        return self._state.groups.get_wait_reason(run, spec, self._state.authority) if run.groups else ""

    def get_pending_approvals(self, run: Run) -> tuple[tuple[TaskSpec, Gate], ...]:
        """Return the tasks that are waiting only for an approval."""
        gates = get_pending_approvals(run, self._state.authority)
        return tuple((spec, gate) for spec, gate in gates if not self.get_concurrency_wait(run, spec))

    def get_approval(self, run: Run, task: str) -> tuple[Gate, DoneRecord] | None:
        """Return the gate that a task passed, and the approver's result."""
        return get_approval(run, task, self._state.authority)

    def get_approver(self, run: Run, task: str) -> PeerId | Person | None:
        """Return the member or person that approved a task."""
        return get_approver(run, task, self._state.authority)

    def get_person(self, run: Run) -> Person | None:
        """Return the person on whose behalf a run was dispatched or rerun."""
        return requesters.get_person(run, self._state)

    def get_vouched_person(self, header: Header, op: Cancel | Done) -> Person | None:
        """Return the person on whose behalf a run was cancelled, or a gate was decided."""
        return get_vouched_person(header, op, self._state.authority)

    def list_initiators(self, run: Run) -> tuple[PeerId | Person, ...]:
        """Return the people or members that asked for this attempt. There are none for an event."""
        return requesters.list_initiators(run, self._state)

    def list_all_initiators(self, run: Run) -> tuple[PeerId | Person, ...]:
        """Like `list_initiators`, and also those of the first attempt."""
        return requesters.list_all_initiators(run, self._state)

    def get_original(self, run: Run) -> Run:
        """Return the first run in a chain of reruns."""
        return reruns.get_original_run(run, self._state)

    def is_faithful_rerun(self, run: Run) -> bool:
        """Return whether a run's result can stand for that of its original run."""
        return reruns.is_faithful_rerun(run, self._state)

    def find_result_source(self, run: Run, task: str) -> Run | None:
        """Return the earlier run that executed a task whose result this run reuses."""
        return reruns.find_result_source(run, task, self._state)

    def find_reuse_record(self, run: Run, task: str) -> ReuseRecord | None:
        """Return whether and why a task took the result of an identical one, also if a rerun has kept its result."""
        return reruns.find_reuse_record(run, task, self._state)

    def get_next_attempt(self, run: Run) -> int:
        """Return the attempt number of the next rerun."""
        return reruns.get_next_attempt(run, self._state)

    def select_tasks_to_rerun(self, run: Run, rerun: Rerun) -> set[str]:
        """Return the tasks that a rerun would execute again."""
        return reruns.select_tasks_to_rerun(run, rerun, self._state.authority)

    def build_rerun_specs(self, specs: Iterable[TaskSpec], run: Run, rerun: Rerun) -> tuple[TaskSpec, ...]:
        """Return `specs` adjusted for a rerun of `run`."""
        return reruns.build_rerun_specs(specs, run, rerun, self._state.authority)


def _get_forge_order(run: Run) -> ForgeOrder | None:
    return run.submission.op.forge_order if run.submission else None


def _resolve_environment(spec: TaskSpec) -> TaskSpec:
    """Give a gate the environment of its job. It has none of its own if its matrix uses several protected ones."""
    gate = None if spec.environment else get_gate(spec)
    return replace(spec, environment=gate.environments[0]) if gate and len(gate.environments) == 1 else spec


def _get_event_key(run: Run) -> TriggerKey | None:
    """Return a run's trigger key, without the suffix that a recurring event gets."""
    key, order = run.origin.trigger_key if run.origin else None, _get_forge_order(run)
    return TriggerKey(key.workflow, key.key.removesuffix(f"/{order.position}")) if key and order else key
