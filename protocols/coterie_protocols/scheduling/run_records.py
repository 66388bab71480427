"""Collects the ops about one run: its submission, and the claims, results and cancels of its tasks."""

import hashlib
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from coterie_protocols.clock.cut import Cut
from coterie_protocols.clock.event import SEQ_MAX, Event, Header
from coterie_protocols.clock.ops import (
    Cancel,
    Claim,
    Done,
    Expand,
    Op,
    Release,
    RunId,
    Submit,
    TaskSpec,
)
from coterie_protocols.encoding import Cid, Value, base32, encode
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.assignment import combined, head_of, task_hash
from coterie_protocols.scheduling.droppable_records import DroppableRecords
from coterie_protocols.scheduling.run_summary import Origin as Origin
from coterie_protocols.scheduling.run_summary import origin_of
from coterie_protocols.scheduling.task import (
    OPEN,
    ClaimRecord,
    DoneRecord,
    TaskRecord,
    TaskStanding,
    digest_value,
    is_released,
    new_claim,
    resolve,
)
from coterie_protocols.scheduling.task_graph import NO_TASKS, TaskGraph, place_cells

_ID_CHARS: Final = 26


def run_id(submit_event: Cid, index: int) -> RunId:
    """Return the id of the run that op `index` of an event submits: 130 bits of a SHA-256 hash, in base32."""
    digest = hashlib.sha256(f"{submit_event}/{index}".encode()).digest()
    return RunId(base32(digest)[:_ID_CHARS])


def run_of(event: Event, index: int) -> RunId | None:
    """Return the id of the run that op `index` of an event submits or refers to."""
    op = event.ops[index]
    if isinstance(op, Submit):
        return run_id(event.cid, index)
    return op.run if isinstance(op, Claim | Release | Done | Expand | Cancel) else None


@dataclass(frozen=True, slots=True)
class SubmitRecord:
    """The `submit` op of a run, and the header of its event."""

    header: Header
    op: Submit


class Past(Protocol):
    """The ancestry relation between events."""

    def is_ancestor(self, older: Cid, newer: Header) -> bool:
        """Return whether `older` is in the causal past of `newer`."""
        ...


