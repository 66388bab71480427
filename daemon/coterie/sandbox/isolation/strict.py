"""The strict sandbox, in which untrusted jobs run: `bwrap`, none of the owner's files, and a firewall."""

import os
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from coterie.sandbox.isolation.isolation import (
    FIREWALL_PROGRAM,
    NETWORK_PACKAGES,
    Confinement,
    Isolation,
    IsolationFailed,
    IsolationSettings,
    build_confinement,
    find_system_program,
    is_below,
)
from coterie.sandbox.isolation.probe import find_isolation
from coterie.sandbox.isolation.remedies import format_slirp_hint
from coterie.sandbox.isolation.runtime_paths import PYTHON_PARTS, is_user_prefix, list_runtime_paths
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.isolation.toolchains import (
    find_installation_root,
    find_package_dir,
    find_toolchain_dirs,
    list_toolchain_data,
)
from coterie.sandbox.network.network_config import TUN_DEVICE
from coterie.sandbox.processes.masking import PROGRAM_DIRS
from coterie.system.locations import get_user_homes
from coterie.system.packages import format_package_command
from coterie_protocols.policy import SandboxGap

UNTRUSTED_DECLINED: Final = "; jobs from forks and Dependabot are declined"
"""Starts the part of an isolation's description that says why the strict sandbox is unavailable."""
CERTIFICATE_VARIABLES: Final = (
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "NODE_EXTRA_CA_CERTS", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"),
    *("GIT_SSL_CAINFO", "PIP_CERT", "AWS_CA_BUNDLE"),
)


@dataclass(frozen=True, slots=True)
class StrictSettings:
    """What the owner allows in the strict sandbox: `shown` directories, and `reachable` hosts and networks.

    `hidden` files and directories are private even if they are inside a system directory or a toolchain.
    """

    shown: tuple[Path, ...] = ()
    reachable: tuple[str, ...] = ()
    hidden: tuple[Path, ...] = ()


@dataclass(frozen=True, slots=True)
class StrictUnavailable:
    """Why this machine cannot provide the strict sandbox. Other members learn only the `gap`."""

    gap: SandboxGap
    reason: str
    remedy: str


async def find_strict_isolation(
    settings: IsolationSettings,
    strict: StrictSettings,
    env: Mapping[str, str],
    supervisors: Supervisors,
    work_dir: Path,
) -> Isolation | StrictUnavailable:
    """Probe the strict sandbox. It does not depend on the level that is configured for other jobs."""
    settings = replace(settings, level="bwrap", shown=strict.shown, network="own" if settings.network else False)
    confinement = build_strict_confinement(settings, work_dir, env)
    if confinement.slirp_program == "" or confinement.firewall_program == "":
        remedy = format_package_command(*NETWORK_PACKAGES)
        return StrictUnavailable("packages", "slirp4netns or nft is not installed", remedy)
    if confinement.network and not os.access(TUN_DEVICE, os.R_OK | os.W_OK):
        remedy = f"give the daemon access to {TUN_DEVICE} (for the system service: sudo coterie service install)"
        return StrictUnavailable("tun", f"the daemon cannot open {TUN_DEVICE}", remedy)
    try:
        return await find_isolation(settings, confinement, supervisors, work_dir)
    except IsolationFailed as error:
        return StrictUnavailable("kernel", error.message, format_slirp_hint(None))


def build_strict_confinement(settings: IsolationSettings, work_dir: Path, env: Mapping[str, str]) -> Confinement:
    """Build the confinement of untrusted jobs. Besides the system directories, they see only its `shown` paths."""
    search_path, homes = env.get("PATH", ""), get_user_homes()
    base = build_confinement(settings, work_dir, search_path, is_strict=True)
    programs = (find_installation_root(entry) for entry in search_path.split(":") if entry.startswith("/"))
    certificates = (env[name] for name in CERTIFICATE_VARIABLES if env.get(name, "").startswith("/"))
    # A PATH directory in a home has the owner's own scripts, unless it is part of a toolchain.
    shared = {
        path
        for path in (*map(find_package_dir, map(os.path.realpath, programs)), *map(os.path.realpath, certificates))
        if os.path.dirname(path) != "/" and not is_below(path, base.hidden)
    }
    toolchains, read_only_paths = find_toolchain_dirs(homes, is_strict=True)
    needed = (*settings.shown, *settings.tool_caches, *toolchains, *read_only_paths, *list_runtime_paths())
    paths = {*shared, *map(os.path.realpath, (*map(str, needed), "/etc/resolv.conf"))}
    paths -= {"/", "/tmp", "/var/tmp", *base.hidden, *PROGRAM_DIRS}
    # The system directories are visible anyway, and showing a part of one would make that part read-only.
    shown = {path for path in paths if path in base.shown or not is_below(path, PROGRAM_DIRS)}
    overlays = shown & set(base.overlay_dirs)
    shown = overlays | {path for path in shown if not is_below(path, overlays)}
    firewall_program = find_system_program(FIREWALL_PROGRAM, search_path)
    return replace(base, shown=tuple(sorted(shown)), firewall_program=firewall_program if base.network else None)


def hide_owners_data(confinement: Confinement, strict: StrictSettings) -> Confinement:
    """Hide the owner's data inside the directories that the sandbox shows. Call this before each job."""
    data = map(str, (*strict.hidden, *list_toolchain_data(get_user_homes()), *_list_paths_beside_python()))
    paths = set(map(os.path.realpath, data)) - set(map(os.path.realpath, strict.shown))
    exposed = {path for path in paths if os.path.exists(path) and is_below(path, (*PROGRAM_DIRS, *confinement.shown))}
    directories = set(filter(os.path.isdir, exposed))
    return replace(
        confinement,
        hidden=tuple(sorted({*confinement.hidden, *directories})),
        token_files=tuple(sorted({*confinement.token_files, *exposed - directories})),
    )


def _list_paths_beside_python() -> Iterator[Path]:
    """Yield what the owner has added to Coterie's virtual environment, and the scripts beside a Python in ~/.local."""
    paths: list[Path] = []
    if sys.prefix != sys.base_prefix:
        paths += (path for path in Path(sys.prefix).glob("*") if path.name not in PYTHON_PARTS)
    for prefix in filter(is_user_prefix, {sys.prefix, sys.base_prefix}):
        paths += (path for path in Path(prefix).glob("bin/*") if not path.name.startswith("python"))
    needed = [Path(path).resolve() for path in list_runtime_paths()]
    for path in paths:
        # A link may lead to a toolchain, and the environment of an editable installation may contain its source.
        if not path.is_symlink() and not any(directory.is_relative_to(path.resolve()) for directory in needed):
            yield path
