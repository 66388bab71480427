"""Finds the level of isolation that the worker's settings ask for, and that works here."""

import os
import shutil
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import astuple, dataclass, field, fields, replace
from pathlib import Path
from typing import Final, Literal

import coterie
import coterie_protocols
from coterie.sandbox.isolation.toolchains import installation_of, toolchain_folders, user_homes
from coterie.sandbox.processes.landlock import keeps_abstract_sockets
from coterie.sandbox.workspace import Workspace
from coterie.system.locations import SYSTEM_DATA_DIR, user_data_dir
from coterie_protocols.errors import UserError
from coterie_protocols.names import OFFLINE_LABEL

Level = Literal["bwrap", "landlock", "host"]
Wanted = Literal["auto", "walled", "bwrap", "landlock", "host"]
"""The level that the settings ask for: one by name, the best that works (auto), or the best that has walls (walled)."""
MEANING: Final[Mapping[Level, str]] = {
    "bwrap": "namespaces of its own; changes to the machine end with the job; its users' files are out of sight",
    "landlock": "the machine read-only, its users' files and this daemon's out of reach; processes can be seen",
    "host": "folders of its own, and nothing else",
}
Network = bool | Literal["own"]
"""The network of steps: that of the machine, none, or one of the job's own."""
GATEWAY: Final = "slirp4netns"
"""The program that connects a network of a job's own with the outside; its package is called the same."""
_PRIVATE: Final = frozenset({"/tmp", "/var/tmp"})
_NEVER_HIDDEN: Final = _PRIVATE | {"/"}  # a socket may lie there; jobs have their own /tmp
_HIDDEN: Final = ("/home", "/root", "/run")
_MACHINE: Final = ("/usr", "/etc", "/var", "/opt", "/srv", "/bin", "/sbin", "/lib", "/lib32", "/lib64")
"""The folders to which packages are installed."""
_USERS: Final = Path("/etc/passwd")
_STATE: Final = Path(".local/state")
_DATA_DIRS: Final = ("coterie", "coterie-testnet")
_SYSCTLS: Final = (
    ("kernel/unprivileged_userns_clone", "0", "1"),
    ("kernel/apparmor_restrict_unprivileged_userns", "1", "0"),
    ("user/max_user_namespaces", "0", "15000"),
)
"""Kernel switches that keep ordinary users from namespaces: name, the value that forbids them, one that allows them."""
KERNEL_SWITCHES: Final = tuple(switch for switch, _, _ in _SYSCTLS)
_TUNNEL: Final = "let the daemon use /dev/net/tun (for the service: PrivateDevices=no)"
_ELSE: Final = "use Linux 5.12 or later, and in a container allow namespaces and mounts of /proc"


class IsolationFailed(UserError):
    """The level that was asked for does not work here."""

    code = "isolation-failed"


class NotConfined(IsolationFailed):
    """The walls or limits of one job cannot be put up, though they could when it was tried: none of its steps ran."""

    def __init__(self, why: str) -> None:
        message = f"this machine can no longer isolate jobs as it could when that was tried: {why}"
        super().__init__(message, "restart the daemon, or the run: it then looks for what works, and says what to do")
        self.why = why


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of one job; 0 is no limit. `memory` and `disk` are bytes, `files` are open ones of each process."""

    cpus: float = 0.0
    memory: int = 0
    processes: int = 0
    disk: int = 0
    files: int = 0


@dataclass(frozen=True, slots=True)
class Confinement:
    """The arguments of `system.processes.confinement.confine`, which the supervisor of one job applies to itself.

    `gateway` is a program, and empty where there has to be one and is none. `layered` are the folders that a job may
    change for itself; `owned` has copies of the machine's that belong to this user, and `subordinate` the ids for other
    users of the job.
    """

    level: Level = "host"
    folder: str = "/nonexistent"
    tmp: str = ""
    shown: tuple[str, ...] = ()
    hidden: tuple[str, ...] = ()
    layered: tuple[str, ...] = ()
    owned: str = ""
    subordinate: tuple[int, ...] = ()
    network: bool = True
    gateway: str | None = None
    groups: tuple[str, ...] = ()
    events: tuple[str, ...] = ()
    limits: Limits = Limits()

    def arguments(self) -> tuple[object, ...]:
        """The values in the order in which they are sent."""
        return (*(getattr(self, each.name) for each in fields(self)[:-1]), astuple(self.limits))

    @property
    def reach(self) -> str:
        """The network that steps have, and whose abstract sockets they reach there."""
        if not self.network:
            return "none"
        if self.gateway is not None:
            return f"the job's own, with a way out by {GATEWAY}"
        kept_apart = self.level != "host" and keeps_abstract_sockets()
        return "this machine's" + ("" if kept_apart else ", with the abstract sockets of the daemon's user")


NOT_CONFINED: Final = Confinement()


@dataclass(frozen=True, slots=True)
class IsolationSettings:
    """The owner's settings for isolation.

    `hidden` are the daemon's own folders; `shown` are others below hidden ones, which steps may read all the same.
    """

    level: Wanted = "host"
    hidden: tuple[Path, ...] = ()
    shown: tuple[Path, ...] = ()
    network: Network = True


@dataclass(frozen=True, slots=True)
class Isolation:
    """The level that works here; `refused` says of each better level why it does not.

    Where `walled` was wanted and no walls work, `takes_jobs` is False: the machine does everything else.
    """

    confinement: Confinement
    refused: Mapping[Level, str] = field(default_factory=dict[Level, str])
    wanted: Wanted = "host"
    takes_jobs: bool = True

    @property
    def level(self) -> Level:
        """The level of all jobs."""
        return self.confinement.level

    @property
    def meaning(self) -> str:
        """Describes the level's effect on the machine."""
        return f"{MEANING[self.level]}; network: {self.confinement.reach}"

    def __str__(self) -> str:
        level = self.level if self.takes_jobs else "none"
        return level + "".join(f"; {better} does not work here: {why}" for better, why in self.refused.items())

    @property
    def problem(self) -> str:
        """A warning for the machine's owner; empty if jobs have walls, or a setting names their level."""
        tried = "; ".join(f"{level}: {why}" for level, why in self.refused.items())
        if not self.takes_jobs:
            return f"this machine takes no jobs: `isolation: walled` is set, and no walls work here ({tried})"
        if self.wanted == "auto" and self.level == "host":
            return f"jobs are not isolated, and may do whatever the daemon's user may ({tried})"
        return ""

    @property
    def remedy(self) -> str:
        """Tells the owner how to solve the `problem`, or how to get a better level."""
        if not self.refused:
            return ""
        less = "may do what its user may: `isolation: host`"
        if self.confinement.gateway is not None:
            less = "use this machine's network: `job_network: true`"
        accepted = f". Or accept that jobs {less}" if self.problem else ""
        return f"{remedy(self.confinement.gateway)}; then restart the daemon{accepted}"

    @property
    def labels(self) -> tuple[str, ...]:
        """Labels that a peer can serve with it."""
        return (OFFLINE_LABEL,) if self.level == "bwrap" else ()

    def of_job(self, workspace: Workspace, limits: Limits, network: bool) -> Confinement:
        """The confinement of the job that lives there. Raises IsolationFailed where no job may run."""
        if not self.takes_jobs:
            raise IsolationFailed(self.problem, self.remedy)
        mine, folder = self.confinement, os.path.realpath(workspace.root)
        tmp = os.path.join(folder, workspace.system_temp.name)
        hidden = tuple(path for path in mine.hidden if os.path.isdir(path))  # another Coterie may be new here
        layered = tuple(path for path in mine.layered if os.path.isdir(path))  # a toolchain may be gone
        online = mine.network and network
        return replace(mine, folder=folder, tmp=tmp, hidden=hidden, layered=layered, limits=limits, network=online)


