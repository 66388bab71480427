"""Isolation levels and settings, and the sandbox configuration derived from them."""

import os
import pwd
import shutil
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import astuple, dataclass, field, fields, replace
from pathlib import Path
from typing import Final, Literal

from coterie.sandbox.hosted_paths import HOSTED_HOME, HOSTED_TOOL_CACHE, SHADOWED_TOOL_CACHE
from coterie.sandbox.isolation.host_homes import find_host_homes
from coterie.sandbox.isolation.remedies import (
    FALLBACK_HINT,
    OVERLAY_HINT,
    TUN_HINT,
    format_ids_remedy,
    format_slirp_hint,
)
from coterie.sandbox.isolation.runtime_paths import find_runtime_links, list_runtime_paths
from coterie.sandbox.isolation.toolchains import find_installation_root, find_toolchain_dirs
from coterie.sandbox.network.network_config import TUN_DEVICE, Destination, NetworkPlan
from coterie.sandbox.processes.closed_paths import ClosedPaths
from coterie.sandbox.processes.image_root import ImageLayout
from coterie.sandbox.processes.landlock import can_scope_abstract_sockets
from coterie.sandbox.processes.users import read_subordinate_ids
from coterie.sandbox.workspace import Workspace
from coterie.system.locations import SYSTEM_DATA_DIR, get_user_data_dir, get_user_homes
from coterie.system.packages import format_package_command
from coterie_protocols.errors import UserError
from coterie_protocols.names import OFFLINE_LABEL

Level = Literal["bwrap", "landlock", "host"]
RequestedLevel = Literal["auto", "walled", "bwrap", "landlock", "host"]
"""The configured level: a specific one, the best available (`auto`), or the best that has a sandbox (`walled`)."""
LEVEL_DESCRIPTIONS: Final[Mapping[Level, str]] = {
    "bwrap": "private namespaces; changes to the host are discarded when the job ends; users' files are hidden",
    "landlock": "the host is read-only; users' files and the daemon's files are inaccessible; processes are visible",
    "host": "separate directories only, no sandbox",
}
JobNetwork = bool | Literal["own", "shared"]
"""The network that steps use: none (False), the host's (`shared`), or a private one for each job (`own`).

True is a private network that also reaches the host's loopback interface, or else the host's network.
"""
FIREWALL_PROGRAM: Final = "nft"
SLIRP_PROGRAM: Final = "slirp4netns"
"""The program that connects a job's private network to the outside. Its package has the same name."""
NETWORK_PACKAGES: Final = (SLIRP_PROGRAM, "nftables")
_NETWORK_FIELDS: Final = ("slirp_program", "firewall_program", "reachable", "divert_program")
PRIVATE_DIRS: Final = frozenset({"/tmp", "/var/tmp"})
_NEVER_HIDDEN: Final = PRIVATE_DIRS | {"/"}  # may contain a socket; jobs get a private /tmp anyway
_HIDDEN_DIRS: Final = ("/home", "/root", "/run")
_SYSTEM_DIRS: Final = ("/usr", "/etc", "/var", "/opt", "/srv", "/bin", "/sbin", "/lib", "/lib32", "/lib64")
"""The directories that packages are installed into."""
DPKG_STATUS: Final = Path("/var/lib/dpkg/status")
_PASSWD_FILE: Final = Path("/etc/passwd")
_STATE_DIR: Final = Path(".local/state")
_DATA_DIRS: Final = ("coterie", "coterie-testnet")
_NEEDS_IMAGE: Final = "jobs cannot install packages, except in an image"
NO_CONTAINERS_BEHIND_FIREWALL: Final = "a job with the label internet-only gets no containers, which could bypass it"
RESTART_ADVICE: Final = "; then restart the daemon"


class IsolationFailed(UserError):
    """The requested isolation level is not available on this machine."""

    code = "isolation-failed"


class NotConfined(IsolationFailed):
    """A job's sandbox or limits could not be set up, although the probe succeeded earlier. No step has run."""

    def __init__(self, reason: str) -> None:
        message = f"job isolation worked when it was probed, but now fails on this machine: {reason}"
        super().__init__(
            message, "restart the daemon or the run to probe the isolation levels again and get a suggested fix"
        )
        self.reason = reason


@dataclass(frozen=True, slots=True)
class ResourceLimits:
    """A job's resource limits, where 0 means unlimited.

    `memory` and `disk` are in bytes. `files` is the number of open files per process.
    """

    cpus: float = 0.0
    memory: int = 0
    processes: int = 0
    disk: int = 0
    files: int = 0

    def for_cgroups(self) -> "ResourceLimits":
        """Return the limits that cgroups enforce."""
        return ResourceLimits(self.cpus, self.memory, self.processes)


