"""The checks of `coterie doctor`. Each measures one thing, rates it, and suggests a fix.

Checks of the data directory, disk and isolation are in doctor_machine.py. Features add their own.
"""

import os
import resource
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path
from typing import Final, Literal

from coterie.cli.admin.doctor_machine import (
    JOIN_HINT,
    Check,
    check_data_dir,
    check_job_isolation,
    check_permissions,
    check_runner_programs,
    check_toolchains,
)
from coterie.client.calls.client import Client, DaemonNotRunning, RequestRejected, find_client
from coterie.features import load_entries
from coterie.formats.documents import ChecksDocument, MemberDocument, StatusDocument
from coterie.settings.policy_setting import PolicyConfig
from coterie.settings.settings import Settings, load_settings
from coterie.settings.settings_file import read_network_key
from coterie.settings.suspicious_values import find_suspicious_values
from coterie.system.locations import get_default_data_dir, may_exist
from coterie.system.packages import format_package_command
from coterie_protocols.errors import UserError

OPEN_FILES_WARN = 1024  # the usual default, and four times the limit on connections
OPEN_FILES_FAIL = 256
IMPORT_TIMEOUT_S = 60.0
LIBP2P_IMPORT_SCRIPT = """
from coterie.app.name_servers import patch_dns_resolver
patch_dns_resolver()
import coterie.node.network, libp2p
"""

RESOLV_CONF: Final = Path("/etc/resolv.conf")


def run_checks(socket: Path | None, data_dir: Path | None, config: Path | None) -> list[Check]:
    """Run all checks. The data directory defaults to the one that the running daemon reports."""
    client = find_client(socket)
    status, daemon_dir, daemon = _check_daemon(client)
    settings_check, settings = _check_settings(config)
    configured_dir = get_default_data_dir() if settings is None else settings.data_dir
    directory = data_dir or daemon_dir or configured_dir
    data_checks = list(check_data_dir(directory, running=status is not None))
    failed = next((check for check in data_checks if check.level == "fail"), None)
    if failed and status is None and daemon.level == "warn":  # starting the daemon would fail too
        daemon = replace(daemon, fix=f"first fix the failed check: {failed.name}")
    elif status is None and daemon.level == "warn" and not socket and not any(map(may_exist, (directory, client.path))):
        daemon = Check("daemon", "ok", f"not set up yet; next: {JOIN_HINT}")
    return [
        settings_check,
        *data_checks,
        # The daemon may be running but failing requests.
        *_check_socket(client, running=status is not None or daemon.level == "fail"),
        daemon,
        *([] if status is None else _fetch_daemon_checks(client)),
        _check_open_files(),
        *([] if settings is None else _check_job_settings(settings, running=status is not None)),
        *([] if settings is None else check_policy(settings.policy, client.members()["members"] if status else ())),
        *_check_tools(),
        check_toolchains(),
        _check_libp2p(),
        *([] if settings is None else _check_workflows(settings, client if status else None)),
    ]


def _fetch_daemon_checks(client: Client) -> Iterator[Check]:
    """Yield the results of the daemon's own health checks."""
    document: ChecksDocument = client.get("/v1/checks", recheck=True)
    yield from (Check(**fields) for fields in document["checks"])


def _check_job_settings(settings: Settings, running: bool) -> Iterator[Check]:
    yield from check_network_key(settings)
    yield from check_name_server(settings)
    if not running:
        yield check_job_isolation(settings)
    yield from (check(settings) for check in load_entries(lambda feature: feature.machine_check))
    yield from check_runner_programs(settings)


def _check_workflows(settings: Settings, client: Client | None) -> Iterator[Check]:
    for check in load_entries(lambda feature: feature.workflow_checks):
        yield from check(settings, client)


def _check_app_key(app_id: str, path: Path, host: str) -> Check | None:
    from coterie.forge.credentials.app_key import APP_HOST_HINT, read_app_key
    from coterie.system.wall_clock import unix_ms

    try:
        read_app_key(app_id, path, unix_ms)
    except UserError as error:
        return Check("settings", "warn", f"the GitHub App cannot be used: {error.message}", error.hint or "")
    if path.stat().st_mode & stat.S_IROTH:
        return Check("settings", "warn", "other users can read the GitHub App's key", f"run `chmod o-r {path}`")
    if not host:
        problem = "the GitHub App's credentials are sent to every GitHub host that this machine polls"
        return Check("settings", "warn", problem, APP_HOST_HINT)
    return None


def _check_settings(config: Path | None) -> tuple[Check, Settings | None]:
    try:
        settings = load_settings(config)
    except UserError as error:
        return Check(
            "settings",
            "fail",
            error.message.replace("\n", "; "),
            error.hint or "fix the settings file",
        ), None
    github = settings.github
    if github.app_key and (problem := _check_app_key(github.app_id, github.app_key, github.app_host)):
        return problem, settings
    if warnings := list(find_suspicious_values(settings)):
        return Check(
            "settings", "warn", "; ".join(warnings), "correct it with `coterie config set NAME VALUE`"
        ), settings
    return Check("settings", "ok", str(config) if config else "valid"), settings


