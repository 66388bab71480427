"""The ops that an event can contain. All replicated state is derived from them.

`Submit` and its related types are defined in `submission`, and re-exported here.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from coterie_protocols.clock.decisions import Decision, Discard, SetVoters
from coterie_protocols.clock.job_files import Artifact as Artifact
from coterie_protocols.clock.job_files import Cache as Cache
from coterie_protocols.clock.people import Person
from coterie_protocols.clock.placement import PlacementRecord
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.clock.submission import EXECUTION_GUARANTEES as EXECUTION_GUARANTEES
from coterie_protocols.clock.submission import RULES_V2 as RULES_V2
from coterie_protocols.clock.submission import RULES_V3 as RULES_V3
from coterie_protocols.clock.submission import ConcurrencyGroup as ConcurrencyGroup
from coterie_protocols.clock.submission import ExecutionGuarantee as ExecutionGuarantee
from coterie_protocols.clock.submission import Expand as Expand
from coterie_protocols.clock.submission import Rerun as Rerun
from coterie_protocols.clock.submission import RunFacts as RunFacts
from coterie_protocols.clock.submission import Submit as Submit
from coterie_protocols.clock.submission import TaskSpec as TaskSpec
from coterie_protocols.clock.submission import TriggerKey as TriggerKey
from coterie_protocols.clock.transitions import Observe
from coterie_protocols.encoding import get_event_digest
from coterie_protocols.names import GROUP_CHARS_MAX as GROUP_CHARS_MAX
from coterie_protocols.names import LABELS_MAX as LABELS_MAX
from coterie_protocols.names import MS_MAX as MS_MAX
from coterie_protocols.names import OUTPUT_CHARS_MAX as OUTPUT_CHARS_MAX
from coterie_protocols.names import OUTPUTS_MAX as OUTPUTS_MAX
from coterie_protocols.names import PENDING_MAX as PENDING_MAX
from coterie_protocols.names import PLACEMENTS as PLACEMENTS
from coterie_protocols.names import STATUSES as STATUSES
from coterie_protocols.names import TASKS_MAX as TASKS_MAX
from coterie_protocols.names import Cid, PeerId
from coterie_protocols.names import Placement as Placement
from coterie_protocols.names import RunId as RunId
from coterie_protocols.names import Status as Status
from coterie_protocols.privileges import PRIVILEGE_LABEL_PREFIX

Role = Literal["admin", "submit", "work", "observe", "vouch", "server"]
ROLES: Final[frozenset[str]] = frozenset({"admin", "submit", "work", "observe"})
"""The roles that an invitation can grant."""
KEYED_ROLES: Final[frozenset[Role]] = frozenset({"vouch", "server"})
"""The roles that only a role change grants, each in a key of its own, which older peers ignore."""
SERVER_ROLES: Final[frozenset[Role]] = frozenset({"server", "submit", "vouch", "work"})
"""The roles that are granted with `server`, so that older peers also let a server poll, run jobs and vouch."""
SERVER_LABEL: Final = "coterie:server"
"""Marks the invitation of a server. It is a label, because all releases sign and pass on those."""
TEMPORARY_LABEL: Final = "coterie:temporary"
"""Marks the invitation of a machine that is expected to vanish."""

OPS_MAX = 64
NEEDS_MAX = 512
ATTEMPT_MAX = 1_000
INPUTS_MAX = 64
REASON_CHARS_MAX = 512
ARTIFACTS_MAX = 100
CACHES_MAX = 32
CACHE_VERSION_CHARS_MAX = 64
SCHEDULES_MAX = 32
INVALIDATED_ENTRIES_MAX = 512
RETAINED_ENTRIES_MAX = 1_024
ENTRY_PREFIX_BYTES = 16
SUPERSEDED_ROLE_OPS_MAX = 64
ACTIONS_MAX = 64
RUN_TAGS_MAX = 16
NOTES_MAX = 256
HORIZON_AUTHORS_MAX = 1_024
HORIZON_PARTS_MAX = 64
RUN_COUNTS_MAX = 256
RETAINED_RUNS_MAX = 256


@dataclass(frozen=True, slots=True)
class Genesis:
    """The op that creates a coterie. Its author becomes an admin, and the CID of its event is the coterie id."""

    name: str
    nonce: bytes
    policy: Mapping[str, str] = field(default_factory=dict[str, str])
    version: int = 1
    """The protocol version of the author (see `Announcement.version`)."""


@dataclass(frozen=True, slots=True)
class Certificate:
    """An admin's signed permission for the holder of the key `invite` to join. `expires_ms` is in Unix milliseconds."""

    coterie: Cid
    issuer: PeerId
    invite: PeerId
    roles: tuple[Role, ...]
    labels: tuple[str, ...]
    expires_ms: int
    uses: int
    signature: bytes

    @property
    def is_for_server(self) -> bool:
        return SERVER_LABEL in self.labels and self.uses == 1

    @property
    def is_temporary(self) -> bool:
        return TEMPORARY_LABEL in self.labels and self.roles == ("work",)

    @property
    def offered_labels(self) -> tuple[str, ...]:
        """The `runs-on` labels of the invited peer."""
        labels = (label for label in self.labels if label not in (SERVER_LABEL, TEMPORARY_LABEL))
        return tuple(label for label in labels if not label.startswith(PRIVILEGE_LABEL_PREFIX))


