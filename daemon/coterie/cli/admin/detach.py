"""Starts or restarts a daemon that runs in another process, and waits until it responds."""

import os
import select
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from coterie.app.detached_daemon import LOG_FILE, START_TIMEOUT_S, read_start_failure, start_detached
from coterie.cli.options import get_client
from coterie.cli.render.output import print_message, print_success
from coterie.client.calls.client import Client, DaemonNotRunning, RequestRejected
from coterie.formats.documents import StatusDocument, StoppingDocument
from coterie.sandbox.processes.process_calls import open_pidfd
from coterie.system.stop_times import DAEMON_STOP_S_MAX
from coterie_protocols.errors import TryLater, UserError

POLL_INTERVAL_S: Final = 0.1
ADMISSION_TIMEOUT_S: Final = 20.0
RESTART_TIMEOUT_S: Final = DAEMON_STOP_S_MAX + START_TIMEOUT_S

Announcer = Callable[[StatusDocument], None]


def _announce_start(status: StatusDocument) -> None:
    print_success(f"{status['name']} is up")


def start_in_background(
    config: Path | None,
    overrides: Mapping[str, object],
    log_file: Path | None = None,
    announce: Announcer = _announce_start,
) -> None:
    """Start the daemon unless it is running. Call `announce` once it is a member."""
    from coterie.app.install.systemd import Systemd
    from coterie.settings.settings import load_settings

    settings = load_settings(config, overrides)
    client = Client(settings.socket)
    if is_running(client):
        print_message("the daemon is already running")
        if overrides.keys() - {"socket", "data_dir"}:
            raise UserError("the options were not applied", "run `coterie down` first, or use `coterie config set`")
        return
    log_file = (log_file or settings.data_dir / LOG_FILE).absolute()
    start_offset = os.path.getsize(log_file) if os.path.exists(log_file) else 0
    pid = start_detached(list(_format_options({"config": config, **overrides})), log_file)
    try:
        report_start(client, pid, announce)
    except UserError:  # it has exited, for example because its invitation was rejected
        raise read_start_failure(log_file, start_offset) from None
    print_message(f"started the daemon as process {pid}; its log is {log_file}")
    at_boot = "; to start it at boot: coterie service install --user" if Systemd(user=True).is_running() else ""
    print_message(f"to stop it: coterie down{at_boot}")


def report_start(client: Client, pid: int, announce: Announcer = lambda _: None) -> None:
    """Warn if a daemon that has just started is not admitted, or has a weaker sandbox. Raise UserError if it exits.

    A daemon probes the sandbox only after its admission, so this waits for that.
    """
    try:
        status = _wait_for_status(client, pid, ADMISSION_TIMEOUT_S)
    except TryLater as error:  # the daemon keeps trying to reach a member
        print_message(f"warning: {error.message}\nhint: {error.hint}")
    else:
        announce(status)
        _warn_about_isolation(status)


def _warn_about_isolation(status: StatusDocument) -> None:
    """Say what jobs lose if a daemon that has just started has less than the best sandbox."""
    isolation = status["isolation"]
    if not isolation:
        return
    if warning := isolation["problem"] or isolation["loss"]:
        print_message(f"warning: {warning}\nfix: {isolation['remedy']}")


def _format_options(overrides: Mapping[str, object]) -> Iterator[str]:
    from coterie.settings.settings import OPTION_NAMES

    for name, values in overrides.items():
        for value in values if isinstance(values, tuple) else () if values is None else (values,):
            yield f"{OPTION_NAMES.get(name, '--' + name.replace('_', '-'))}={value}"


def is_running(client: Client) -> bool:
    """Return whether a daemon responds on the socket of `client`."""
    try:
        client.status()
    except DaemonNotRunning:
        return False
    except RequestRejected:  # for example, because the daemon is waiting for admission
        return True
    return True


def restart_daemon(socket: Path | None) -> StatusDocument:
    """Restart the daemon, warn if it has a weaker sandbox, and return its new status."""
    client = get_client(socket)
    client.on_warning = lambda _: None  # the warning would ask for this restart
    stopping: StoppingDocument = client.post("/v1/restart")
    status = _wait_for_status(client, stopping["pid"], RESTART_TIMEOUT_S, is_restarting=True)
    _warn_about_isolation(status)
    return status


def _wait_for_status(client: Client, pid: int, timeout_s: float, *, is_restarting: bool = False) -> StatusDocument:
    """Poll the daemon until it reports its status. Raise UserError if it exits, and TryLater after `timeout_s`.

    A restart keeps the process ID, so only the uptime tells the new daemon from the old one.
    """
    started_at, reason, hint = time.monotonic(), "it is still stopping", None
    exit_error = UserError("the daemon has exited", "see its log, or start it in the foreground: coterie up")
    try:
        process = open_pidfd(pid)
    except ProcessLookupError:
        raise exit_error from None
    try:
        while time.monotonic() - started_at < timeout_s:
            try:
                status = client.status()
            except RequestRejected as error:
                reason, hint = error.message, error.hint
                waited_s = error.problem.get("uptime_s", 0)  # for admission
                if is_restarting and ADMISSION_TIMEOUT_S <= waited_s < time.monotonic() - started_at:
                    raise TryLater(f"the daemon has restarted, but is {reason}", hint) from None
            except UserError as error:
                reason, hint = error.message, None
            else:
                if not is_restarting or status["uptime_s"] < time.monotonic() - started_at:
                    return status
            if select.select([process], [], [], POLL_INTERVAL_S)[0]:
                raise exit_error
    finally:
        os.close(process)
    raise TryLater(f"the daemon is not ready after {timeout_s:g} s: {reason}", hint or "check it with: coterie status")