@dataclass(frozen=True, slots=True)
class Confinement:
    """The sandbox and limits that a job's supervisor applies to itself: the arguments of `fork_server.confine`.

    `slirp_program` is the path of slirp4netns, an empty string if it is required but not installed, or None if it is
    not needed. `overlay_dirs` lists the directories that get a private writable overlay. `skeleton_dir` is the
    directory that holds user-owned copies of the system directories. `subordinate` holds the subordinate IDs for the
    job's other users. `aliases` pairs directories with additional paths at which they are mounted. `devices`
    has the device nodes that the job may open in addition to the standard ones. `token_files` are hidden even in shown
    directories. `account` is the line of /etc/passwd that the job's user gets at `bwrap`.

    With `is_strict`, the job sees only the system directories and the shown paths. `firewall_program` is the path of
    nft, in the same form as `slirp_program`, and `reachable` has the exceptions to the firewall. `divert_program` is
    the path of nft if connections to localhost that the job does not serve itself go to the machine.
    """

    level: Level = "host"
    job_dir: str = "/nonexistent"
    tmp: str = ""
    layers_dir: str = ""
    shown: tuple[str, ...] = ()
    hidden: tuple[str, ...] = ()
    overlay_dirs: tuple[str, ...] = ()
    skeleton_dir: str = ""
    subordinate: tuple[int, ...] = ()
    aliases: tuple[tuple[str, str], ...] = ()
    network: bool = True
    slirp_program: str | None = None
    devices: tuple[str, ...] = ()
    token_files: tuple[str, ...] = ()
    awaits_paths: bool = False
    """Whether `JobProcesses.send_paths` completes the sandbox, so that the search for paths overlaps with set-up."""
    account: str = ""
    is_strict: bool = False
    image: ImageLayout | None = None
    volumes: tuple[tuple[str, bool], ...] = ()
    """Directories of the machine, each with whether the job's changes reach it. Otherwise, it is read-only."""
    links: tuple[tuple[str, str], ...] = ()
    """The location and target of the symbolic links that lead to Coterie's Python. `shown` has only resolved paths."""
    allows_setuid: bool = True
    project: str = ""
    """The submitter's project. It is hidden too, but `hidden` must match a network that was prepared in advance."""
    closed: ClosedPaths | None = None
    firewall_program: str | None = None
    reachable: tuple[Destination, ...] = ()
    divert_program: str | None = None
    limits: ResourceLimits = ResourceLimits()

    def to_arguments(self) -> tuple[object, ...]:
        """Return the field values that are not part of `network_plan`, in the order that the fork server expects."""
        names = (definition.name for definition in fields(self)[:-1] if definition.name not in _NETWORK_FIELDS)
        return (*(getattr(self, name) for name in names), astuple(self.limits))

    @property
    def network_plan(self) -> NetworkPlan | None:
        """What the supervisor's private network depends on, if it has one."""
        if not (self.network and self.slirp_program):
            return None
        firewall = None if self.firewall_program is None else (self.firewall_program, self.reachable)
        files = ("/etc/resolv.conf", self.slirp_program, self.firewall_program or self.divert_program or "/")
        needed = tuple(map(os.path.realpath, files))
        shown = tuple(path for path in self.shown if any(is_below(f"{file}/", (path,)) for file in needed))
        return self.slirp_program, shown, self.hidden, firewall, self.divert_program, self.subordinate

    @property
    def requires_private_network(self) -> bool:
        """Whether the settings keep steps away from the host's loopback interface."""
        return self.slirp_program is not None and self.divert_program is None

    @property
    def loopback_ports(self) -> list[int]:
        """The reachable ports on the host's 127.0.0.1, which must be forwarded into the job's network."""
        return sorted({port for network, port in self.reachable if port and network == "127.0.0.1/32"})

    @property
    def network_description(self) -> str:
        """A description of the steps' network, including whether the host's abstract sockets are reachable."""
        if not self.network:
            return "none"
        if self.firewall_program is not None:
            return "private to the job; only public addresses, package mirrors and `untrusted_reaches` are reachable"
        if self.divert_program is not None:
            return (
                "private to the job; localhost also has this machine's servers, on the ports that the job leaves free"
            )
        if self.slirp_program is not None:
            return f"private to the job, with outbound access through {SLIRP_PROGRAM}"
        has_scoped_sockets = self.level != "host" and can_scope_abstract_sockets()
        return "shared with the host" + (
            "" if has_scoped_sockets else ", including the abstract sockets of the daemon's user"
        )


