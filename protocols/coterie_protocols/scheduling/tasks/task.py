"""Derives the state of a task from its claims, releases and results.

The records are grow-only sets and `resolve` is a pure function of them, so the order of arrival does not matter.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Literal

from coterie_protocols.clock.decisions import Discard, Ending
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import ATTEMPT_MAX, Claim, Done, Expand, Release, Saved, Status, TaskSpec
from coterie_protocols.encoding import Cid, Value
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.claims.assignment import compute_claim_order

if TYPE_CHECKING:  # standalone runs have no members
    from coterie_protocols.membership.authority import Authority

Order = tuple[int, bytes]
ATTEMPTS_LOST_MAX: Final = 20
"""A task fails after this many attempts without a result, because it presumably crashes every machine that runs it."""
ATTEMPTS_EXCUSED_MAX: Final = 200
"""Further releases of unfit members count as lost attempts, because the task may be what fills their disks."""


@dataclass(frozen=True, slots=True)
class ClaimRecord:
    """A claim and the header of its event. Among concurrent claims for one attempt, the least `order` wins."""

    header: Header
    op: Claim
    order: Order

    @property
    def cid(self) -> Cid:
        """The CID of the claim's event. Together with the attempt, it forms the fencing token."""
        return self.header.cid

    @property
    def author(self) -> PeerId:
        return self.header.author


@dataclass(frozen=True, slots=True)
class DoneRecord:
    """A result and the header of its event."""

    header: Header
    op: Done


@dataclass(slots=True)
class TaskRecord:
    """All ops about one task, effective or not, by event CID.

    `prior_claims` maps a claim to the other claims for the same attempt that are in its causal past.
    """

    claims: dict[Cid, ClaimRecord] = field(default_factory=dict[Cid, ClaimRecord])
    prior_claims: dict[Cid, tuple[Cid, ...]] = field(default_factory=dict[Cid, tuple[Cid, ...]])
    releases: dict[Cid, tuple[Header, Release]] = field(default_factory=dict[Cid, tuple[Header, Release]])
    dones: dict[Cid, DoneRecord] = field(default_factory=dict[Cid, DoneRecord])
    expands: dict[Cid, tuple[Header, Expand]] = field(default_factory=dict[Cid, tuple[Header, Expand]])
    discards: dict[Cid, tuple[Header, Discard]] = field(default_factory=dict[Cid, tuple[Header, Discard]])
    saves: dict[Cid, tuple[Header, Saved]] = field(default_factory=dict[Cid, tuple[Header, Saved]])


Phase = Literal["open", "claimed", "ended"]


@dataclass(frozen=True, slots=True)
class TaskAttemptState:
    """The state of a task based only on its own records, ignoring its needs and any cancellation.

    - open: `attempt` may be claimed, superseding `claim` (None for the first attempt).
    - claimed: `claim` holds `attempt`.
    - ended: `done` is the accepted result.

    `failures` is the number of attempts that failed and were retried. `ending` is set if the task has ended permanently
    without a result. `lost_to` has the tasks that own artifact names which this task has uploaded too.
    """

    phase: Phase
    attempt: int
    claim: ClaimRecord | None = None
    done: DoneRecord | None = None
    failures: int = 0
    lost: bool = False
    ending: Ending | None = None
    lost_to: tuple[str, ...] = ()

    @property
    def first_claim(self) -> tuple[int, Cid] | None:
        """(Lamport time, event) of the claim that started the task. None if there is none or it was released."""
        if self.claim is None or (self.phase == "open" and not self.failures):
            return None
        return self.claim.header.lamport, self.claim.cid


OPEN: Final = TaskAttemptState("open", 1)


