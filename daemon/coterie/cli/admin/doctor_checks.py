"""The checks of `coterie doctor`. Each one measures one thing, judges it, and says how to mend it.

Those of this machine alone are in doctor_machine.py.
"""

import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from importlib.metadata import version
from pathlib import Path
from typing import Final, Literal

from coterie.cli.admin.doctor_machine import (
    Check,
    containers_check,
    data_checks,
    isolation_check,
    private_check,
    runners_check,
    toolchains_check,
)
from coterie.cli.workflow.targets import HTTP_NOT_FOUND
from coterie.client.calls.client import Client, DaemonNotRunning, Refused, find_client
from coterie.formats.documents import MemberDocument, StatusDocument
from coterie.settings.policy_setting import PolicyKeys
from coterie.settings.settings import Settings, load_settings
from coterie.settings.settings_file import read_network_key
from coterie.system.locations import default_data_dir
from coterie_protocols.errors import UserError

OPEN_FILES_WARN = 4096
OPEN_FILES_FAIL = 256
IMPORT_TIMEOUT_S = 60.0
LIBP2P_LOADS = """
from coterie.app.name_servers import do_without_name_servers
do_without_name_servers()
import libp2p, fastecdsa.curve
"""

RESOLV_CONF: Final = Path("/etc/resolv.conf")


def examine(socket: Path | None, data_dir: Path | None, config: Path | None) -> list[Check]:
    """Makes all checks, the daemon's own view of its data directory first."""
    client = find_client(socket)
    status, used, daemon = _daemon(client)
    checked, settings = _settings(config)
    configured = default_data_dir() if settings is None else settings.data_dir
    where = data_dir or used or configured
    return [
        checked,
        *data_checks(where, running=status is not None),
        *_socket(client, running=status is not None or daemon.level == "fail"),  # it may run, and refuse to answer
        daemon,
        *([] if status is None else _told_by(client)),
        _open_files(),
        *([] if settings is None else _jobs(settings, running=status is not None)),
        *([] if settings is None else policy_check(settings.policy, client.members()["members"] if status else ())),
        *_tools(),
        toolchains_check(),
        _libp2p(),
    ]


def _told_by(client: Client) -> Iterator[Check]:
    """Asks a daemon about itself and its coterie; one of an earlier version tells nothing."""
    try:
        yield from (Check(**each) for each in client.checks()["checks"])
    except Refused as refused:
        if refused.problem.get("status") != HTTP_NOT_FOUND:
            raise


def _jobs(settings: Settings, running: bool) -> Iterator[Check]:
    yield from network_key_check(settings)
    yield from name_server_check(settings)
    if not running:
        yield isolation_check(settings)
    yield containers_check(settings)
    yield from runners_check(settings)


def _settings(config: Path | None) -> tuple[Check, Settings | None]:
    try:
        settings = load_settings(config)
    except UserError as error:
        return Check("settings", "fail", error.message.replace("\n", "; "), error.hint or "mend the file"), None
    return Check("settings", "ok", str(config) if config else "valid"), settings


def _socket(client: Client, running: bool) -> Iterator[Check]:
    if not os.access(client.path, os.W_OK):
        return  # the next check says what that means
    if not running:
        yield Check("socket", "warn", f"{client.path} is left over", "`coterie up` replaces it")
        return
    yield private_check("socket", client.path, 0o660)  # `socket_group` opens it to a group


def _daemon(client: Client) -> tuple[StatusDocument | None, Path | None, Check]:
    """Its status, and the data directory that it uses, as far as it tells."""
    try:
        status = client.status()
    except DaemonNotRunning as error:
        return None, None, Check("daemon", "warn", error.message, error.hint)
    except UserError as error:
        told = error.problem.get("data_dir") if isinstance(error, Refused) else None
        return None, Path(told) if told else None, Check("daemon", "fail", error.message, error.hint)
    own, runs, used = version("coterie"), status["version"], Path(status["data_dir"])
    if runs != own:
        return status, used, Check("daemon", "warn", f"version {runs}, this is {own}", "restart the daemon")
    return status, used, Check("daemon", "ok", f"process {status['pid']}, version {own}")


def _open_files() -> Check:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft >= OPEN_FILES_WARN:
        return Check("open files", "ok", f"{soft} allowed")
    level: Literal["warn", "fail"] = "fail" if soft < OPEN_FILES_FAIL else "warn"
    return Check("open files", level, f"{soft} allowed", f"ulimit -n {hard}, or LimitNOFILE= in the unit")


def _tools() -> Iterator[Check]:
    for tool, fix in (
        ("sh", "install a POSIX shell"),
        ("bash", "apt install bash: it is the default shell of steps"),
        ("python3", "apt install python3: for steps with `shell: python`"),
        ("git", "apt install git: it tells what belongs to a source tree"),
    ):
        found = shutil.which(tool)
        level: Literal["ok", "warn", "fail"] = "ok" if found else ("fail" if tool in ("sh", "bash") else "warn")
        yield Check(tool, level, found or "not found", "" if found else fix)


def _libp2p() -> Check:
    try:
        done = subprocess.run(
            [sys.executable, "-c", LIBP2P_LOADS],
            capture_output=True,
            text=True,
            timeout=IMPORT_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return Check("libp2p", "fail", f"does not load within {IMPORT_TIMEOUT_S:g} s", "see what slows this machine")
    if done.returncode:
        last = (done.stderr.strip().splitlines() or ["it ended without a word"])[-1]
        return Check("libp2p", "fail", last, "reinstall: pip install --force-reinstall coterie")
    return Check("libp2p", "ok", f"{version('libp2p')}, Python {sys.version.split()[0]}")


def network_key_check(settings: Settings) -> Iterator[Check]:
    """Checks the key of a private network, where this peer is in one."""
    if (file := settings.network_key_file()) is None:
        return
    try:
        read_network_key(file)
    except UserError as error:
        yield Check("network key", "fail", error.message, error.hint or "copy the file of another member")
    else:
        yield private_check("network key", file, 0o600)


def name_server_check(settings: Settings, file: Path = RESOLV_CONF) -> Iterator[Check]:
    """Checks that there is a name server: without one the machine is most likely offline."""
    if settings.dns_server is not None:
        return
    try:
        named = any(line.split()[:1] == ["nameserver"] for line in file.read_text(errors="replace").splitlines())
    except OSError:
        named = False
    if not named:
        fix = "connect this machine to a network, or set dns_server; its own jobs run meanwhile"
        yield Check("name server", "warn", f"{file} names none: members are found by addresses alone", fix)


def policy_check(policy: PolicyKeys, members: Sequence[MemberDocument]) -> Iterator[Check]:
    """Tells which keys are set, and of which submitters no job is served. Without `members` nobody knows the latter."""
    keys = policy.model_dump()
    called = [name for member in members for name in (member["name"], member["peer"])]
    lost = [name for name in policy.submitters or () if called and called.count(name) != 1]
    if lost:
        told = [f"{'several members are' if name in called else 'no member is'} called {name}" for name in lost]
        yield Check("policy", "warn", "; ".join(told), "in `submitters`, write peer ids: coterie peer list --json")
    elif keys:
        yield Check("policy", "ok", f"the owner set {', '.join(keys)}")
