"""The effects that a replica requests. The I/O layer saves events first, and then executes all other effects."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from coterie_protocols.clock.event import Event, ShortFrontier
from coterie_protocols.clock.ops import Placement, Register, RunId, Status, TriggerKey
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.clock.people import Person
from coterie_protocols.clock.submission import TaskRole, TaskSpec
from coterie_protocols.names import Cid, PeerId
from coterie_protocols.results import LargeOutputRef as LargeOutputRef
from coterie_protocols.results import NeedResult as NeedResult


@dataclass(frozen=True, slots=True)
class Save:
    """Make `event` durable before executing any other effect of the same batch."""

    event: Event


@dataclass(frozen=True, slots=True)
class Send:
    """Send one frame to a connected peer. Drop the frame if it cannot be delivered."""

    peer: PeerId
    data: bytes


@dataclass(frozen=True, slots=True)
class SendOnAllConnections:
    """Send a frame on each connection to `peer`, if there are several. Two daemons may be using the same key."""

    peer: PeerId
    data: bytes


@dataclass(frozen=True, slots=True)
class DuplicateIdentityChanged:
    """Notify the user that `machine` is using this peer's key. An empty string means that the duplicate is gone."""

    machine: str


@dataclass(frozen=True, slots=True)
class SendEvents:
    """Stream all stored events that `have` does not cover to `peer`, followed by a `SyncDone`.

    With `skip_prunable`, omit the events that other peers may prune (see `Persistence`).
    """

    peer: PeerId
    have: ShortFrontier
    reply_requested: bool
    skip_prunable: bool = False


@dataclass(frozen=True, slots=True)
class SendPartialSnapshot:
    """Stream a partial snapshot to `peer`, with its events in storage order, followed by a `SyncDone`."""

    peer: PeerId
    snapshot: PartialSnapshot
    events: tuple[Cid, ...]
    reply_requested: bool


@dataclass(frozen=True, slots=True)
class SendClockChunk:
    """Stream the next chunk of the full clock to `peer` as `ClockChunk` frames, starting at the position `after`.

    With `skip_prunable`, omit the events that other peers may have pruned.
    """

    peer: PeerId
    after: int
    skip_prunable: bool


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Publish an announcement over gossipsub."""

    data: bytes


@dataclass(frozen=True, slots=True)
class SaveGroupKey:
    """Persist the encoded group key state across restarts, replacing the previous value."""

    data: bytes


@dataclass(frozen=True, slots=True)
class SavePromises:
    """Replace the stored votes of this peer, after the events of the same batch and before any other effect."""

    data: bytes


class Aliases(NamedTuple):
    """The aliases of the coterie (see `membership.group_key`) that a peer uses.

    The peer publishes and advertises itself under `published`, and listens under `subscribed`.
    """

    published: tuple[str, ...]
    subscribed: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class UseAliases:
    """Publish, listen and advertise this peer under these aliases from now on."""

    aliases: Aliases


@dataclass(frozen=True, slots=True)
class StartTask:
    """Execute an attempt at a task. `(attempt, claim)` is the fencing token.

    `job` is the job's key in the workflow file. The task may be a matrix combination that is not in the plan because it
    was created during the run (see `TaskResult.combinations`). `needs` maps job keys to results. `ancestors` has the
    status of every direct or indirect dependency, which `failure()` examines.

    `run_attempt` is 1 for the first run and increases with each rerun. `approved` lists the environments that the task
    may use. A `deferred` task is a placeholder, and never runs any steps. If `gate` is also set, it stands for a job
    that needs approval.

    Files that the task stores count toward the quota of the member `account`; None means the local user. `owners` has
    the submitter and, if different, the member that registered the workflow. `worker` identifies the worker that
    receives a worker task (see `WorkerWaiting`), and is None for jobs, which the runner executes.

    `approver` granted `approved`. `first_run` determines `github.run_id`. `callers` has the calling jobs that the task
    belongs to, outermost first. `cancellation` is the reason why the task's workflow was cancelled, if it was.
    `omissions` has the dependencies that were wholly or partly left out (see `results.OMISSIONS`).
    """

    run: RunId
    task: str
    job: str
    attempt: int
    claim: Cid
    placement: Placement
    workflow: str
    event: str
    submitter: PeerId
    plan: Cid
    source: Cid | None
    inputs: Mapping[str, str]
    needs: Mapping[str, NeedResult]
    ancestors: Mapping[str, Status] = field(default_factory=dict[str, Status])
    run_attempt: int = 1
    approved: tuple[str, ...] = ()
    deferred: bool = False
    gate: bool = False
    account: PeerId | None = None
    owners: tuple[PeerId, ...] = ()
    worker: int | None = None
    fencing_token: int | None = None
    """For a protected job, a number that is greater than for every protected job that was granted before."""
    approver: PeerId | Person | None = None
    person: Person | None = None
    """The person who asked for this rerun or dispatch."""
    initiators: tuple[PeerId | Person, ...] = ()
    """For an approved task, the members and people that asked for its run or for the first attempt."""
    first_run: RunId | None = None
    role: TaskRole = ""
    callers: tuple[TaskSpec, ...] = ()
    cancellation: str | None = None
    omissions: Mapping[str, str] = field(default_factory=dict[str, str])
    called_outcomes: tuple[tuple[str, Status | None, str], ...] = ()
    """For a task that closes a call, the ID, effective status and reason of each called job, in the run's order."""


@dataclass(frozen=True, slots=True)
class EvaluateCondition:
    """Evaluate the `if` of an unclaimed task, and run none of its steps. A `ConditionEvaluated` stimulus must follow.

    `task` has the attempt 0, and the event of the submission in place of a claim.
    """

    task: StartTask