class RunRecords(DroppableRecords):
    """All ops about one run, effective or not. It is created by the first op that refers to the run."""

    def __init__(self, id: RunId, reload: "Callable[[RunRecords], None]") -> None:
        """`reload` must apply all events of the run again. It is called on the first access to an evicted attribute."""
        self.id = id
        self.origin: Origin | None = None
        self.has_cancels = False
        self.has_rivals = False
        """Whether several peers have claimed the same attempt of a task."""
        self.newest: Cid | None = None
        """The most recently received event about the run."""
        self.least_lamport = SEQ_MAX
        """The least Lamport time of an event about the run."""
        self.heard_ms: int | None = None
        """When a member other than the submitter first saw the run (Unix milliseconds, by that member's clock)."""
        super().__init__(reload)

    def _begin(self) -> None:
        self.submission: SubmitRecord | None = None
        self.cancels: dict[tuple[Cid, str], tuple[Header, Cancel]] = {}
        self.groups: frozenset[str] = frozenset()
        """The concurrency groups that the run or its tasks name."""
        self._records: dict[str, TaskRecord] = {}
        self._graph = NO_TASKS
        self.deferred: tuple[str, ...] = ()
        """The submitted tasks that are to be replaced by matrix combinations."""
        self.places: dict[str, TaskSpec] = {}
        """For each matrix combination, the submitted task that it replaces."""
        self._known_cells: dict[str, tuple[TaskSpec, ...]] = {}
        self._refused: dict[str, str] = {}
        self._makers: set[str] = set()  # tasks whose results list artifacts
        self._head = b""
        self._standings: dict[str, TaskStanding] = {}
        self._began: tuple[tuple[int, Cid] | None] | tuple[()] = ()  # empty until computed

    def authors(self) -> frozenset[PeerId]:
        """Return the authors of all events about the run."""
        return frozenset(header.author for header in self._headers())

    def is_below(self, horizon: Cut) -> bool:
        """Return whether the run was submitted below the pruning horizon."""
        return (
            self.origin is not None and self.origin.seq > 1 and horizon.reaches(self.origin.submitter, self.origin.seq)
        )

    def take_again(self, clock: Past, *, but: Callable[[Header], bool] = lambda _: False) -> bool:
        """Rebuild the records from their ops, skipping events that match `exclude`. Return whether any ops remain."""
        ops: list[tuple[Header, Op]] = [(header, op) for header, op in self.cancels.values()]
        for record in self._records.values():
            ops += [(claim.header, claim.op) for claim in record.claims.values()]
            ops += [(done.header, done.op) for done in record.dones.values()]
            ops += [*record.releases.values(), *record.expands.values()]
        submission = self.submission
        self._begin()
        self.has_cancels = self.has_rivals = False
        if submission is not None:
            self.submit(submission)
        for header, op in sorted(ops, key=lambda item: (item[0].lamport, item[0].cid)):
            if not but(header):
                self.take(header, 0, op, clock)
        self.forget_all()
        return submission is not None or bool(self._records or self.cancels)

    def times_ms(self) -> Iterator[int]:
        """Return the time of each event about the run except its submission, by the authors' clocks."""
        submit_cid = None if self.submission is None else self.submission.header.cid
        return (header.time_ms for header in self._headers() if header.cid != submit_cid)

    def events(self) -> list[Cid]:
        """Return the events about the run, parents first."""
        return self._events() if self.is_loaded else self.stored_events()

    def _events(self) -> list[Cid]:
        return [cid for _, cid in sorted({(header.lamport, header.cid) for header in self._headers()})]

    def _headers(self) -> Iterator[Header]:
        """Yield the headers of all events about the run, possibly with duplicates."""
        if self.submission is not None:
            yield self.submission.header
        yield from (header for header, _ in self.cancels.values())
        for record in self._records.values():
            yield from (claim.header for claim in record.claims.values())
            yield from (done.header for done in record.dones.values())
            yield from (header for header, _ in (*record.releases.values(), *record.expands.values()))

    def take(self, header: Header, index: int, op: Op, clock: Past) -> None:
        """Apply op `index` of an event, if it refers to this run."""
        match op:
            case Submit() if run_id(header.cid, index) == self.id:
                self.submit(SubmitRecord(header, op))
            case Claim() if op.run == self.id:
                self.claim(header, op, clock)
            case Release() if op.run == self.id:
                self.release(header, op)
            case Done() if op.run == self.id:
                self.done(header, op)
            case Expand() if op.run == self.id:
                self.expand(header, op)
            case Cancel() if op.run == self.id:
                self.cancel(header, op)
            case _:
                pass

    def submit(self, submission: SubmitRecord) -> None:
        """Record the submission, and rank any claims that preceded it, which a malicious peer can cause."""
        self.submission = submission
        self.origin = self.origin or origin_of(submission.header, submission.op)
        self._head = head_of(submission.header.parents)
        self.deferred = tuple(task.id for task in submission.op.tasks if task.deferred)
        self._place(TaskGraph(submission.op.tasks, {}))
        for task, record in self._records.items():
            for cid, claim in record.claims.items():
                record.claims[cid] = new_claim(claim.header, claim.op, self.combined(task, claim.op.attempt))
        self.forget_all()

    def claim(self, header: Header, op: Claim, clock: Past) -> None:
        """Record a claim, along with the claims for the same attempt that are in its causal past."""
        record = self._record(op.task)
        competitors = [claim for claim in record.claims.values() if claim.op.attempt == op.attempt]
        self.has_rivals |= bool(competitors)
        ancestors = tuple(competitor.cid for competitor in competitors if clock.is_ancestor(competitor.cid, header))
        if ancestors:
            record.rivals[header.cid] = ancestors
        for competitor in competitors:  # after pruning, a claim can arrive before one that is in its causal past
            if header.lamport < competitor.header.lamport and clock.is_ancestor(header.cid, competitor.header):
                record.rivals[competitor.cid] = (*record.rivals.get(competitor.cid, ()), header.cid)
        record.claims[header.cid] = new_claim(header, op, self.combined(op.task, op.attempt))
        self._forget(op.task)

    def release(self, header: Header, op: Release) -> None:
        self._record(op.task).releases[header.cid] = (header, op)
        self._forget(op.task)

    def done(self, header: Header, op: Done) -> None:
        self._record(op.task).dones[header.cid] = DoneRecord(header, op)
        if op.artifacts:
            self._makers.add(op.task)
        self._forget(op.task)

    def expand(self, header: Header, op: Expand) -> None:
        """Record the matrix combinations of a deferred task. `expand_deferred_tasks` adds them to the task graph."""
        self._record(op.task).expands[header.cid] = (header, op)
        self._forget(op.task)

    def place_cells(self, authority: Authority) -> bool:
        """Replace deferred tasks with the combinations of their accepted results. Return whether anything changed."""
        if not self.deferred or self.submission is None:
            return False
        combinations = {task: self.cells(task, authority) for task in self.deferred}
        if combinations == self._known_cells:
            return False
        self._known_cells = combinations
        expanded = place_cells(self.submission.op.tasks, combinations)
        self._refused = expanded.refused
        submitted = {task.id: task for task in self.submission.op.tasks}
        self.places = {
            combination_id: submitted[task]
            for task, combination_ids in expanded.cells.items()
            for combination_id in combination_ids
        }
        self._place(TaskGraph(expanded.tasks, expanded.cells))
        self.forget_all()
        return True

    def _place(self, graph: TaskGraph) -> None:
        run_group = self.submission.op.group if self.submission is not None else None
        groups = (run_group, *(spec.group for spec in graph.specs.values()))
        self._graph, self.groups = graph, frozenset(group.name for group in groups if group is not None)

    def cells(self, task: str, authority: Authority) -> tuple[TaskSpec, ...]:
        """Return the matrix combinations of a deferred task's accepted result. Empty for any other task."""
        done = self.standing(task, authority).done
        if done is None or done.op.status != "success":
            return ()
        expansions = {
            cid: op.tasks
            for cid, (header, op) in self._records[task].expands.items()
            if op.claim == done.op.claim and header.author == done.header.author and authority.allows(header, "work")
        }
        return expansions[min(expansions)] if expansions else ()

    def cancel(self, header: Header, op: Cancel) -> None:
        """Record a cancel, whether or not it is effective."""
        self.has_cancels = True
        self.cancels[header.cid, op.task] = (header, op)
        self.forget_all()

    def _record(self, task: str) -> TaskRecord:
        return self._records.setdefault(task, TaskRecord())

    def _forget(self, task: str) -> None:
        self._digest = self._outcome = None
        self._began = ()
        self._standings.pop(task, None)

    def forget_all(self) -> None:
        """Discard all derived values after the submission, a cancel or the authority has changed."""
        self._digest = self._outcome = None
        if self.is_loaded:
            self._began = ()
            self._standings.clear()

    @property
    def specs(self) -> Mapping[str, TaskSpec]:
        """The tasks by id, in topological order."""
        return self._graph.specs

    def needs(self, task: str) -> tuple[str, ...]:
        """Return the tasks that `task` depends on."""
        return self._graph.needs[task]

    def dependents(self, task: str) -> tuple[str, ...]:
        """Return the tasks that depend on `task`."""
        return self._graph.dependents(task)

    def is_awaited(self, task: str) -> bool:
        """Return whether another task or a concurrency group waits for the task's last claim to be released."""
        return bool(self.groups or self._graph.dependents(task))

    def combined(self, task: str, attempt: int) -> bytes:
        """Return the hash that ranks peers for one attempt (see `assignment.combine_hashes`)."""
        canonical: dict[str, Value] = {"run": self.id, "task": task}
        return combined(self._head, task_hash(canonical), attempt)

    def standing(self, task: str, authority: Authority) -> TaskStanding:
        """Return the state of a task based only on its own records."""
        task_state = self._standings.get(task)
        if task_state is None:
            task_state = self._resolve(task, authority)
            self._standings[task] = task_state
        return task_state

    def _resolve(self, task: str, authority: Authority) -> TaskStanding:
        record = self._records.get(task)
        if record is None:
            return OPEN
        if self.submission is None:
            return resolve(record, 0, authority)
        submit = self.submission.op
        return resolve(record, submit.retries, authority, once=submit.care == "at-most-once")

    def began(self, authority: Authority, task: str = "") -> tuple[int, Cid] | None:
        """Return (Lamport time, event) of the first claim in the run or, if `task` is set, of that task.

        Released claims are ignored.
        """
        if task:
            return self.standing(task, authority).began
        if not self._began:
            task_states = (self.standing(item, authority) for item in self.specs)
            self._began = (min((first_claim for item in task_states if (first_claim := item.began)), default=None),)
        return self._began[0]

    def claims(self, task: str) -> tuple[ClaimRecord, ...]:
        """Return every claim of a task, valid or not."""
        record = self._records.get(task)
        return () if record is None else tuple(record.claims.values())

    def setback(self, task: str, authority: Authority) -> tuple[Header, str] | None:
        """Return the newest event by which an attempt was released or failed, and the reason."""
        record = self._records.get(task)
        if record is None:
            return None
        released = [(header, op.reason) for header, op in record.releases.values()]
        failed = [(done.header, done.op.reason) for done in record.dones.values() if done.op.status == "failure"]
        authorized = [item for item in (*released, *failed) if authority.allows(item[0], "work")]
        return max(authorized, key=lambda item: (item[0].lamport, item[0].cid), default=None)

    def stops(self, task: str, authority: Authority) -> list[Header]:
        """Return the events in which members report that their daemon was killed while running the task, oldest
        first.
        """
        record = self._records.get(task)
        releases = () if record is None else record.releases.values()
        reports = [(header, op.claim) for header, op in releases if op.stopped and authority.allows(header, "work")]
        claims = {claim.cid: claim.author for claim in self.claims(task)} if reports else {}
        headers = [header for header, claim in reports if claims.get(claim) == header.author]
        return sorted(headers, key=lambda header: (header.lamport, header.cid))

    def is_released(self, claim: ClaimRecord, authority: Authority) -> bool:
        """Return whether the author of a claim has released it."""
        return is_released(self._records[claim.op.task], claim, authority)

    @property
    def is_plain(self) -> bool:
        """Whether an event about one task can affect only that task and its dependents."""
        has_trigger_key = self.submission is not None and self.submission.op.occasion is not None
        return not (self.deferred or self.groups or self.cancels or has_trigger_key)

    def is_valid(self, authority: Authority) -> bool:
        """Return whether the run was submitted by a member with the `submit` role."""
        if self._outcome is not None:
            return self._outcome.is_valid
        return self.submission is not None and authority.allows(self.submission.header, "submit")

    def digest(self, authority: Authority) -> bytes:
        """Return the SHA-256 hash of all events about the run and the states of its tasks."""
        if self._digest is None:
            tasks: dict[str, Value] = {}
            for task, record in self._records.items():
                is_in_run = task in self.specs
                tasks[task] = digest_value(record, self.standing(task, authority) if is_in_run else None)
            submitted = self.submission.header.cid if self.submission else None
            value: list[Value] = [self.id, submitted, tasks, sorted({cid for cid, _ in self.cancels})]
            self._digest = hashlib.sha256(encode(value)).digest()
        return self._digest
