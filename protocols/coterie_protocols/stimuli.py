"""The stimuli (inputs) of a replica. Together with `effects`, they form the interface to the I/O layer."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from coterie_protocols.clock.event import NO_VERIFIED_SIGNATURES, VerifiedSignatures
from coterie_protocols.clock.ops import (
    Artifact,
    Cache,
    JobReport,
    Note,
    Register,
    Role,
    RunId,
    Saved,
    Status,
    Submit,
    TaskSpec,
    TriggerKey,
    Unregister,
)
from coterie_protocols.clock.people import Person
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.clock.transitions import Transition
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import Policy
from coterie_protocols.resources import MachineStatus
from coterie_protocols.sync.messages import MemberUsage


@dataclass(frozen=True, slots=True)
class Instant:
    """The time of a stimulus: monotonic seconds for deadlines, and Unix milliseconds for display and schedules."""

    monotonic: float
    wall_ms: int


@dataclass(frozen=True, slots=True)
class PeerConnected:
    """An authenticated connection to `peer` was established."""

    peer: PeerId


@dataclass(frozen=True, slots=True)
class PeerDisconnected:
    """The last connection to `peer` was closed."""

    peer: PeerId


@dataclass(frozen=True, slots=True)
class HandshakeCompleted:
    """The connected `peer` has proved in the membership handshake that it knows the secret coterie id."""

    peer: PeerId


@dataclass(frozen=True, slots=True)
class FrameReceived:
    """A frame arrived from `peer`. It is unvalidated, except for the event signatures listed in `verified`."""

    peer: PeerId
    data: bytes
    verified: VerifiedSignatures = NO_VERIFIED_SIGNATURES


@dataclass(frozen=True, slots=True)
class GossipReceived:
    """An announcement signed by `peer` arrived over gossipsub. Its content is unvalidated."""

    peer: PeerId
    data: bytes


@dataclass(frozen=True, slots=True)
class AddressesChanged:
    """This peer is now reachable at these multiaddrs, in order of preference."""

    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RunSubmitted:
    """The user submitted a run. The replica responds with a `Reply`."""

    request: int
    submit: Submit
    inline_plan: bytes = b""
    """The compressed plan, if it is small enough to be announced with the submission."""


@dataclass(frozen=True, slots=True)
class RunCancelled:
    """The user cancelled a run. The replica responds with a `Reply`."""

    request: int
    run: RunId
    reason: str
    person: Person | None = None


@dataclass(frozen=True, slots=True)
class ApprovalDecided:
    """The user approved a waiting task or, with `reject`, rejected it. The replica responds with a `Reply`."""

    request: int
    run: RunId
    task: str
    reject: bool = False
    comment: str = ""
    person: Person | None = None


@dataclass(frozen=True, slots=True)
class RegistrationChanged:
    """The user registered or unregistered a workflow. The replica responds with a `Reply`."""

    request: int
    op: Register | Unregister


@dataclass(frozen=True, slots=True)
class NoteWritten:
    """This machine wrote a note for the other members. The replica responds with a `Reply`."""

    request: int
    note: Note


@dataclass(frozen=True, slots=True)
class JobSaved:
    """A job on this machine saved a cache, or its first new state. The replica responds with a `Reply`."""

    request: int
    op: Saved


@dataclass(frozen=True, slots=True)
class TransitionsObserved:
    """A poller saw transitions of one repository. The replica responds with a `Reply` that names the first run.

    It records the transitions and their `runs` in one step, unless a parent is no longer the head of its chain.
    """

    request: int
    transitions: tuple[Transition, ...]
    runs: tuple[Submit, ...] = ()
    note: Note | None = None
    """The changed cursors, as notes."""
    inline_plan: bytes = b""


@dataclass(frozen=True, slots=True)
class RemovalRequested:
    """The user removed a member, or this machine is leaving. The replica responds with a `Reply`.

    The member's events from `since` onward lose their effect. Without `since`, all its known events stay effective.
    """

    request: int
    member: PeerId
    since: Cid | None = None
    reason: str = ""


@dataclass(frozen=True, slots=True)
class RoleChangeRequested:
    """The user changed the roles of a member. The replica responds with a `Reply`."""

    request: int
    member: PeerId
    roles: frozenset[Role]


@dataclass(frozen=True, slots=True)
class SuccessorChosen:
    """The user chose the admin that ranks directly after this one. The replica responds with a `Reply`."""

    request: int
    member: PeerId


@dataclass(frozen=True, slots=True)
class VotersChosen:
    """The user named the voters or, if `voters` is empty, chose the default. The replica responds with a `Reply`.

    With `force`, the new voters take over without the consent of the current ones.
    """

    request: int
    voters: tuple[PeerId, ...]
    force: bool = False


@dataclass(frozen=True, slots=True)
class RecoveryKeyCreated:
    """The user created a recovery invitation. A peer that joins with the key `invite` outranks this admin.

    The replica responds with a `Reply`.
    """

    request: int
    invite: PeerId


@dataclass(frozen=True, slots=True)
class DrainRequested:
    """The user wants a member, possibly this one, to stop accepting new work (`on`) or to resume.

    If `persistent` is set, the setting survives a restart of the member's daemon. The replica responds with a `Reply`.
    """

    request: int
    member: PeerId
    on: bool
    persistent: bool = False


@dataclass(frozen=True, slots=True)
class TriggerFilteredOut:
    """The filters of a registered workflow exclude a trigger (see `StartWorkflow`)."""

    trigger_key: TriggerKey


@dataclass(frozen=True, slots=True)
class PolicyChanged:
    """The owner of this machine changed its policy."""

    policy: Policy


@dataclass(frozen=True, slots=True)
class OfferChanged:
    """The owner of this machine changed which tasks it accepts, or how many. See `SchedulerSettings` for the fields."""

    labels: frozenset[str]
    slots: int
    policy: Policy
    member_queued: int
    member_running: int | None


@dataclass(frozen=True, slots=True)
class TransferEstimated:
    """The expected time to get the rest of a blob, or 0 if that is negligible. This answers `WatchBlob`."""

    blob: Cid
    remaining_s: float
    is_running: bool = False
    """Whether the blob is being downloaded, or is queued for that."""


@dataclass(frozen=True, slots=True)
class MachineMeasured:
    """The shell measured this machine's capacity and condition."""

    machine: MachineStatus


