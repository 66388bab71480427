"""API views for membership commands."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class ReadableSecretView:
    """A secret that a machine could read. An empty `environment` means that it is available to all jobs.

    `of` lists the machines on which the secret was set. A shared secret has `shared` or `shared for REPOSITORY`.
    """

    name: str
    environment: str
    of: tuple[str, ...]
    is_shared: bool = False


@dataclass(frozen=True, slots=True)
class RemovalView:
    """The result of removing a member. `secrets` lists the secrets that it could read, which should be rotated.

    `unnamed` counts the runs and workflows whose secrets the removed machine could read but this machine cannot
    decrypt. `unaware` lists the members that run an older release and therefore still trust the removed machine.
    """

    peer: str
    name: str
    secrets: tuple[ReadableSecretView, ...]
    unnamed: int = 0
    unaware: tuple[str, ...] = ()
    was_signer: bool = False
    """Whether it had keys for OpenID Connect tokens, which verifiers accept until they are updated."""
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

    `unaware` lists the members that run an older release and therefore ignore the change.
    """

    peer: str
    name: str
    roles: tuple[str, ...]
    invites: bool
    unaware: tuple[str, ...] = ()
    was_signer: bool = False
    """Whether this change has withdrawn its keys for OpenID Connect tokens."""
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
    schema: Literal["coterie.leaving/1"] = "coterie.leaving/1"