def resolve(
    record: TaskRecord, retries: int, authority: "Authority", *, once: bool = False, excuses: bool = False
) -> TaskAttemptState:
    """Derive the state of a task: its accepted result, otherwise its holding claim, otherwise its open attempt.

    Attempts are processed in order. The valid claim with the lowest `order` holds an attempt, and the result whose
    claim has the lowest `order` wins. A failure is final only after `retries` are used up.

    If the holder loses the `work` role, the next attempt opens. If `once` is set, the task is marked as lost instead.
    A claim of ATTEMPT_MAX counts as released, because no claim could supersede it. With `excuses`, the releases
    of unfit members do not count toward ATTEMPTS_LOST_MAX, and an attempt that saved new state resets the count.
    """
    attempts = _find_valid_claims(record, authority)
    discarded = find_discarded_claims(record, authority)
    best_done = _find_winning_results(record, attempts, discarded, authority)
    task_state, failures, previous = OPEN, 0, None
    saving_attempts = _find_saving_attempts(record, authority) if excuses else set[int]()
    excused = 0
    forgiven = 0
    releases = _index_releases(record, authority)
    for attempt in sorted(attempts):
        winner = min(attempts[attempt].values(), key=lambda claim: claim.order)
        done, is_final = best_done.get(attempt), attempt == ATTEMPT_MAX
        own_releases = releases.get((winner.cid, winner.author), ())
        released = done is None and (is_final or winner.cid in discarded or bool(own_releases))
        if released and excuses and any(release.unfit for release in own_releases):
            excused = min(excused + 1, ATTEMPTS_EXCUSED_MAX)
        if done is not None:
            if done.op.status != "failure" or failures >= retries or is_final:
                return TaskAttemptState("ended", attempt, record.claims[done.op.claim], done, failures)
            failures += 1
            task_state = TaskAttemptState("open", attempt + 1, winner, None, failures)
        elif released or not authority.has_role(winner.author, "work"):
            lost_attempts = attempt - failures - excused - forgiven
            is_exhausted = lost_attempts >= ATTEMPTS_LOST_MAX and attempt not in saving_attempts
            is_last = is_final or is_exhausted or (once and not released and attempt == max(attempts))
            task_state = TaskAttemptState("open", attempt + 1, winner, None, failures, lost=is_last)
            if task_state.lost:
                return task_state  # the loss is permanent: later claims must not revive the task
        else:
            task_state = TaskAttemptState("claimed", attempt, winner, None, failures)
        if attempt in saving_attempts:
            forgiven = attempt - failures - excused
        previous = winner
    return task_state if previous is not None else OPEN


def _find_valid_claims(record: TaskRecord, authority: "Authority") -> dict[int, dict[Cid, ClaimRecord]]:
    attempts: dict[int, dict[Cid, ClaimRecord]] = {}
    in_causal_order = sorted(record.claims.values(), key=lambda item: (item.op.attempt, item.header.lamport, item.cid))
    for claim in in_causal_order:
        attempt = claim.op.attempt
        has_predecessor = attempt == 1 or claim.op.supersedes in attempts.get(attempt - 1, {})
        valid = attempts.setdefault(attempt, {})
        is_duplicate = any(rival in valid for rival in record.prior_claims.get(claim.cid, ()))
        if has_predecessor and not is_duplicate and authority.had_role(claim.header, "work"):
            valid[claim.cid] = claim
    return {attempt: claims for attempt, claims in attempts.items() if claims}


def list_valid_claims(record: TaskRecord, authority: "Authority") -> list[ClaimRecord]:
    """Return the valid claims by attempt. The holding claim of an attempt follows its rivals."""
    return [
        claim
        for rivals in _find_valid_claims(record, authority).values()
        for claim in sorted(rivals.values(), key=lambda claim: (claim.order, claim.cid), reverse=True)
    ]


def list_saves_of_claim(record: TaskRecord, claim: ClaimRecord, authority: "Authority") -> list[tuple[Header, Saved]]:
    """Return what the holder of a claim has saved under it, oldest first."""
    saves = [
        (header, op)
        for header, op in record.saves.values()
        if op.claim == claim.cid and header.author == claim.author and authority.had_role(header, "work")
    ]
    return sorted(saves, key=lambda save: (save[0].lamport, save[0].cid))


def _find_saving_attempts(record: TaskRecord, authority: "Authority") -> set[int]:
    savers = {
        (op.claim, header.author)
        for header, op in record.saves.values()
        if op.has_state and authority.had_role(header, "work")
    }
    if not savers:
        return set()
    return {claim.op.attempt for claim in list_valid_claims(record, authority) if (claim.cid, claim.author) in savers}


def find_last_saving_attempt(record: TaskRecord, authority: "Authority") -> int:
    return max(_find_saving_attempts(record, authority), default=0)