@dataclass(frozen=True, slots=True)
class TaskResult:
    """The result of an attempt on this machine.

    Times are in Unix milliseconds. `combinations` has the matrix combinations of a deferred task.
    """

    status: Status
    outputs: Mapping[str, str] = field(default_factory=dict[str, str])
    log: Cid | None = None
    started_ms: int = 0
    ended_ms: int = 0
    reason: str = ""
    jobs: tuple[JobReport, ...] = ()
    artifacts: tuple[Artifact, ...] = ()
    caches: tuple[Cache, ...] = ()
    combinations: tuple[TaskSpec, ...] = ()
    steps: Cid | None = None
    reuse: ReuseRecord | None = None
    person: Person | None = None


@dataclass(frozen=True, slots=True)
class TaskEnded:
    """The runner finished the attempt that belongs to `claim`. `result` is None if the attempt was stopped early.

    `ineligible` means that this peer cannot execute any task of the run, for example because it cannot decrypt the
    secrets, and leaves the run to other peers.
    """

    run: RunId
    task: str
    claim: Cid
    result: TaskResult | None
    reason: str = ""
    ineligible: bool = False
    unstarted: bool = False
    """Whether the attempt ended before any step had begun."""
    declined: bool = False
    """Whether this peer leaves only this task to others, for example because it may not have a volume."""


@dataclass(frozen=True, slots=True)
class JobBegun:
    """The `if` of a claimed job holds, so the job will not be skipped."""

    claim: Cid


@dataclass(frozen=True, slots=True)
class LoanUsed:
    """The shell promises to use at most `used` lent slots, or those offered under `serial` if they are more.

    `borrowers` has the claims of the pilots that have finished their set-up and want slots.
    """

    serial: int
    used: int
    borrowers: frozenset[Cid]


@dataclass(frozen=True, slots=True)
class ConditionEvaluated:
    """The response to `EvaluateCondition`. `skip` is the task's result if its `if` is false."""

    task: StartTask
    skip: TaskResult | None
    is_inconclusive: bool = False
    """Whether this machine could not evaluate the condition, but may be able to later."""


@dataclass(frozen=True, slots=True)
class WorkerWaiting:
    """A worker is waiting for a task with some of these tags. `worker` is a number that is never reused.

    The replica responds with a `Reply`, and later with `StartTask`.
    """

    request: int
    worker: int
    tags: frozenset[str]


@dataclass(frozen=True, slots=True)
class WorkerLeft:
    """A worker has stopped waiting for a task."""

    worker: int


@dataclass(frozen=True, slots=True)
class DiskQuotaChanged:
    """A member reached or fell below its disk quota on this machine. `reached` lists all members at their quota."""

    reached: tuple[MemberUsage, ...]


@dataclass(frozen=True, slots=True)
class ShutdownStarted:
    """The daemon is shutting down. Stop claiming, and release the running tasks or, with `finish`, let them finish."""

    finish: bool = False


@dataclass(frozen=True, slots=True)
class RetentionUpdated:
    """The horizons that limit pruning have changed.

    A horizon maps each author to the `seq` of its last event that this machine had at a given time (Unix milliseconds).

    `safe_horizon` is the horizon at `safe_ms`, a week ago. Events received since then are never pruned, even if a
    checkpoint covers them. `retention_horizon` is the horizon at `retention_ms`, the start of the retention period, and
    is empty if the machine retains everything. `retention_lamport` is the greatest Lamport time in that horizon.
    `forked_authors` are the authors that have extended a shorter branch of their log.
    """

    safe_horizon: Mapping[PeerId, int]
    safe_ms: int
    retention_horizon: Mapping[PeerId, int]
    retention_lamport: int
    retention_ms: int
    forked_authors: frozenset[PeerId] = frozenset()


@dataclass(frozen=True, slots=True)
class DeadlineReached:
    """The replica's next deadline has been reached."""


Stimulus = (
    PeerConnected
    | PeerDisconnected
    | HandshakeCompleted
    | FrameReceived
    | GossipReceived
    | AddressesChanged
    | RunSubmitted
    | RunCancelled
    | ApprovalDecided
    | RegistrationChanged
    | NoteWritten
    | JobSaved
    | TransitionsObserved
    | RemovalRequested
    | RoleChangeRequested
    | SuccessorChosen
    | VotersChosen
    | RecoveryKeyCreated
    | DrainRequested
    | TriggerFilteredOut
    | PolicyChanged
    | OfferChanged
    | MachineMeasured
    | TransferEstimated
    | TaskEnded
    | JobBegun
    | LoanUsed
    | ConditionEvaluated
    | WorkerWaiting
    | WorkerLeft
    | DiskQuotaChanged
    | ShutdownStarted
    | RetentionUpdated
    | DeadlineReached
)
