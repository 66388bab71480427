"""Upgrades one host. The new release is installed next to the old one, which runs until the host is drained."""

import re
import time
from pathlib import Path
from typing import Any, Final

from coterie.client.calls.client import Client
from coterie.features.fleet import host_program
from coterie.features.fleet.cluster import run_first_job, wait_until_online
from coterie.features.fleet.host import Host
from coterie.features.fleet.payload import Payload
from coterie.features.fleet.progress import Advice, Progress
from coterie.system.locations import SYSTEM_DATA_DIR
from coterie_protocols.errors import UserError

_IS_ACTIVE: Final = ("systemctl", "--user", "is-active", "coterie")
IDLE_POLL_S: Final = 2.0
_MANUAL_STEPS: Final = (
    "on that machine, run `coterie peer drain`, install the new release as you did the old one, and restart the "
    "daemon; for the system service, that is `sudo coterie service install`"
)


def upgrade_host(host: Host, client: Client | None, payload: Payload, progress: Progress) -> None:
    """`client` is this machine's daemon, if there is one. Raise UserError."""
    report = progress.reports[host.destination]
    status = _check(host, client, payload, progress)
    report.peer = status["peer"]
    progress.show(host.destination, "installing")
    host.install(payload)
    socket = ("--socket", host.facts["socket"])
    # The link changes last, so it tells a finished upgrade from an interrupted one.
    is_current = host.facts["linked_program"] == host.program and status["version"] == payload.version
    if not is_current:
        progress.show(host.destination, "draining")
        if status["draining"]:  # another request would cancel the owner's --keep
            _wait_until_idle(host)
        else:
            host.run_coterie("peer", "drain", *socket)
        progress.show(host.destination, "restarting")
        _replace_daemon(host, status["pid"])
        command = host.call(host_program.link, host.program)
        if command != "coterie":
            report.advice.append(Advice("`coterie` is another program there", host.format_command(f"{command} status")))
    host.facts = host.call(host_program.inspect)
    running = host.facts["status"] or {}
    if running.get("version") != payload.version:
        raise UserError(f"its daemon does not run {payload.version} after the restart", _MANUAL_STEPS)
    if running["draining"] and not status["draining"]:
        host.run_coterie("peer", "drain", "--end", *socket)
        host.facts = host.call(host_program.inspect)
    host.call(host_program.remove_other_releases, payload.name)
    host.close()
    progress.show(host.destination, "running a job")
    proof = "is running"
    if client is not None or "submit" in status["roles"]:
        client = client or Client(Path(str(host.remote_socket)))
        proof = run_first_job(client, wait_until_online(client, status["peer"], host))
    outcome = "was up to date" if is_current else f"upgraded from {status['version']} to {payload.version}"
    progress.show(host.destination, f"{outcome}, and {proof}", is_ok=True)


def _check(host: Host, client: Client | None, payload: Payload, progress: Progress) -> dict[str, Any]:
    """Return the daemon's status."""
    facts = host.facts
    status = facts["status"]
    if not status:
        hint = _MANUAL_STEPS if facts["has_system_service"] else f"run: coterie peer add {host.destination}"
        raise UserError("it has no running daemon that this user can reach", hint)
    if client is not None and status["coterie"] != client.status()["coterie"]:
        raise UserError("it belongs to another coterie", "run the command on a machine of that one")
    if _parse_version(status["version"]) > _parse_version(payload.version):
        raise UserError(f"it runs {status['version']}, which is newer than {payload.version}", "upgrade this machine")
    if facts["is_detached"]:
        return status
    if status["data_dir"] == str(SYSTEM_DATA_DIR) and facts["has_releases"]:
        progress.make_way_for_prompt()
        host.use_system_service()
    elif not (facts["has_user_service"] and host.call(host_program.succeeds, _IS_ACTIVE)):
        raise UserError(
            "its daemon was started neither by `peer add` nor by this user's `up -d` or service", _MANUAL_STEPS
        )
    return status


def _wait_until_idle(host: Host) -> None:
    """Like a drain, this lasts as long as the jobs, or until the user interrupts it."""
    while (host.call(host_program.inspect)["status"] or {}).get("running"):
        time.sleep(IDLE_POLL_S)


def _parse_version(text: str) -> list[int]:
    return list(map(int, re.findall(r"[0-9]+", text)))


def _replace_daemon(host: Host, pid: int) -> None:
    if host.facts["is_detached"]:
        host.call(host_program.replace_detached, host.program, host.facts["socket"], pid)
        return
    arguments = ("service", "install", *(() if host.is_system else ("--user",)))
    old_program = host.facts["linked_program"] if host.is_system else host.call(host_program.find_program, pid)
    command, stdin = host.elevate([host.program, *arguments])
    old_command, _ = host.elevate([old_program, *arguments])
    host.call(host_program.replace_service, command, old_command, stdin)
