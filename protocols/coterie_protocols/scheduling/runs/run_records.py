"""Collects the ops about one run: its submission, and the claims, results and cancels of its tasks."""

import hashlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from coterie_protocols.clock.decisions import Decision, Discard
from coterie_protocols.clock.event import SEQ_MAX, Event, Header
from coterie_protocols.clock.horizon import Horizon
from coterie_protocols.clock.ops import (
    Cancel,
    Claim,
    Done,
    Expand,
    Op,
    Release,
    RunId,
    Saved,
    Submit,
    TaskSpec,
)
from coterie_protocols.clock.submission import RULES_V5
from coterie_protocols.consensus.certificates import DecisionRecord
from coterie_protocols.consensus.sequence import CoterieSequence
from coterie_protocols.encoding import Cid, Value, encode, encode_base32
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.claims.assignment import combine_hashes, compute_head, hash_task
from coterie_protocols.scheduling.finality.run_decisions import (
    NO_DECISIONS,
    GrantRecord,
    RunDecisions,
    RunEvents,
    find_sequence,
    is_returned_unstarted,
    resolve_decisions,
    resolve_granted,
    select_protected_tasks,
)
from coterie_protocols.scheduling.runs.droppable_records import DroppableRecords
from coterie_protocols.scheduling.runs.run_summary import RunOrigin as RunOrigin
from coterie_protocols.scheduling.runs.run_summary import build_origin
from coterie_protocols.scheduling.tasks.artifact_conflicts import ArtifactUploads
from coterie_protocols.scheduling.tasks.task import (
    OPEN,
    ClaimRecord,
    DoneRecord,
    TaskAttemptState,
    TaskRecord,
    build_claim_record,
    build_digest_value,
    find_discarded_claims,
    find_last_saving_attempt,
    is_released,
    list_valid_claims,
    resolve,
)
from coterie_protocols.scheduling.tasks.task_graph import NO_TASKS, TaskGraph, expand_tasks

_ID_CHARS: Final = 26


def compute_run_id(submit_event: Cid, index: int) -> RunId:
    """Return the id of the run that op `index` of an event submits: 130 bits of a SHA-256 hash, in base32."""
    digest = hashlib.sha256(f"{submit_event}/{index}".encode()).digest()
    return RunId(encode_base32(digest)[:_ID_CHARS])


def get_run_id(event: Event, index: int) -> RunId | None:
    """Return the id of the run that op `index` of an event submits or refers to."""
    op = event.ops[index]
    if isinstance(op, Submit):
        return compute_run_id(event.cid, index)
    if isinstance(op, Saved) and op.changes_run:
        return op.run
    return op.run if isinstance(op, Claim | Release | Done | Expand | Cancel | Decision | Discard) else None


@dataclass(frozen=True, slots=True)
class SubmitRecord:
    """The `submit` op of a run, and the header of its event."""

    header: Header
    op: Submit


class CausalOrder(Protocol):
    """The ancestry relation between events."""

    def is_ancestor(self, older: Cid, newer: Header) -> bool:
        """Return whether `older` is in the causal past of `newer`."""
        ...