@dataclass(frozen=True, slots=True)
class Join:
    """The op by which its author joins. `proof` is the invitation key's signature of the author's peer id."""

    certificate: Certificate
    proof: bytes
    name: str
    labels: tuple[str, ...]
    slots: int
    version: int = 1
    """The protocol version of the author (see `Announcement.version`)."""


@dataclass(frozen=True, slots=True)
class Rules:
    """An admin's declaration that later events are evaluated under a newer version of the authorization rules.

    `invalidated_entries` lists the entries that the old rules excluded when the op was written. They stay excluded.
    """

    version: int = RULES_V2
    invalidated_entries: tuple[Cid, ...] = ()


@dataclass(frozen=True, slots=True)
class Remove:
    """The removal of a member, possibly the author. The member's events stay effective only up to `last`.

    `last` is the member's event with the sequence number `seq`, or None if no event stays effective. `retained_entries`
    has the hash prefixes (`get_entry_prefix`) of the entries that used the member's invitations and remain valid.
    A `retroactive` removal withdraws events that the admin knew, and reopens the final runs that depend on them.
    """

    member: PeerId
    seq: int
    last: Cid | None
    reason: str = ""
    retained_entries: frozenset[bytes] = frozenset()
    retroactive: bool = False


@dataclass(frozen=True, slots=True)
class SetRoles:
    """An admin's change of a member's roles, which applies to the member's events after `last`.

    `supersedes` lists the events of earlier role changes that this one replaces. For `retained_entries`, see `Remove`.
    `certificate` admits the secondary key with which a newly promoted admin signs invitations.
    """

    member: PeerId
    roles: tuple[Role, ...]
    seq: int
    last: Cid | None
    supersedes: tuple[Cid, ...] = ()
    retained_entries: frozenset[bytes] = frozenset()
    certificate: Certificate | None = None


@dataclass(frozen=True, slots=True)
class SetSuccessor:
    """An admin's choice of the member that ranks directly after that admin."""

    member: PeerId


@dataclass(frozen=True, slots=True)
class RecoveryKey:
    """An admin's declaration of a recovery key.

    A peer that joins with the invitation key `invite` ranks directly before the admin.
    """

    invite: PeerId


@dataclass(frozen=True, slots=True)
class Claim:
    """The author's claim on one attempt at a task. From attempt 2 on, `supersedes` identifies the previous claim.

    `consumed` maps each dependency to the event of the `done` whose outputs this attempt reads.
    """

    run: RunId
    task: str
    attempt: int
    supersedes: Cid | None
    consumed: Mapping[str, Cid]
    placement: PlacementRecord | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class Release:
    """The author's release of its claim, which allows the next attempt to be claimed immediately.

    `stopped` means that the author's daemon was killed while executing the task (see `task_results`). `unstarted`
    assures that a protected task has not started under this claim, so that another claim may be granted. `unfit`
    means that the author could not work, so that the task is not to blame.
    """

    run: RunId
    task: str
    attempt: int
    claim: Cid
    reason: str
    stopped: bool = False
    unstarted: bool = False
    unfit: bool = False


@dataclass(frozen=True, slots=True)
class Saved:
    """What a running attempt has saved. `has_state` is written once for each attempt.

    Caches and state outlast the attempt. `artifacts` count only while it runs, and its result lists them again.
    """

    run: RunId
    task: str
    claim: Cid
    caches: tuple[Cache, ...] = ()
    has_state: bool = False
    deleted: tuple[Cache, ...] = ()
    artifacts: tuple[Artifact, ...] = ()

    @property
    def changes_run(self) -> bool:
        return self.has_state or bool(self.artifacts)


@dataclass(frozen=True, slots=True)
class JobReport:
    """The result of one job in a run with the placement `run`. Times are in Unix milliseconds.

    A failure is `tolerated` if the job has `continue-on-error`. `environment` is set if the job was a deployment.
    """

    id: str
    status: Status
    started_ms: int
    ended_ms: int
    reason: str = ""
    tolerated: bool = False
    environment: str = ""


@dataclass(frozen=True, slots=True)
class Done:
    """The result of one attempt. `claim` is the fencing token. Times are in Unix milliseconds.

    `steps` is a blob with the result of each step (see `step_records`). `inputs` is a hash of what the task received
    from its needs (see `task_inputs`). `after_cancel` is set if the author knew that the workflow was cancelled.
    """

    run: RunId
    task: str
    attempt: int
    claim: Cid
    status: Status
    outputs: Mapping[str, str]
    log: Cid | None
    started_ms: int
    ended_ms: int
    reason: str
    jobs: tuple[JobReport, ...] = ()
    artifacts: tuple[Artifact, ...] = ()
    caches: tuple[Cache, ...] = ()
    steps: Cid | None = None
    inputs: str = ""
    without_needs: bool = False
    """Set if a task of an expansion started without needs. An empty `inputs` can also mean that it never started."""
    after_cancel: bool = False
    reuse: ReuseRecord | None = None
    person: Person | None = None
    """The person who approved or rejected a gate."""


