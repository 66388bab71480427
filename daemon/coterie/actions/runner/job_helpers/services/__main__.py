"""Controls the services of one job. The arguments of this module are `systemctl|service ARGUMENT...`.

The servers are processes of the job, so they have its files, network and limits, and end with it.
"""

import os
import shutil
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from coterie.actions.runner.job_helpers import as_root
from coterie.actions.runner.job_helpers.services.databases import MySql, PostgreSql, Redis
from coterie.actions.runner.job_helpers.services.installed import (
    Service,
    find_missing_package,
    find_service,
    normalize_name,
)
from coterie.actions.runner.job_helpers.services.processes import SEARCH_PATH, STATE_DIR, InitScript, get_log_file
from coterie.actions.runner.job_helpers.services.units import Unit, read_unit
from coterie.sandbox.hosted_paths import DOCKER_SOCKET
from coterie_protocols.errors import UserError

INACTIVE: Final = 3
NOT_INSTALLED: Final = 5
"""The exit codes of systemctl(1)."""
LOG_BYTES_MAX: Final = 4096
_ACTIONS: Final = {
    **{verb: verb for verb in ("start", "stop", "restart", "reload", "status", "is-active")},
    **dict.fromkeys(("reload-or-restart", "force-reload"), "restart"),
    **dict.fromkeys(("enable", "disable", "mask", "unmask", "daemon-reload", "daemon-reexec", "reset-failed"), ""),
}
"""What each verb does. A job never boots and reads units whenever it needs them, so some verbs have no effect."""
_ACTIONS_NOW: Final = {"enable": "start", "disable": "stop", "mask": "stop"}
_VALUE_OPTIONS: Final = ("-n", "--lines", "-o", "--output", "-t", "--type", "-p", "--property")
_ENGINE_SERVICES: Final = ("docker", "docker.socket", "containerd")


@dataclass(frozen=True, slots=True)
class Request:
    """A value of `_ACTIONS`, and the services to apply it to."""

    action: str
    names: Sequence[str]
    is_quiet: bool = False


def parse_request(program: str, arguments: Sequence[str]) -> Request | None:
    """Return what a command line asks for, or None if it is not supported."""
    values = {index + 1 for index, word in enumerate(arguments) if word in _VALUE_OPTIONS}
    operands = [word for index, word in enumerate(arguments) if not word.startswith("-") and index not in values]
    verb, *names = (operands[1::-1] if program == "service" else operands) or [""]
    if verb not in _ACTIONS or "--user" in arguments or (_ACTIONS[verb] and not names):
        return None
    action = _ACTIONS_NOW.get(verb, _ACTIONS[verb]) if "--now" in arguments else _ACTIONS[verb]
    return Request(action, [normalize_name(name) for name in names], not {"-q", "--quiet"}.isdisjoint(arguments))


def main() -> int:
    program, *arguments = sys.argv[1:]
    if as_root.REMEDY_VARIABLE not in os.environ:  # anywhere else, the changes would be the machine's
        return as_root.report_error(program, "this command works only in a job at the isolation level `bwrap`")
    if (request := parse_request(program, arguments)) is None:
        if original := shutil.which(program, path=SEARCH_PATH):
            os.execv(original, (program, *arguments))
        return as_root.report_error(program, f"jobs have no systemd, and can use only {', '.join(_ACTIONS)}")
    as_root.become_root()
    os.umask(0o022)
    codes = [_apply(program, request, name) for name in request.names if request.action]
    return min(codes) if request.action == "is-active" else max(codes, default=0)


def _apply(program: str, request: Request, name: str) -> int:
    """Apply the request to one service, and return the exit code."""
    action, service = request.action, find_service(name)
    is_query = action in ("status", "is-active")
    if name in _ENGINE_SERVICES:  # the job's own engine starts on first use
        is_active, problem = os.path.exists(DOCKER_SOCKET), "the job has no container engine; see `coterie doctor`"
    elif service is None:
        is_active, problem = False, f"it is not installed; run `sudo apt-get install {find_missing_package(name)}`"
    elif not as_root.may_change_machine():
        is_active, problem = False, f"jobs do not have root privileges on this machine; {as_root.OVERLAY_HINT}"
    else:
        try:
            is_active, problem = _control(service, action), ""
        except (UserError, OSError, ValueError) as error:  # ValueError: unbalanced quotes in a unit
            print(_read_log(service.name), end="", file=sys.stderr)
            reason = error.message if isinstance(error, UserError) else error
            return as_root.report_error(program, f"cannot {'query' if is_query else action} {name}: {reason}")
    if is_query:
        _print_state(request, name, is_active, _read_log(service.name) if service else "")
        return 0 if is_active else INACTIVE
    # Workflows stop the services of GitHub's image to free their ports, so a missing one is no error.
    if problem and not is_active and action != "stop":
        return as_root.report_error(program, f"cannot {action} {name}: {problem}", 1 if service else NOT_INSTALLED)
    return 0


def _control(service: Service, action: str) -> bool:
    """Apply an action. For a query, return whether the service is active."""
    STATE_DIR.mkdir(exist_ok=True)
    controller = _create_controller(service)
    if action in ("stop", "restart"):
        controller.stop()
    if action in ("start", "restart"):
        controller.start()
    if action == "reload":
        controller.reload()
    return action in ("status", "is-active") and controller.is_active()


def _create_controller(service: Service) -> Unit | InitScript:
    match service.name:
        case "postgresql" if service.init_script:
            return PostgreSql(service.name, service.init_script)
        case "mariadb" | "mysql" | "mysqld":
            return MySql(service.name)
        case "redis-server" | "redis":
            return Redis(service.name)
        case name if service.unit_file:
            return Unit(name, read_unit(name, service.unit_file))
        case name:
            return InitScript(name, service.init_script)


def _print_state(request: Request, name: str, is_active: bool, log: str) -> None:
    if request.action == "status":
        print(f"{name}.service\n     Active: {'active (running)' if is_active else 'inactive (dead)'}\n\n{log}", end="")
    elif not request.is_quiet:
        print("active" if is_active else "inactive")


def _read_log(name: str) -> str:
    """Return the end of a service's output."""
    try:
        with get_log_file(name).open("rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - LOG_BYTES_MAX))
            return "".join(f"{line}\n" for line in file.read().decode(errors="replace").splitlines())
    except FileNotFoundError:
        return ""


if __name__ == "__main__":
    sys.exit(main())