class RunRecords(DroppableRecords):
    """All ops about one run, effective or not. It is created by the first op that refers to the run."""

    def __init__(self, id: RunId, shared: CoterieSequence, reload: "Callable[[RunRecords], None]") -> None:
        """`reload` must apply all events of the run again. It is called on the first access to an evicted attribute."""
        self.id = id
        self.origin: RunOrigin | None = None
        self.sequence: str | None = None
        """The sequence in which the run is decided. None if the run follows the older rules."""
        self.epoch = 0
        """The epoch in which the run was submitted."""
        self._shared = shared
        self.has_cancels = False
        self.has_competing_claims = False
        """Whether several peers have claimed the same attempt of a task."""
        self.newest_event: Cid | None = None
        """The most recently received event about the run."""
        self.least_lamport = SEQ_MAX
        """The least Lamport time of an event about the run."""
        self.first_seen_ms: int | None = None
        """When a member other than the submitter first saw the run (Unix milliseconds, by that member's clock)."""
        super().__init__(reload)

    def _init_records(self) -> None:
        self.submission: SubmitRecord | None = None
        self.cancels: dict[tuple[Cid, str], tuple[Header, Cancel]] = {}
        self.groups: frozenset[str] = frozenset()
        """The concurrency groups that the run or its tasks name."""
        self._records: dict[str, TaskRecord] = {}
        self._decision_records: list[DecisionRecord] = []
        self._decisions: RunDecisions | None = None
        self.protected_tasks: Mapping[str, TaskSpec] = {}
        """The tasks that start only with a grant."""
        self._graph = NO_TASKS
        self.deferred: Mapping[str, TaskSpec] = {}
        """The tasks that other tasks replace or are to replace, including those that an expansion created."""
        self.replaced_tasks: dict[str, TaskSpec] = {}
        """For each task of an expansion, the deferred task that it replaces."""
        self._combinations: dict[str, tuple[TaskSpec, ...]] = {}
        self._expansion_errors: dict[str, str] = {}
        self._uploads = ArtifactUploads()
        self._head = b""
        self._task_states: dict[str, TaskAttemptState] = {}
        self._first_claim: tuple[tuple[int, Cid] | None] | tuple[()] = ()  # empty until computed

    def get_authors(self) -> frozenset[PeerId]:
        """Return the authors of all events about the run."""
        return frozenset(header.author for header in self._iterate_headers())

    def is_below(self, horizon: Horizon) -> bool:
        """Return whether the run was submitted below the pruning horizon."""
        return (
            self.origin is not None
            and self.origin.seq > 1
            and horizon.covers_seq(self.origin.submitter, self.origin.seq)
        )

    def reapply(self, clock: CausalOrder, *, exclude: Callable[[Header], bool] = lambda _: False) -> bool:
        """Rebuild the records from their ops, skipping events that match `exclude`. Return whether any ops remain."""
        ops: list[tuple[Header, Op]] = [(header, op) for header, op in self.cancels.values()]
        for record in self._records.values():
            ops += [(claim.header, claim.op) for claim in record.claims.values()]
            ops += [(done.header, done.op) for done in record.dones.values()]
            ops += [*record.releases.values(), *record.expands.values(), *record.discards.values()]
            ops += record.saves.values()
        ops += [(decision.header, decision.op) for decision in self._decision_records]
        submission = self.submission
        self._init_records()
        self.has_cancels = self.has_competing_claims = False
        if submission is not None:
            self.add_submission(submission)
        for header, op in sorted(ops, key=lambda item: (item[0].lamport, item[0].cid)):
            if not exclude(header):
                self.apply(header, 0, op, clock)
        self.clear_derived()
        return submission is not None or bool(self._records or self.cancels or self._decision_records)

    def get_event_times_ms(self) -> Iterator[int]:
        """Return the time of each event about the run except its submission, by the authors' clocks."""
        submit_cid = None if self.submission is None else self.submission.header.cid
        return (header.time_ms for header in self._iterate_headers() if header.cid != submit_cid)

    def get_events(self) -> list[Cid]:
        """Return the events about the run, parents first."""
        return self._list_events() if self.is_loaded else self.get_stored_events()

    def _list_events(self) -> list[Cid]:
        return [cid for _, cid in sorted({(header.lamport, header.cid) for header in self._iterate_headers()})]

    def _iterate_headers(self) -> Iterator[Header]:
        """Yield the headers of all events about the run, possibly with duplicates."""
        if self.submission is not None:
            yield self.submission.header
        yield from (header for header, _ in self.cancels.values())
        for record in self._records.values():
            yield from (claim.header for claim in record.claims.values())
            yield from (done.header for done in record.dones.values())
            yield from (header for header, _ in (*record.releases.values(), *record.expands.values()))
            yield from (header for header, _ in (*record.discards.values(), *record.saves.values()))
        yield from (decision.header for decision in self._decision_records)

    def apply(self, header: Header, index: int, op: Op, clock: CausalOrder) -> None:
        """Apply op `index` of an event, if it refers to this run."""
        match op:
            case Submit() if compute_run_id(header.cid, index) == self.id:
                self.add_submission(SubmitRecord(header, op))
            case Claim() if op.run == self.id:
                self.add_claim(header, op, clock)
            case Release() if op.run == self.id:
                self.add_release(header, op)
            case Done() if op.run == self.id:
                self.add_result(header, op)
            case Expand() if op.run == self.id:
                self.add_expansion(header, op)
            case Cancel() if op.run == self.id:
                self.add_cancel(header, op)
            case Discard() if op.run == self.id:
                self._get_record(op.task).discards[header.cid] = (header, op)
                self._invalidate_task(op.task)
            case Saved(changes_run=True) if op.run == self.id:
                self._get_record(op.task).saves[header.cid] = (header, op)
                self._invalidate_task(op.task)
            case Decision() if op.run == self.id:
                self._decision_records.append(DecisionRecord(header, op))
                self.clear_derived()
            case _:
                pass

    def add_submission(self, submission: SubmitRecord) -> None:
        """Record the submission, and rank any claims that arrived before it.

        A malicious peer can write a claim that precedes the submission.
        """
        self.submission = submission
        self.origin = self.origin or build_origin(submission.header, submission.op)
        self.sequence, self.epoch = find_sequence(self.id, submission.op), submission.op.epoch
        self._head = compute_head(submission.header.parents)
        self.deferred = {task.id: task for task in submission.op.tasks if task.is_expandable}
        self._set_graph(TaskGraph(submission.op.tasks, {}))
        for task, record in self._records.items():
            for cid, claim in record.claims.items():
                record.claims[cid] = build_claim_record(
                    claim.header, claim.op, self.compute_ranking_hash(task, claim.op.attempt)
                )
        self.clear_derived()

    def add_claim(self, header: Header, op: Claim, clock: CausalOrder) -> None:
        """Record a claim, along with the claims for the same attempt that are in its causal past."""
        record = self._get_record(op.task)
        competitors = [claim for claim in record.claims.values() if claim.op.attempt == op.attempt]
        self.has_competing_claims |= bool(competitors)
        ancestors = tuple(competitor.cid for competitor in competitors if clock.is_ancestor(competitor.cid, header))
        if ancestors:
            record.prior_claims[header.cid] = ancestors
        for competitor in competitors:  # after pruning, a claim can arrive before one that is in its causal past
            if header.lamport < competitor.header.lamport and clock.is_ancestor(header.cid, competitor.header):
                record.prior_claims[competitor.cid] = (*record.prior_claims.get(competitor.cid, ()), header.cid)
        record.claims[header.cid] = build_claim_record(header, op, self.compute_ranking_hash(op.task, op.attempt))
        self._invalidate_task(op.task)

    def add_release(self, header: Header, op: Release) -> None:
        self._get_record(op.task).releases[header.cid] = (header, op)
        self._invalidate_task(op.task)

    def add_result(self, header: Header, op: Done) -> None:
        self._get_record(op.task).dones[header.cid] = DoneRecord(header, op)
        self._uploads.add(op)
        self._invalidate_task(op.task)

    def add_expansion(self, header: Header, op: Expand) -> None:
        """Record the matrix combinations of a deferred task. `expand_deferred_tasks` adds them to the task graph."""
        self._get_record(op.task).expands[header.cid] = (header, op)
        self._invalidate_task(op.task)

    def expand_deferred_tasks(self, authority: Authority) -> bool:
        """Replace deferred tasks with the combinations of their accepted results. Return whether anything changed."""
        if not self.deferred or self.submission is None:
            return False
        combinations = {task: self.get_combinations(task, authority) for task in self.deferred}
        if combinations == self._combinations:
            return False
        expanded = expand_tasks(self.submission.op.tasks, lambda task: self.get_combinations(task, authority))
        self.deferred, self.replaced_tasks = expanded.placeholders, expanded.replaced
        self._combinations = {task: self.get_combinations(task, authority) for task in self.deferred}
        self._expansion_errors = expanded.errors
        self._set_graph(TaskGraph(expanded.tasks, expanded.combinations))
        self.clear_derived()
        return True

    def _set_graph(self, graph: TaskGraph) -> None:
        run_group = self.submission.op.group if self.submission is not None else None
        groups = (run_group, *(spec.group for spec in graph.specs.values()))
        self._graph, self.groups = graph, frozenset(group.name for group in groups if group is not None)
        if self.submission is not None and self.sequence is not None:
            self.protected_tasks = select_protected_tasks(self.submission.op, graph.specs.values())

    def get_combinations(self, task: str, authority: Authority) -> tuple[TaskSpec, ...]:
        """Return the matrix combinations of a deferred task's accepted result. Empty for any other task."""
        done = self.get_task_state(task, authority).done
        if done is None or done.op.status != "success":
            return ()
        is_decided, linked = self.is_decided(task, authority), (done.header.cid, done.header.prev)
        # A decision names only the result, so the events that the result's hash covers take precedence.
        expansions = {
            (is_decided and cid not in linked, cid): op.tasks
            for cid, (header, op) in self._records[task].expands.items()
            if op.claim == done.op.claim
            and header.author == done.header.author
            and (cid in linked or header.seq < done.header.seq if is_decided else authority.had_role(header, "work"))
        }
        return expansions[min(expansions)] if expansions else ()

    def add_cancel(self, header: Header, op: Cancel) -> None:
        """Record a cancel, whether or not it is effective."""
        self.has_cancels = True
        self.cancels[header.cid, op.task] = (header, op)
        self.clear_derived()

    def _get_record(self, task: str) -> TaskRecord:
        return self._records.setdefault(task, TaskRecord())

    def _invalidate_task(self, task: str) -> None:
        self._digest = self._outcome = None
        self._first_claim = ()
        self._task_states.pop(task, None)
        if self._decisions is not None and self._decisions.is_incomplete:
            self.clear_derived()

    def clear_derived(self) -> None:
        """Discard all derived values after the submission, a cancel or the authority has changed."""
        self._digest = self._outcome = None
        if self.is_loaded:
            self._first_claim = ()
            self._task_states.clear()
            self._decisions = None

    @property
    def specs(self) -> Mapping[str, TaskSpec]:
        """The tasks by id, in topological order."""
        return self._graph.specs

    def get_needs(self, task: str) -> tuple[str, ...]:
        """Return the tasks that `task` depends on."""
        return self._graph.needs[task]

    def get_replacements(self, task: str) -> tuple[str, ...]:
        """Return the tasks that have finally replaced a deferred task."""
        return self._graph.combinations.get(task, ())

    def get_callers(self, spec: TaskSpec) -> tuple[TaskSpec, ...]:
        """Return the calling jobs that a task belongs to, outermost first. An `open` task belongs to its own call."""
        own_call = self._graph.opened_calls.get(spec.id)
        return tuple(self.specs[call] for call in (*spec.callers, own_call) if call is not None)

    def get_dependents(self, task: str) -> tuple[str, ...]:
        """Return the tasks that depend on `task`."""
        return self._graph.get_dependents(task)

    def is_awaited(self, task: str) -> bool:
        """Return whether a task, a concurrency group or the seal waits for the task's last claim to be released."""
        return self.sequence is not None or bool(self.groups or self._graph.get_dependents(task))

    def compute_ranking_hash(self, task: str, attempt: int) -> bytes:
        """Return the hash that ranks peers for one attempt (see `assignment.combine_hashes`)."""
        canonical: dict[str, Value] = {"run": self.id, "task": task}
        return combine_hashes(self._head, hash_task(canonical), attempt)

    def get_task_state(self, task: str, authority: Authority) -> TaskAttemptState:
        """Return the state of a task, ignoring its needs and any cancellation."""
        task_state = self._task_states.get(task)
        if task_state is None:
            task_state = self._resolve(task, authority)
            self._task_states[task] = task_state
        return task_state

    def _resolve(self, task: str, authority: Authority) -> TaskAttemptState:
        if (fixed := self.get_decisions(authority).get_fixed_state(task)) is not None:
            return fixed
        record = self._records.get(task)
        if record is None:
            return OPEN
        if (grant := self.get_grant(task, authority)) is not None:
            return resolve_granted(record, grant.claim, authority)
        if self.submission is None:
            return resolve(record, 0, authority)
        submit = self.submission.op
        once = submit.guarantee == "at-most-once" and self.sequence is None
        return resolve(record, submit.retries, authority, once=once, excuses=submit.rules >= RULES_V5)

    def get_decisions(self, authority: Authority) -> RunDecisions:
        """Return the combined effect of the quorum decisions about the run."""
        if not self._decision_records or self.submission is None:
            return NO_DECISIONS
        if self._decisions is None:
            valid = (
                record
                for record in self._decision_records
                if record.op.slot.sequence == self.sequence
                and record.op.epoch >= self.epoch
                and self._shared.is_valid(record, authority)
            )
            self._decisions = resolve_decisions(valid, self.get_named_events(), authority)
        return self._decisions

    def get_named_events(self) -> RunEvents:
        assert self.submission is not None, "only submitted runs are decided"
        return RunEvents(self.submission.header, self._records, [cid for cid, _ in self.cancels])

    def get_grant(self, task: str, authority: Authority) -> GrantRecord | None:
        """Return the grant of a protected task, unless its holder has returned it without starting the task."""
        grants = self.get_decisions(authority).grants.get(task, ())
        return next((item for item in grants if not is_returned_unstarted(self._records[task], item.claim)), None)

    def is_decided(self, task: str, authority: Authority) -> bool:
        """Return whether a quorum has fixed the outcome of a task or granted one of its claims."""
        is_fixed = self.get_decisions(authority).get_fixed_state(task) is not None
        return is_fixed or self.get_grant(task, authority) is not None

    def is_discarded(self, claim: ClaimRecord, authority: Authority) -> bool:
        """Return whether the result of a claim was withdrawn because the task's inputs had changed."""
        return claim.cid in find_discarded_claims(self._records[claim.op.task], authority)

    def awaits_seal(self, authority: Authority) -> bool:
        """Return whether the run follows the rules under which it becomes final, and is not final yet."""
        if self._outcome is not None:
            return self._outcome.awaits_seal
        return self.sequence is not None and self.get_decisions(authority).seal is None

    def is_sealed_duplicate(self, authority: Authority) -> bool:
        seal = self.get_decisions(authority).seal
        return seal is not None and bool(seal.invalidation)

    def get_first_claim(self, authority: Authority, task: str = "") -> tuple[int, Cid] | None:
        """Return (Lamport time, event) of the first claim in the run or, if `task` is set, of that task.

        Released claims are ignored.
        """
        if task:
            return self.get_task_state(task, authority).first_claim
        if not self._first_claim:
            task_states = (self.get_task_state(item, authority) for item in self.specs)
            self._first_claim = (
                min((first_claim for item in task_states if (first_claim := item.first_claim)), default=None),
            )
        return self._first_claim[0]

    def get_claims(self, task: str) -> tuple[ClaimRecord, ...]:
        """Return every claim of a task, valid or not."""
        record = self._records.get(task)
        return () if record is None else tuple(record.claims.values())

    def list_valid_claims(self, task: str, authority: Authority) -> list[ClaimRecord]:
        """Return the valid claims of a task. Each supersedes those before it."""
        return list_valid_claims(self._records.get(task, TaskRecord()), authority)

    def find_last_saving_attempt(self, task: str, authority: Authority) -> int:
        """Return the last attempt of a task that has saved new state, or 0."""
        return find_last_saving_attempt(self._records.get(task, TaskRecord()), authority)

    def get_claim_outcome(
        self, claim: ClaimRecord, authority: Authority
    ) -> tuple[DoneRecord | None, tuple[Header, Release] | None]:
        """Return the result and the release that the author of a claim wrote for it, whether or not they count."""
        record = self._records[claim.op.task]

        def is_own(header: Header, op: Done | Release) -> bool:
            return op.claim == claim.cid and header.author == claim.author and not authority.is_retracted(header)

        dones = (done for _, done in sorted(record.dones.items()) if is_own(done.header, done.op))
        releases = (release for _, release in sorted(record.releases.items()) if is_own(*release))
        return next(dones, None), next(releases, None)

    def get_last_failed_attempt(self, task: str, authority: Authority) -> tuple[Header, str] | None:
        """Return the newest event by which an attempt was released or failed, and the reason."""
        record = self._records.get(task)
        if record is None:
            return None
        released = [(header, op.reason) for header, op in record.releases.values()]
        failed = [(done.header, done.op.reason) for done in record.dones.values() if done.op.status == "failure"]
        authorized = [item for item in (*released, *failed) if authority.had_role(item[0], "work")]
        return max(authorized, key=lambda item: (item[0].lamport, item[0].cid), default=None)

    def get_kill_reports(self, task: str, authority: Authority) -> list[Header]:
        """Return the events in which members report that their daemon was killed while running the task.

        The oldest event comes first. An attempt that saved new state clears its own report and all earlier ones.
        """
        record = self._records.get(task)
        releases = () if record is None else record.releases.values()
        reports = [(header, op.claim) for header, op in releases if op.stopped and authority.had_role(header, "work")]
        if not reports:
            return []
        cleared = self.find_last_saving_attempt(task, authority)
        claims = {claim.cid: claim.author for claim in self.get_claims(task) if claim.op.attempt > cleared}
        headers = [header for header, claim in reports if claims.get(claim) == header.author]
        return sorted(headers, key=lambda header: (header.lamport, header.cid))

    def is_released(self, claim: ClaimRecord, authority: Authority) -> bool:
        """Return whether the author of a claim has released it."""
        return is_released(self._records[claim.op.task], claim, authority)

    @property
    def is_simple(self) -> bool:
        """Whether an event about one task can affect only that task and its dependents."""
        has_trigger_key = self.submission is not None and self.submission.op.trigger_key is not None
        return not (self.deferred or self.groups or self.cancels or has_trigger_key)

    def is_valid(self, authority: Authority) -> bool:
        """Return whether the run was submitted by a member with the `submit` role, or a quorum has acted on it."""
        if self._outcome is not None:
            return self._outcome.is_valid
        if self.submission is None:
            return False
        header = self.submission.header
        return authority.had_role(header, "submit") or (
            self.get_decisions(authority).last is not None and not authority.is_retracted(header)
        )

    def digest(self, authority: Authority) -> bytes:
        """Return the SHA-256 hash of all events about the run and the states of its tasks."""
        if self._digest is None:
            tasks: dict[str, Value] = {}
            for task, record in self._records.items():
                is_in_run = task in self.specs
                tasks[task] = build_digest_value(record, self.get_task_state(task, authority) if is_in_run else None)
            submitted = self.submission.header.cid if self.submission else None
            value: list[Value] = [self.id, submitted, tasks, sorted({cid for cid, _ in self.cancels})]
            self._digest = hashlib.sha256(encode(value)).digest()
        return self._digest
