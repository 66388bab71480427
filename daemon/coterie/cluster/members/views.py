"""Describes removals and roles for the control socket."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class ReadableSecretView:
    """A secret that a machine could read: for the jobs of an `environment`, or with "" for all. `of` names the machines
    whose users set it."""

    name: str
    environment: str
    of: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RemovalView:
    """A removal. `secrets` are to be changed; `unnamed` counts the runs and workflows whose secrets the removed machine
    could read and this one cannot name. The machines that `unaware` names have an older release, and go on trusting it.
    """

    peer: str
    name: str
    secrets: tuple[ReadableSecretView, ...]
    unnamed: int = 0
    unaware: tuple[str, ...] = ()
    schema: Literal["coterie.removal/1"] = "coterie.removal/1"


@dataclass(frozen=True, slots=True)
class ReplacementView:
    """A removal, and the token with which another machine takes the place: with the name, the roles and the labels."""

    token: str
    expires_at: str
    removal: RemovalView
    schema: Literal["coterie.replacement/1"] = "coterie.replacement/1"


@dataclass(frozen=True, slots=True)
class RolesView:
    """The roles that a member has now. `invites`: do the invitations that it makes count?"""

    peer: str
    name: str
    roles: tuple[str, ...]
    invites: bool
    unaware: tuple[str, ...] = ()
    schema: Literal["coterie.roles/1"] = "coterie.roles/1"


@dataclass(frozen=True, slots=True)
class HeirView:
    """The admin that comes right behind this one."""

    peer: str
    name: str
    schema: Literal["coterie.heir/1"] = "coterie.heir/1"


@dataclass(frozen=True, slots=True)
class HeldTaskView:
    """A task that a machine has claimed, and not ended yet."""

    run: str
    workflow: str
    task: str


@dataclass(frozen=True, slots=True)
class DrainView:
    """The tasks that a machine still runs, without duties, and whether it takes nothing new, as far as is known."""

    peer: str
    name: str
    draining: bool
    running: tuple[HeldTaskView, ...]
    schema: Literal["coterie.drain/1"] = "coterie.drain/1"


@dataclass(frozen=True, slots=True)
class RecoveryView:
    """A new recovery key: a token with which one machine joins, and comes right before this one among the admins."""

    token: str
    schema: Literal["coterie.recovery/1"] = "coterie.recovery/1"


@dataclass(frozen=True, slots=True)
class LeavingView:
    """This machine is a member no more."""

    coterie_name: str
    data_dir: str
    schema: Literal["coterie.leaving/1"] = "coterie.leaving/1"