@dataclass(frozen=True, slots=True)
class Cancel:
    """The cancellation of a run or, if `task` is set, of that task only.

    If `waiting` is set, the cancellation applies only as long as its target has not started. With `force`, it also
    applies to `always` tasks.
    """

    run: RunId
    reason: str
    task: str = ""
    waiting: bool = False
    force: bool = False
    person: Person | None = None


MissedRunPolicy = Literal["skip", "latest", "all"]
MISSED_RUN_POLICIES: Final[frozenset[str]] = frozenset({"skip", "latest", "all"})
OverlapPolicy = Literal["allow", "skip", "cancel"]
OVERLAP_POLICIES: Final[frozenset[str]] = frozenset({"allow", "skip", "cancel"})


@dataclass(frozen=True, slots=True)
class Register:
    """The registration of a workflow, which is then started automatically. The newest registration of a `name` wins.

    `workflow` is a blob with everything that a run needs (see `workflow.registration`), and `source` is the source
    tree. `schedules` has (cron expression, time zone) pairs. `missed` determines how to handle scheduled times that
    passed while no peer was running. `overlap` determines what happens if the previous scheduled run is still in
    progress.

    A `shared` workflow is managed by one member at a time: only the author of the op starts it, and any member with the
    role `submit` may replace the registration.
    """

    name: str
    workflow: Cid
    source: Cid | None
    events: tuple[str, ...]
    schedules: tuple[tuple[str, str], ...]
    missed: MissedRunPolicy = "latest"
    overlap: OverlapPolicy = "allow"
    shared: bool = False
    listening_since_ms: int = field(default=0, compare=False)
    """Since when earlier registrations of a shared workflow have had a `workflow_run` trigger without a gap, or 0."""


@dataclass(frozen=True, slots=True)
class Unregister:
    """The removal of a workflow's registration."""

    name: str
    shared: bool = False


@dataclass(frozen=True, slots=True)
class Note:
    """Replicated key-value entries under a topic (see `scheduling.notes`). An empty value deletes its key."""

    topic: str
    entries: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """An admin's permission for all peers to prune the events below a horizon, which has a `seq` for each author.

    `lamport` is the greatest Lamport time below the horizon, and `time_ms` is the time by which the admin had received
    all of those events. `run_counts` has the number of runs below the horizon by repository and workflow file.
    `retained_runs` are exempt from pruning. `permanent_fingerprint` is the 32-byte sum of the hashes of the events
    below the horizon that affect membership or registered workflows. If the horizon does not fit into one event,
    `parts` has the hashes of the `HorizonPart` ops that contain it.
    """

    horizon: Mapping[PeerId, int]
    lamport: int
    time_ms: int
    permanent_fingerprint: bytes
    run_counts: tuple[tuple[str, str, int], ...] = ()
    retained_runs: frozenset[RunId] = frozenset()
    parts: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class HorizonPart:
    """One part of the horizon of a later checkpoint."""

    horizon: Mapping[PeerId, int]


@dataclass(frozen=True, slots=True)
class Unknown:
    """An op from a newer release. It is stored and forwarded, but has no effect on this peer."""

    kind: str


def get_entry_prefix(entry: Cid) -> bytes:
    """Return the hash prefix that identifies an entry in `retained_entries`.

    It is short enough for hundreds to fit into an event, and long enough to make collisions infeasible.
    """
    return get_event_digest(entry)[:ENTRY_PREFIX_BYTES]


AdminOp = Remove | SetRoles | SetSuccessor
"""The ops by which admins manage members."""
Op = (
    Genesis
    | Join
    | Rules
    | Remove
    | SetRoles
    | SetSuccessor
    | RecoveryKey
    | Submit
    | Expand
    | Claim
    | Release
    | Saved
    | Done
    | Cancel
    | Register
    | Unregister
    | Note
    | Checkpoint
    | HorizonPart
    | Decision
    | SetVoters
    | Discard
    | Observe
    | Unknown
)


def get_referenced_blobs(op: Op) -> tuple[Cid, ...]:
    """Return the blobs that an op refers to, excluding caches."""
    blobs: tuple[Cid | None, ...] = ()
    match op:
        case Submit():
            blobs = (op.plan, op.source)
        case Register():
            blobs = (op.workflow, op.source)
        case Done():
            blobs = (op.log, op.steps, *(artifact.blob for artifact in op.artifacts if artifact.size_bytes))
        case _:
            pass
    return tuple(blob for blob in blobs if blob is not None)