def _check_socket(client: Client, running: bool) -> Iterator[Check]:
    if not os.access(client.path, os.W_OK):
        return  # The daemon check reports this.
    if not running:
        yield Check("socket", "warn", f"{client.path} is stale", "`coterie up` replaces it")
        return
    yield check_permissions("socket", client.path, 0o660)  # `socket_group` grants group access


def _check_daemon(client: Client) -> tuple[StatusDocument | None, Path | None, Check]:
    """Return the daemon's status and data directory, if available, and the resulting check."""
    warnings: list[str] = []
    client.on_warning = warnings.append
    try:
        status = client.status()
    except DaemonNotRunning as error:
        return None, None, Check("daemon", "warn", error.message, error.hint)
    except UserError as error:
        reported_dir = error.problem.get("data_dir") if isinstance(error, RequestRejected) else None
        return None, Path(reported_dir) if reported_dir else None, Check("daemon", "fail", error.message, error.hint)
    cli_version, daemon_version, data_dir = version("coterie"), status["version"], Path(status["data_dir"])
    if daemon_version != cli_version:
        return (
            status,
            data_dir,
            Check("daemon", "warn", f"version {daemon_version}, but the CLI is {cli_version}", "run `coterie restart`"),
        )
    if warnings:
        return status, data_dir, Check("daemon", "warn", warnings[0])
    return status, data_dir, Check("daemon", "ok", f"process {status['pid']}, version {cli_version}")


def _check_open_files() -> Check:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft >= OPEN_FILES_WARN:
        return Check("open files", "ok", f"{soft} allowed")
    level: Literal["warn", "fail"] = "fail" if soft < OPEN_FILES_FAIL else "warn"
    return Check("open files", level, f"{soft} allowed", f"ulimit -n {hard}, or LimitNOFILE= in the unit")


def _check_tools() -> Iterator[Check]:
    for tool, fix in (
        ("sh", "install a POSIX shell"),
        ("bash", f"{format_package_command('bash')} (the default shell for steps)"),
        ("python3", f"{format_package_command('python3')} (needed for `shell: python`)"),
        ("git", f"{format_package_command('git')} (needed to list the files of a source tree)"),
    ):
        path = shutil.which(tool)
        level: Literal["ok", "warn", "fail"] = "ok" if path else ("fail" if tool in ("sh", "bash") else "warn")
        yield Check(tool, level, path or "not found", "" if path else fix)


def _check_libp2p() -> Check:
    try:
        process = subprocess.run(
            [sys.executable, "-c", LIBP2P_IMPORT_SCRIPT],
            capture_output=True,
            text=True,
            timeout=IMPORT_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return Check(
            "libp2p", "fail", f"import timed out after {IMPORT_TIMEOUT_S:g} s", "check the load on this machine"
        )
    if process.returncode:
        last_line = (process.stderr.strip().splitlines() or ["the import failed with no output"])[-1]
        return Check("libp2p", "fail", last_line, "reinstall Coterie; in a source checkout: make clean install")
    return Check("libp2p", "ok", f"{version('libp2p')}, Python {sys.version.split()[0]}")


def check_network_key(settings: Settings) -> Iterator[Check]:
    """Check the private network key, if one is configured."""
    if (file := settings.find_network_key_file()) is None:
        return
    try:
        read_network_key(file)
    except UserError as error:
        yield Check("network key", "fail", error.message, error.hint or "copy the key file from another machine")
    else:
        yield check_permissions("network key", file, 0o600)


def check_name_server(settings: Settings, file: Path = RESOLV_CONF) -> Iterator[Check]:
    """Check that a name server is configured. A machine without one is probably offline."""
    if settings.dns_server is not None:
        return
    try:
        has_name_server = any(
            line.split()[:1] == ["nameserver"] for line in file.read_text(errors="replace").splitlines()
        )
    except OSError:
        has_name_server = False
    if not has_name_server:
        fix = "connect this machine to a network, or set dns_server; local jobs are not affected"
        yield Check("name server", "warn", f"none in {file}: machines can be reached only by IP address", fix)


def check_policy(policy: PolicyConfig, members: Sequence[MemberDocument]) -> Iterator[Check]:
    """Report the configured policy keys, and warn about `submitters` that do not match exactly one member.

    Submitters are not checked if `members` is empty.
    """
    keys = policy.model_dump()
    identifiers = [name for member in members for name in (member["name"], member["peer"])]
    unresolved = [name for name in policy.submitters or () if identifiers and identifiers.count(name) != 1]
    if unresolved:
        problems = [
            f"{'several machines are' if name in identifiers else 'no machine is'} named {name}" for name in unresolved
        ]
        yield Check("policy", "warn", "; ".join(problems), "use peer IDs in `submitters`: coterie peer list --json")
    elif keys:
        yield Check("policy", "ok", f"configured: {', '.join(keys)}")