NOT_CONFINED: Final = Confinement()


@dataclass(frozen=True, slots=True)
class IsolationSettings:
    """The machine's isolation settings.

    `hidden` lists the daemon's directories. `shown` lists directories inside hidden ones that steps may still read.
    `tool_caches` are shown too, with overlay mounts where possible.
    """

    level: RequestedLevel = "host"
    hidden: tuple[Path, ...] = ()
    shown: tuple[Path, ...] = ()
    network: JobNetwork = True
    tool_caches: tuple[Path, ...] = ()


@dataclass(frozen=True, slots=True)
class Isolation:
    """The isolation level in effect. `rejected` maps each stronger level to the reason why it is unavailable.

    If the configured level is `walled` and no sandbox is available, `accepts_jobs` is False. The machine's other roles
    are not affected.
    """

    confinement: Confinement
    rejected: Mapping[Level, str] = field(default_factory=dict[Level, str])
    requested: RequestedLevel = "host"
    accepts_jobs: bool = True
    shortfalls: Mapping[str, str] = field(default_factory=dict[str, str])
    """What jobs lack at `bwrap` on this machine, each with its remedy."""

    @property
    def level(self) -> Level:
        """The isolation level that applies to all jobs."""
        return self.confinement.level

    @property
    def description(self) -> str:
        """A description of what jobs can access at this level."""
        return f"{LEVEL_DESCRIPTIONS[self.level]}; network: {self.confinement.network_description}"

    def __str__(self) -> str:
        level = self.level if self.accepts_jobs else "none"
        return level + "".join(f"; {better} is not available: {reason}" for better, reason in self.rejected.items())

    @property
    def is_unwanted_host(self) -> bool:
        """Whether jobs have no sandbox although the owner has not chosen that."""
        return self.requested == "auto" and self.level == "host"

    @property
    def problem(self) -> str:
        """A warning for the machine's owner. Empty if jobs are sandboxed or the level was chosen explicitly."""
        reasons = "; ".join(f"{level}: {reason}" for level, reason in self.rejected.items())
        if not self.accepts_jobs:
            return (
                "this machine accepts no jobs: `isolation: walled` requires a sandbox, but none is available "
                f"({reasons})"
            )
        if self.is_unwanted_host:
            return f"jobs are not isolated and have all the permissions of the daemon's user ({reasons})"
        return ""

    @property
    def loss(self) -> str:
        """What jobs lose with a sandbox that is weaker than the best one. Empty if the level was chosen explicitly."""
        if self.problem or self.requested not in ("auto", "walled"):
            return ""
        if self.level == "landlock":
            return (
                "jobs cannot install packages, have no container engine of their own, and share this machine's ports, "
                f"because `bwrap` is not available: {self.rejected.get('bwrap')}"
            )
        return "; ".join(self.shortfalls)

    @property
    def remedy(self) -> str:
        """A hint that explains how to fix `problem` or `loss`."""
        if not self.rejected:
            remedies = "; ".join(self.shortfalls.values())
            return f"{remedies}{RESTART_ADVICE}. Or accept that: `isolation: bwrap`" if self.loss else ""
        fallback = "have the permissions of the daemon's user: `isolation: host`"
        if self.confinement.requires_private_network:
            fallback = "share the host's network: `job_network: true`"
        alternative = f". Or accept that jobs {fallback}" if self.problem else ""
        return f"{format_slirp_hint(self.confinement.slirp_program)}{RESTART_ADVICE}{alternative}"

    @property
    def labels(self) -> tuple[str, ...]:
        """The runner labels that this level lets a peer offer."""
        return (OFFLINE_LABEL,) if self.level == "bwrap" else ()

    def for_image(self) -> "Isolation":
        """Return the isolation without the shortfall that an image removes."""
        return replace(self, shortfalls={loss: fix for loss, fix in self.shortfalls.items() if loss != _NEEDS_IMAGE})

    def _list_hidden(self) -> tuple[str, ...]:
        return tuple(filter(os.path.isdir, self.confinement.hidden))  # some may have been created since startup

    def plan_job_network(self) -> NetworkPlan | None:
        """Return the private network that the next job will have, unless it is offline."""
        return replace(self.confinement, hidden=self._list_hidden()).network_plan

    def build_job_confinement(self, workspace: Workspace, limits: ResourceLimits, network: bool) -> Confinement:
        """Return the confinement for the job that uses `workspace`. Raise IsolationFailed if no jobs are accepted."""
        if not self.accepts_jobs:
            raise IsolationFailed(self.problem, self.remedy)
        base, job_dir = self.confinement, os.path.realpath(workspace.root)
        tmp = os.path.join(job_dir, workspace.system_temp.name)
        # A toolchain may have been removed since startup.
        overlay_dirs = tuple(path for path in base.overlay_dirs if os.path.isdir(path))
        shown = tuple(filter(os.path.exists, base.shown))
        online = base.network and network
        aliases = tuple((os.path.realpath(directory), path) for directory, path in workspace.mounts)
        if aliases and os.path.isdir(HOSTED_TOOL_CACHE):
            aliases += ((HOSTED_TOOL_CACHE, SHADOWED_TOOL_CACHE),)
        return replace(
            base,
            job_dir=job_dir,
            tmp=tmp,
            layers_dir=os.path.realpath(workspace.layers),
            shown=shown,
            links=tuple((path, target) for path, target in base.links if os.path.islink(path)),
            hidden=self._list_hidden(),
            overlay_dirs=overlay_dirs,
            aliases=aliases,
            account=_format_account(HOSTED_HOME if aliases else str(workspace.home)),
            limits=limits,
            network=online,
        )


