"""A systemctl wrapper, the service's status report, and the next steps shown after installation."""

import grp
import os
import pwd
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.app.install.paths import ACCOUNT, ServicePaths
from coterie.settings.settings_file import read_settings_file
from coterie.system.locations import UNIT_NAME
from coterie_protocols.errors import TryLater, UserError

if TYPE_CHECKING:
    from coterie.app.init_and_join import MembershipRecord

_BOOTED: Final = Path("/run/systemd/system")
"""Exists if the system was booted with systemd. See sd_booted(3)."""
_LOG_LINES: Final = 8


class Systemd:
    """The system's service manager or, with `user`, the current user's service manager."""

    def __init__(self, user: bool) -> None:
        self._options = ("--user",) if user else ()
        self._log = "--user-unit" if user else "--unit"

    def is_running(self) -> bool:
        """Return False in a container or an image build, where units can be installed but not started."""
        return _BOOTED.is_dir()

    def call(self, *arguments: str) -> str:
        """Run `systemctl` and return its output. Raise UserError with its error message on failure."""
        process = self._systemctl(*arguments)
        if process.returncode:
            raise UserError(f"systemctl {' '.join(arguments)} failed: {process.stderr.strip()}", self._format_hint())
        return process.stdout

    def get_properties(self, *names: str) -> dict[str, str]:
        """Return properties of the service. All are empty if systemd does not know the unit."""
        lines = self._systemctl("show", UNIT_NAME, f"--property={','.join(names)}").stdout.splitlines()
        properties = dict(line.split("=", 1) for line in lines if "=" in line)
        return {name: properties.get(name, "") for name in names}

    def is_active(self) -> bool:
        """Return whether the service is running or starting."""
        return self.get_properties("ActiveState")["ActiveState"] in ("active", "activating", "reloading")

    def start(self, restart: bool) -> None:
        """Start or restart the service and wait until it is ready. Raise TryLater with its log on failure."""
        process = self._systemctl("restart" if restart else "start", UNIT_NAME)
        if process.returncode == 0:
            return
        log = self._run("journalctl", f"{self._log}={UNIT_NAME}", f"--lines={_LOG_LINES}", "--output=cat")
        output = log.stdout.strip() or process.stderr.strip()
        raise TryLater(
            f"the service failed to start:\n{output}",
            f"fix the problem, then run: {self.format_command('restart coterie')}",
        )

    def format_command(self, arguments: str) -> str:
        """Return a systemctl command line for the user to run."""
        return f"systemctl --user {arguments}" if self._options else f"sudo systemctl {arguments}"

    def _systemctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self._run("systemctl", *self._options, *arguments)

    def _run(self, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                [program, *arguments],
                env=self._build_environ(),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                check=False,
            )
        except FileNotFoundError:
            raise UserError(
                "systemd is not available on this machine", "configure your service manager to run `coterie up`"
            ) from None

    def _build_environ(self) -> Mapping[str, str]:
        """Return the environment for systemd's commands.

        They need XDG_RUNTIME_DIR to find the user's service manager, but `su` and `sudo -u` remove that variable.
        """
        return {"XDG_RUNTIME_DIR": f"/run/user/{os.geteuid()}", **os.environ} if self._options else os.environ

    def _format_hint(self) -> str:
        if self._options:
            return "log in as this user with ssh or `machinectl shell NAME@`, not with su or sudo"
        return "see: systemctl status coterie"


NextStep = tuple[str, str]
"""A command and its description."""


def describe_service(paths: ServicePaths) -> dict[str, str]:
    """Return the service's state and paths. Fields that do not apply are empty."""
    start = f"{_sudo_prefix(paths)}coterie service install{_user_option(paths)}"
    if not paths.unit.exists():
        return {"state": "not installed", "start": start}
    properties = Systemd(paths.account is None).get_properties(
        "ActiveState", "StatusText", "UnitFileState", "ConditionResult"
    )
    state = properties["ActiveState"] or "unknown"
    if not _BOOTED.is_dir():
        start = "coterie up -d"
    return {
        "state": state,
        "start": "" if state == "active" else start,
        "status": properties["StatusText"] if state == "active" else "",
        "boot": properties["UnitFileState"],
        "unit": str(paths.unit),
        "settings": str(paths.settings),
        "data": str(paths.data_dir),
        "containers": "podman" if paths.containers.exists() else "",
        "users": f"root and the group {ACCOUNT}: {', '.join(_list_group_members()) or 'no members yet'}"
        if paths.account
        else "",
    }


def list_next_steps(paths: ServicePaths, membership: "MembershipRecord | None") -> list[NextStep]:
    """Return the commands to suggest after an installation."""
    install_command = f"{_sudo_prefix(paths)}coterie service install{_user_option(paths)}"
    if membership is None:
        return [
            (install_command, "creates a coterie and starts the daemon"),
            (f"{install_command} --join TOKEN", "joins an existing coterie"),
        ]
    steps = [(f"{_sudo_prefix(paths)}coterie peer list", "lists the machines in the coterie")]
    if "admin" in membership.roles:
        steps = [
            (
                f"{_sudo_prefix(paths)}coterie invite",
                f"prints a TOKEN; on the new machine, run: {install_command} --join TOKEN",
            )
        ]
        steps.append((f"{_sudo_prefix(paths)}coterie recovery new", "prints a key for regaining admin access"))
    invoking_user = os.environ.get("SUDO_USER", "root")
    if paths.account is None:
        if not Path("/var/lib/systemd/linger", _get_user_name()).exists():
            steps.append(
                (f"sudo loginctl enable-linger {_get_user_name()}", "keeps the daemon running when you log out")
            )
        return steps
    group = read_settings_file(paths.settings).values.get("socket_group") if paths.settings.exists() else ACCOUNT
    if not group:
        command = f"sudo coterie config set socket_group {ACCOUNT} --config {paths.settings} && sudo coterie restart"
        steps.append((command, f"lets members of the group {ACCOUNT} use the daemon without sudo"))
    if group == ACCOUNT and invoking_user not in _list_group_members():
        name = "NAME" if invoking_user == "root" else invoking_user
        steps.append((f"sudo usermod -aG {ACCOUNT} {name}", "allows use without sudo after the next login"))
    if shutil.which("podman") and not paths.containers.exists():
        steps.append(
            (f"{install_command} --containers", "lets jobs use podman, by granting the service more privileges")
        )
    return steps


def _list_group_members() -> list[str]:
    try:
        return grp.getgrnam(ACCOUNT).gr_mem
    except KeyError:
        return []


def _get_user_name() -> str:
    return pwd.getpwuid(os.geteuid()).pw_name


def _sudo_prefix(paths: ServicePaths) -> str:
    return "sudo " if paths.account else ""


def _user_option(paths: ServicePaths) -> str:
    return "" if paths.account else " --user"