def _find_winning_results(
    record: TaskRecord, attempts: dict[int, dict[Cid, ClaimRecord]], discarded: set[Cid], authority: "Authority"
) -> dict[int, DoneRecord]:
    best: dict[int, tuple[tuple[Order, Cid], DoneRecord]] = {}
    for done in record.dones.values():
        claim = attempts.get(done.op.attempt, {}).get(done.op.claim)
        if claim is None or claim.author != done.header.author or not authority.had_role(done.header, "work"):
            continue
        if claim.cid in discarded:
            continue
        key = (claim.order, done.header.cid)
        if done.op.attempt not in best or key < best[done.op.attempt][0]:
            best[done.op.attempt] = (key, done)
    return {attempt: done for attempt, (_, done) in best.items()}


def find_discarded_claims(record: TaskRecord, authority: "Authority") -> set[Cid]:
    """Return the claims whose results were withdrawn because the task's inputs had changed."""
    return {op.claim for header, op in record.discards.values() if authority.had_role(header, "work")}


def is_released(record: TaskRecord, claim: ClaimRecord, authority: "Authority") -> bool:
    """Return whether the author of a claim has released it."""
    return any(
        release.claim == claim.cid and header.author == claim.author and authority.had_role(header, "work")
        for header, release in record.releases.values()
    )


def _index_releases(record: TaskRecord, authority: "Authority") -> dict[tuple[Cid, PeerId], list[Release]]:
    """Group the releases by claim and author, because a search for each of 1,000 attempts would stall the daemon."""
    releases: dict[tuple[Cid, PeerId], list[Release]] = {}
    for header, release in record.releases.values():
        if authority.had_role(header, "work"):
            releases.setdefault((release.claim, header.author), []).append(release)
    return releases


def build_digest_value(record: TaskRecord, task_state: TaskAttemptState | None) -> Value:
    """Return a task's input to the state digest: the events about it, and its state."""
    cids: list[Value] = [sorted(ops) for ops in (record.claims, record.releases, record.dones, record.expands)]
    if task_state is None:
        return cids
    claim = task_state.claim.cid if task_state.claim else None
    done = task_state.done.header.cid if task_state.done else None
    return [*cids, task_state.phase, task_state.attempt, claim, done]


def build_claim_record(header: Header, op: Claim, combined: bytes) -> ClaimRecord:
    """Build a claim record, ranked by the attempt's combined hash (see `assignment.combine_hashes`)."""
    return ClaimRecord(header, op, compute_claim_order(combined, header.author))


@dataclass(frozen=True, slots=True)
class TaskView:
    """A task in the context of its run. All peers that have the same events derive the same view.

    `ready` means that an attempt is open and the task's needs are met. `status` is set once the task has ended. If it
    ended because of its run or its needs rather than with its own result, `done` is None. `after_cancel` means that
    the task was still unfinished when its workflow was cancelled.
    """

    spec: TaskSpec
    state: TaskAttemptState
    ready: bool
    status: Status | None
    done: DoneRecord | None
    reason: str = ""
    after_cancel: bool = False


@dataclass(frozen=True, slots=True)
class MatrixState:
    """The state that the tasks of one job share.

    `failed` is the first task whose failure triggers fail-fast. `runnable` contains the tasks that `max_parallel`
    allows to run.
    """

    failed: str | None
    runnable: frozenset[str]


def compute_matrix_state(tasks: Iterable[tuple[TaskSpec, TaskAttemptState, bool]]) -> MatrixState:
    """Compute the shared state from a job's tasks, given in order as (spec, state, whether it will never run)."""
    failed: str | None = None
    runnable: set[str] = set()
    outstanding = 0  # earlier tasks that still have to run
    for spec, task_state, is_dropped in tasks:
        if failed is None and has_failed(spec, task_state):
            failed = spec.id
        if not is_dropped and not is_finished(task_state):
            if outstanding < spec.max_parallel:
                runnable.add(spec.id)
            outstanding += 1
    return MatrixState(failed, frozenset(runnable))


def has_failed(spec: TaskSpec, task_state: TaskAttemptState) -> bool:
    """Return whether the task failed in a way that triggers fail-fast."""
    failed = task_state.lost or (task_state.done is not None and task_state.done.op.status == "failure")
    return failed and not spec.continue_on_error


def is_finished(task_state: TaskAttemptState) -> bool:
    """Return whether the task has a result or will never have one."""
    return task_state.done is not None or task_state.lost or task_state.ending is not None