def _format_account(home: str) -> str:
    """Return this user's line of /etc/passwd with another home, or an empty string if the format cannot hold that.

    ssh and Java look for their files there, and ignore HOME.
    """
    if ":" in home or "\n" in home:
        return ""
    user, group = os.geteuid(), os.getegid()
    try:
        entry = pwd.getpwuid(user)
    except KeyError:
        return f"runner:x:{user}:{group}::{home}:/bin/sh"
    return f"{entry.pw_name}:x:{user}:{entry.pw_gid}:{entry.pw_gecos}:{home}:{entry.pw_shell}"


def list_candidate_levels(requested: RequestedLevel) -> tuple[Level, ...]:
    """Return the acceptable levels, strongest first."""
    match requested:
        case "auto":
            return "bwrap", "landlock", "host"
        case "walled":
            return "bwrap", "landlock"
        case _:
            return (requested,)


def build_confinement(
    settings: IsolationSettings, work_dir: Path, search_path: str, is_strict: bool = False
) -> Confinement:
    """Build the confinement shared by all jobs: the directories to hide, and the paths to expose inside them.

    Toolchains, the directories on the search path, the programs in /tmp that those link to, and Python are exposed.
    """
    homes, host_homes = get_user_homes(), find_host_homes()
    # WSL appends the PATH of Windows, whose programs cannot run in a sandbox.
    program_dirs = [path for path in search_path.split(":") if path.startswith("/") and not is_below(path, host_homes)]
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    private_dirs = (*homes, *host_homes, runtime, str(work_dir), *map(str, settings.hidden))
    dirs_to_hide = (*_HIDDEN_DIRS, *private_dirs, *map(str, _find_data_dirs()))
    hidden = {os.path.realpath(path) for path in dirs_to_hide if path} - _NEVER_HIDDEN
    toolchains, read_only_paths = find_toolchain_dirs(homes, os.environ, is_strict)
    needed = (
        *map(str, (*settings.shown, *settings.tool_caches)),
        *map(find_installation_root, program_dirs),
        *(*toolchains, *read_only_paths),
        *list_runtime_paths(),
        os.path.dirname(os.path.realpath("/etc/resolv.conf")),
    )
    covered = hidden | PRIVATE_DIRS
    shown = {path for path in map(os.path.realpath, needed) if is_below(path, covered) and path not in covered}
    shown |= {path for path in _find_linked_programs(search_path) if not is_below(path, hidden | shown)}
    overlay_dirs = {path for path in map(os.path.realpath, toolchains) if os.stat(path).st_uid == os.geteuid()}
    overlay_dirs = {path for path in overlay_dirs if not is_below(path, overlay_dirs)}
    shown -= {path for path in shown if is_below(path, overlay_dirs)}  # exposed through the enclosing overlay
    if os.geteuid() == 0:
        system_dirs = {path for path in _SYSTEM_DIRS if os.path.isdir(path) and not os.path.islink(path)}
        # The overlay of a system directory does not extend into the directories that are hidden inside it.
        overlay_dirs = {path for path in overlay_dirs if is_below(path, covered) or not is_below(path, system_dirs)}
        overlay_dirs |= system_dirs
    # A tool cache may be created later, and it needs an overlay of its own even if a system directory contains it.
    tool_caches = {str(path) for path in settings.tool_caches if not os.path.isdir(path) or os.access(path, os.W_OK)}
    overlay_dirs |= tool_caches - covered
    shown |= tool_caches - covered
    slirp_program, divert_program = _select_network_programs(settings, search_path)
    return Confinement(
        shown=tuple(sorted(shown)),
        hidden=tuple(sorted(hidden)),
        overlay_dirs=tuple(sorted(overlay_dirs)),
        links=tuple(sorted(find_runtime_links().items())),
        network=bool(settings.network),
        subordinate=read_subordinate_ids(),
        is_strict=is_strict,
        slirp_program=slirp_program,
        divert_program=divert_program,
    )