def candidates(wanted: Wanted) -> tuple[Level, ...]:
    """The levels that may be taken, best first."""
    match wanted:
        case "auto":
            return "bwrap", "landlock", "host"
        case "walled":
            return "bwrap", "landlock"
        case _:
            return (wanted,)


def confinement_for(settings: IsolationSettings, work_dir: Path, search_path: str) -> Confinement:
    """Collects the folders to hide from all jobs, and the parts to show: toolchains, the search path, and Python."""
    homes = user_homes()
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    own = (*homes, runtime, str(work_dir), *map(str, settings.hidden))
    folders = (*_HIDDEN, *own, *map(str, _data_dirs()))
    hidden = {os.path.realpath(path) for path in folders if path} - _NEVER_HIDDEN
    toolchains, parts = toolchain_folders(homes)
    needed = (
        *map(str, settings.shown),
        *(installation_of(path) for path in search_path.split(":") if path.startswith("/")),
        *(*toolchains, *parts),
        *(sys.prefix, sys.base_prefix),
        *(str(Path(module.__path__[0]).parent) for module in (coterie, coterie_protocols)),
        os.path.dirname(os.path.realpath("/etc/resolv.conf")),
    )
    covered = hidden | _PRIVATE
    shown = {path for path in map(os.path.realpath, needed) if _is_below(path, covered) and path not in covered}
    changing = {path for path in map(os.path.realpath, toolchains) if os.stat(path).st_uid == os.geteuid()}
    changing = {path for path in changing if not _is_below(path, changing)}
    shown -= {path for path in shown if _is_below(path, changing)}  # they come with what is around them
    if os.geteuid() == 0:
        machine = {path for path in _MACHINE if os.path.isdir(path) and not os.path.islink(path)}
        changing = {path for path in changing if not _is_below(path, machine)} | machine
    return Confinement(
        shown=tuple(sorted(shown)),
        hidden=tuple(sorted(hidden)),
        layered=tuple(sorted(changing)),
        network=bool(settings.network),
        gateway=shutil.which(GATEWAY, path=search_path) or "" if settings.network == "own" else None,
    )


def _data_dirs() -> Iterator[Path]:
    """The folders where any Coterie of this machine keeps its key and its data, unless its settings name another.

    Users of a directory service are left out: there may be thousands, and a look at each home may mount it.
    """
    yield SYSTEM_DATA_DIR
    bases = {user_data_dir().parent}
    with suppress(OSError):
        lines = _USERS.read_text(errors="surrogateescape").splitlines()
        homes = (fields[5] for line in lines if len(fields := line.split(":")) > 5)
        bases |= {Path(home) / _STATE for home in homes if home.startswith("/")}
    for base in bases:
        yield from (base / name for name in _DATA_DIRS)


def _is_below(path: str, folders: Iterable[str]) -> bool:
    return any(path.startswith(folder + "/") for folder in folders)


def remedy(gateway: str | None) -> str:
    """The switches to turn, where it is these that deny namespaces. For `gateway` see `Confinement`."""
    if gateway == "":
        return "apt install slirp4netns"
    return " and ".join(_switches(Path("/proc/sys"))) or (f"{_TUNNEL}, or else {_ELSE}" if gateway else _ELSE)


def _switches(folder: Path) -> Iterator[str]:
    for switch, harmful, harmless in _SYSCTLS:
        file = folder / switch
        if file.exists() and file.read_text().strip() == harmful:
            yield f"sysctl -w {switch.replace('/', '.')}={harmless}"
