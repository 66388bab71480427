"""API views of the members, and for membership commands."""

from dataclasses import dataclass
from typing import Literal

from coterie.cluster.repair.views import LostFilesView


@dataclass(frozen=True, slots=True)
class GpuView:
    """A graphics card. `memory` is in bytes, or 0 if it is unknown."""

    model: str
    memory: int


@dataclass(frozen=True, slots=True)
class CapacityView:
    """The resources of a machine, and the amounts that its running jobs reserve. Sizes are in bytes.

    `job_cpus` and `job_memory` are the most that one job may request. `load_percent` is the load average per CPU.
    """

    cpus: float
    cpus_reserved: float
    job_cpus: float
    memory: int
    memory_reserved: int
    job_memory: int
    disk_free: int
    gpus: tuple[GpuView, ...]
    gpus_reserved: int
    load_percent: int


@dataclass(frozen=True, slots=True)
class MemberView:
    """A member of the coterie, as seen by this peer.

    `seen_s` is the age of its last heartbeat, and persists across restarts. `reached_at` is the address at which this
    peer last reached it, or null if all connections were inbound. `ahead_s` is how far its wall clock was ahead of this
    peer's when it last announced an event that it wrote; it is reset when this daemon restarts. A `draining` member
    finishes its running tasks and claims no new ones. `paused` is the reason why its `pause` setting stops it from
    claiming jobs, if it does. `capacity` is null if the member has not announced it.
    """

    peer: str
    name: str
    roles: tuple[str, ...]
    labels: tuple[str, ...]
    slots: int
    free: int
    state: Literal["self", "alive", "suspect", "gone", "unknown"]
    connected: bool
    seen_s: float | None
    addresses: tuple[str, ...]
    reached_at: str | None = None
    ahead_s: float | None = None
    draining: bool = False
    paused: str = ""
    capacity: CapacityView | None = None
    version: str = ""
    """Its release, such as `0.4`, as far as its protocol version tells."""
    is_voter: bool = False
    is_temporary: bool = False
    privileges: tuple[str, ...] = ()
    """What the invitation of a temporary machine grants."""
    lacks_sandbox: bool = False
    """Whether it runs only its own jobs, because it has no sandbox and its owner has not accepted that."""


@dataclass(frozen=True, slots=True)
class SharedInvitationView:
    """An invitation for `uses` machines that admitted more during a network partition. All of them remain members."""

    uses: int
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class FormerMemberView:
    """A machine that left the coterie, or was removed by the member `by`."""

    peer: str
    name: str
    by: str
    at: str
    reason: str


@dataclass(frozen=True, slots=True)
class MembersView:
    """The members of the coterie, starting with the responding peer."""

    members: tuple[MemberView, ...]
    shared_invitations: tuple[SharedInvitationView, ...] = ()
    former: tuple[FormerMemberView, ...] = ()
    schema: Literal["coterie.members/1"] = "coterie.members/1"


@dataclass(frozen=True, slots=True)
class InviteView:
    """An invitation token and its permissions. `long_token` equals `token`."""

    token: str
    roles: tuple[str, ...]
    labels: tuple[str, ...]
    uses: int
    expires_at: str
    long_token: str = ""
    is_server: bool = False
    schema: Literal["coterie.invite/1"] = "coterie.invite/1"


@dataclass(frozen=True, slots=True)
class ReadableSecretView:
    """A secret that a machine could read. An empty `environment` means that it is available to all jobs.

    `of` lists the machines on which the secret was set. A shared secret has `shared` or `shared for REPOSITORY`.
    """

    name: str
    environment: str
    of: tuple[str, ...]
    is_shared: bool = False
    is_removed: bool = False
    """Whether the secret has been removed from the coterie. Its value may still be valid."""


@dataclass(frozen=True, slots=True)
class CredentialView:
    """A shared credential that a machine could read, and how to replace it on all machines."""

    name: str
    fix: str


@dataclass(frozen=True, slots=True)
class RemovalView:
    """The result of removing a member. `secrets` lists the secrets that it could read, which should be rotated.

    `unnamed` counts the runs and workflows whose secrets the removed machine could read but this machine cannot
    decrypt. `unaware` is always empty.
    """

    peer: str
    name: str
    secrets: tuple[ReadableSecretView, ...]
    unnamed: int = 0
    unaware: tuple[str, ...] = ()
    was_signer: bool = False
    """Whether it had keys for OpenID Connect tokens, which verifiers accept until they are updated."""
    credentials: tuple[CredentialView, ...] = ()
    """The shared forge credentials and settings that it could read, which should be rotated too."""
    lost_files: LostFilesView | None = None
    schema: Literal["coterie.removal/1"] = "coterie.removal/1"


@dataclass(frozen=True, slots=True)
class ReplacementView:
    """A removal, and an invitation token that gives the replacement machine the same name, roles and labels."""

    token: str
    expires_at: str
    removal: RemovalView
    roles_to_set: tuple[str, ...] = ()
    """The roles to set once the machine has joined, if the member had `vouch`, which no invitation can grant."""
    schema: Literal["coterie.replacement/1"] = "coterie.replacement/1"


@dataclass(frozen=True, slots=True)
class RolesView:
    """The current roles of a member. `invites` is true if the member can create valid invitations.

    `unaware` and `warning` are always empty.
    """

    peer: str
    name: str
    roles: tuple[str, ...]
    invites: bool
    unaware: tuple[str, ...] = ()
    was_signer: bool = False
    """Whether this change has withdrawn its keys for OpenID Connect tokens."""
    credentials: tuple[CredentialView, ...] = ()
    """The shared credentials that it no longer gets. It still knows them, so they should be rotated."""
    warning: str = ""
    """Set if the member cannot perform one of its roles."""
    lost_roles: tuple[str, ...] = ()
    schema: Literal["coterie.roles/1"] = "coterie.roles/1"


@dataclass(frozen=True, slots=True)
class HeirView:
    """The successor: the admin that ranks directly after this one."""

    peer: str
    name: str
    schema: Literal["coterie.heir/1"] = "coterie.heir/1"


@dataclass(frozen=True, slots=True)
class HeldTaskView:
    """A task that a machine has claimed and not yet finished."""

    run: str
    workflow: str
    task: str


@dataclass(frozen=True, slots=True)
class DrainView:
    """Whether a machine is known to be draining, and the tasks it is still running, excluding singleton tasks."""

    peer: str
    name: str
    draining: bool
    running: tuple[HeldTaskView, ...]
    schema: Literal["coterie.drain/1"] = "coterie.drain/1"


@dataclass(frozen=True, slots=True)
class RecoveryView:
    """A new recovery key: a single-use token. The machine that joins with it ranks directly before this admin."""

    token: str
    schema: Literal["coterie.recovery/1"] = "coterie.recovery/1"


@dataclass(frozen=True, slots=True)
class LeavingView:
    """Confirmation that this machine has left the coterie."""

    coterie_name: str
    data_dir: str
    was_signer: bool = False
    """Whether this change has withdrawn its keys for OpenID Connect tokens."""
    credentials: tuple[CredentialView, ...] = ()
    """The shared forge credentials and settings that it could read, which should be rotated."""
    secrets: tuple[ReadableSecretView, ...] = ()
    """With `unnamed`, as in the result of a removal."""
    unnamed: int = 0
    schema: Literal["coterie.leaving/1"] = "coterie.leaving/1"