def _select_network_programs(settings: IsolationSettings, search_path: str) -> tuple[str | None, str | None]:
    """Return the values of `Confinement.slirp_program` and `Confinement.divert_program`."""
    if settings.network == "own":
        return find_system_program(SLIRP_PROGRAM, search_path), None
    has_namespaces = "bwrap" in list_candidate_levels(settings.level)
    if settings.network is not True or not has_namespaces or not os.access(TUN_DEVICE, os.R_OK | os.W_OK):
        return None, None
    slirp, nft = (find_system_program(name, search_path) for name in (SLIRP_PROGRAM, FIREWALL_PROGRAM))
    return (slirp, nft) if slirp and nft else (None, None)


def find_shortfalls(settings: IsolationSettings, confinement: Confinement, wanted: Confinement) -> dict[str, str]:
    """Return `Isolation.shortfalls` for the `confinement` that works, which was derived from `wanted`."""
    shortfalls: dict[str, str] = {}
    if confinement.level != "bwrap":
        return shortfalls
    if settings.network is True and not confinement.slirp_program:
        remedy = FALLBACK_HINT if wanted.slirp_program else format_package_command(*NETWORK_PACKAGES)
        has_tun = os.access(TUN_DEVICE, os.R_OK | os.W_OK)
        shortfalls["jobs have no private network, so they share this machine's ports"] = remedy if has_tun else TUN_HINT
    # Root's jobs keep the machine's IDs on its network, which is either chosen or already listed.
    if not confinement.subordinate and (os.geteuid() != 0 or confinement.slirp_program):
        shortfalls["jobs have no container engine of their own, and cannot act as other users"] = format_ids_remedy()
    if wanted.overlay_dirs and not confinement.overlay_dirs:
        shortfalls["jobs cannot install packages, because overlay mounts do not work here"] = OVERLAY_HINT
    elif os.geteuid() != 0 and not DPKG_STATUS.exists():
        shortfalls[_NEEDS_IMAGE] = "unless the coterie has an image, run `coterie image set ubuntu-latest`"
    return shortfalls


def find_system_program(name: str, search_path: str) -> str:
    """Return the path of a program, which may be missing from an ordinary user's PATH, or an empty string."""
    return shutil.which(name, path=f"{search_path}:/usr/sbin:/sbin") or ""


def _find_linked_programs(search_path: str) -> Iterator[str]:
    """Yield the executable files under /tmp and /var/tmp that symbolic links on the search path point to directly."""
    for directory in {os.path.realpath(path) for path in search_path.split(":") if path.startswith("/")}:
        with suppress(OSError), os.scandir(directory) as entries:  # PATH may list missing or unreadable directories
            for link in (entry for entry in entries if entry.is_symlink()):
                if "tmp/" not in (path := os.path.join(directory, os.readlink(link))):
                    continue  # /usr/bin has hundreds of links
                path = os.path.normpath(path)
                is_program = is_below(path, PRIVATE_DIRS) and os.path.isfile(path) and os.stat(path).st_mode & 0o111
                if is_program and os.path.realpath(path) == path:
                    yield path


def _find_data_dirs() -> Iterator[Path]:
    """Yield the default data directories, which hold keys and data, of every Coterie installation on this machine.

    Users from a directory service are skipped: there can be thousands, and accessing a home may trigger an automount.
    """
    yield SYSTEM_DATA_DIR
    bases = {get_user_data_dir().parent}
    with suppress(OSError):
        lines = _PASSWD_FILE.read_text(errors="surrogateescape").splitlines()
        homes = (fields[5] for line in lines if len(fields := line.split(":")) > 5)
        bases |= {Path(home) / _STATE_DIR for home in homes if home.startswith("/")}
    for base in bases:
        yield from (base / name for name in _DATA_DIRS)


def is_below(path: str, directories: Iterable[str]) -> bool:
    return any(path.startswith(directory + "/") for directory in directories)