@dataclass(frozen=True, slots=True)
class StartWorkflow:
    """Submit a run of a registered workflow, or reply with `TriggerFilteredOut` if its filters exclude the trigger.

    `author` is the member that registered the workflow. For `schedule`, `subject` is the cron expression. For
    `workflow_run`, `subject` is the triggering run, `action` is its activity type, and `plan` is its plan blob.
    """

    register: Register
    author: PeerId
    trigger_key: TriggerKey
    event: Literal["schedule", "workflow_run"]
    subject: str
    action: str = ""
    plan: Cid | None = None


StopCause = Literal["lost", "cancelled", "released"]
"""Why a task is stopped early: its claim was lost, its run was cancelled, or it was released to other peers."""


@dataclass(frozen=True, slots=True)
class StopTask:
    """Stop the attempt that belongs to `claim`. A `TaskEnded` stimulus must follow.

    If the stop `is_immediate`, the task's processes get no grace period, even if an earlier stop has begun one.
    """

    run: RunId
    task: str
    claim: Cid
    reason: str
    cause: StopCause = "released"
    is_immediate: bool = False

    @property
    def is_graceful(self) -> bool:
        """Whether the task's steps may still clean up. Otherwise no further step starts."""
        return self.cause == "cancelled" and not self.is_immediate


@dataclass(frozen=True, slots=True)
class FetchBlobs:
    """Fetch and store these blobs, trying the peers in `sources` first. They count toward the quota of `member`.

    `upstream` lists members that are expected to fetch them too, and that never wait for this peer. A backup is needed
    only if none of them confirms that it has stored the blobs.
    """

    blobs: tuple[Cid, ...]
    sources: tuple[PeerId, ...]
    member: PeerId
    upstream: tuple[PeerId, ...] = ()
    is_backup: bool = False


@dataclass(frozen=True, slots=True)
class KeepPlan:
    """Keep an announced plan at hand, so that a `FetchBlobs` or a task that needs it sends no request."""

    compressed: bytes


@dataclass(frozen=True, slots=True)
class WatchBlob:
    """Deliver `TransferEstimated` for a large blob that `holder` produced, now and whenever the estimate changes."""

    blob: Cid
    size_bytes: int
    holder: PeerId


@dataclass(frozen=True, slots=True)
class RememberAddresses:
    """Record the multiaddrs that a member advertises, and stay connected to it.

    `record` is the signed peer record with these addresses, if there is one. The replica needs it at the next start.
    """

    peer: PeerId
    addresses: tuple[str, ...]
    record: bytes = b""


@dataclass(frozen=True, slots=True)
class Disconnect:
    """Disconnect a peer that violates the protocol or is not a member, and reject its connections for a while."""

    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True)
class SendRemovalNotice:
    """Send the frames of a removal notice to a former member, and then disconnect it."""

    peer: PeerId
    frames: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class LocalPeerRemoved:
    """Notify the user that this machine is no longer a member. `message` states who removed it, when and why."""

    message: str
    is_voluntary: bool = False


@dataclass(frozen=True, slots=True)
class MembershipRejected:
    """Notify the user that `peer` does not accept this machine as a member.

    If it `is_removal`, the peer has sent a removal notice that this machine cannot verify.
    """

    peer: PeerId
    reason: str
    is_removal: bool = False


@dataclass(frozen=True, slots=True)
class Drain:
    """Stop accepting new work if `on` is true, or resume otherwise, at the request of the member `by`.

    If `persistent` is set, the setting survives a restart.
    """

    on: bool
    persistent: bool
    by: PeerId


@dataclass(frozen=True, slots=True)
class Reply:
    """Reply to a local request with the run that it submitted or changed, if any, or with an error for the user."""

    request: int
    run: RunId | None
    error: Exception | None = None


@dataclass(frozen=True, slots=True)
class StageEvent:
    """Store an event in the staging clock, which may later replace the current clock."""

    event: Event


@dataclass(frozen=True, slots=True)
class DiscardStagedEvents:
    """Discard all staged events."""


@dataclass(frozen=True, slots=True)
class ReplaceLog:
    """Atomically replace all stored events with the staged events, before the next stimulus.

    `checkpoints` define the horizon of the new clock. For each run that had to be rewritten, `rewritten_runs` maps its
    old ID to its new ID. `partial_snapshot` is set if the new clock is only a partial snapshot.
    """

    checkpoints: tuple[Cid, ...]
    rewritten_runs: Mapping[RunId, RunId] = field(default_factory=dict[RunId, RunId])
    partial_snapshot: PartialSnapshot | None = None


@dataclass(frozen=True, slots=True)
class OpDropped:
    """Log that an op that no request waits for was not written, because members could not decode it."""

    reason: str


@dataclass(frozen=True, slots=True)
class Prune:
    """Persist the applied checkpoints, and delete stored events below the horizon unless they must be retained."""


@dataclass(frozen=True, slots=True)
class ViewChanged:
    """Signal that the view of `run` has changed. None means that membership, liveness or a note has changed."""

    run: RunId | None


Effect = (
    Save
    | Send
    | SendOnAllConnections
    | DuplicateIdentityChanged
    | SendEvents
    | SendPartialSnapshot
    | SendClockChunk
    | Broadcast
    | SaveGroupKey
    | SavePromises
    | UseAliases
    | StartTask
    | EvaluateCondition
    | StartWorkflow
    | StopTask
    | FetchBlobs
    | KeepPlan
    | WatchBlob
    | RememberAddresses
    | Disconnect
    | SendRemovalNotice
    | LocalPeerRemoved
    | MembershipRejected
    | Drain
    | Reply
    | StageEvent
    | DiscardStagedEvents
    | ReplaceLog
    | OpDropped
    | Prune
    | ViewChanged
)
