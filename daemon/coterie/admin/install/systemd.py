"""Speaks to systemd, reports the state of the service, and tells its owner the next steps."""

import grp
import os
import pwd
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.admin.install.place import ACCOUNT, ServicePlace
from coterie.system.locations import UNIT_NAME
from coterie_protocols.errors import TryLater, UserError

if TYPE_CHECKING:
    from coterie.app.founding import Founding

_BOOTED: Final = Path("/run/systemd/system")
"""This folder is there while systemd is the first process: sd_booted(3)."""
_LOG_LINES: Final = 8


class Systemd:
    """The manager of the machine's services, or with `user` that of one's own."""

    def __init__(self, user: bool) -> None:
        self._options = ("--user",) if user else ()
        self._log = "--user-unit" if user else "--unit"

    def runs(self) -> bool:
        """False in a container or an image that is being built, where units can be installed and not started."""
        return _BOOTED.is_dir()

    def call(self, *arguments: str) -> str:
        """Runs `systemctl` and returns its output. Raises UserError with its complaint."""
        ended = self._systemctl(*arguments)
        if ended.returncode:
            raise UserError(f"systemctl {' '.join(arguments)} failed: {ended.stderr.strip()}", self._hint())
        return ended.stdout

    def properties(self, *names: str) -> dict[str, str]:
        """Properties of our service; all are empty where systemd knows nothing of it."""
        lines = self._systemctl("show", UNIT_NAME, f"--property={','.join(names)}").stdout.splitlines()
        found = dict(line.split("=", 1) for line in lines if "=" in line)
        return {name: found.get(name, "") for name in names}

    def is_active(self) -> bool:
        """Tells whether our service runs, or tries to."""
        return self.properties("ActiveState")["ActiveState"] in ("active", "activating", "reloading")

    def start(self, again: bool) -> None:
        """Starts our service, `again` if it runs already, and waits until it answers. Raises TryLater with its log."""
        ended = self._systemctl("restart" if again else "start", UNIT_NAME)
        if ended.returncode == 0:
            return
        log = self._run("journalctl", f"{self._log}={UNIT_NAME}", f"--lines={_LOG_LINES}", "--output=cat")
        said = log.stdout.strip() or ended.stderr.strip()
        raise TryLater(f"the service does not start:\n{said}", f"mend that, then: {self.command('restart coterie')}")

    def command(self, words: str) -> str:
        """A line for people to type."""
        return f"systemctl --user {words}" if self._options else f"sudo systemctl {words}"

    def _systemctl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self._run("systemctl", *self._options, *arguments)

    def _run(self, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        try:
            return subprocess.run(
                [program, *arguments],
                env=self._environ(),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                check=False,
            )
        except FileNotFoundError:
            raise UserError("this machine has no systemd", "let its own service manager run `coterie up`") from None

    def _environ(self) -> Mapping[str, str]:
        """Adds the variable by which the own manager is found: `su` and `sudo -u` lose it."""
        return {"XDG_RUNTIME_DIR": f"/run/user/{os.geteuid()}", **os.environ} if self._options else os.environ

    def _hint(self) -> str:
        if self._options:
            return "log in as this user (ssh, or machinectl shell NAME@), not by su or sudo"
        return "see: systemctl status coterie"


Step = tuple[str, str]
"""A command, and what it does."""


def report_on(place: ServicePlace) -> dict[str, str]:
    """State and places of the service; empty values do not apply."""
    start = f"{_sudo(place)}coterie service install{_option(place)}"
    if not place.unit.exists():
        return {"state": "not installed", "start": start}
    found = Systemd(place.account is None).properties("ActiveState", "StatusText", "UnitFileState", "ConditionResult")
    state = found["ActiveState"] or "unknown"
    return {
        "state": state,
        "start": "" if state == "active" else start,
        "status": found["StatusText"] if state == "active" else "",
        "boot": found["UnitFileState"],
        "unit": str(place.unit),
        "settings": str(place.settings),
        "data": str(place.data_dir),
        "containers": "podman" if place.containers.exists() else "",
        "users": f"root, and the group {ACCOUNT}: {', '.join(_members()) or 'nobody yet'}" if place.account else "",
    }


def next_steps(place: ServicePlace, founding: "Founding | None") -> list[Step]:
    """The next steps after an installation."""
    again = f"{_sudo(place)}coterie service install{_option(place)}"
    if founding is None:
        return [(again, "founds a coterie and starts the daemon"), (f"{again} --join TOKEN", "joins one instead")]
    steps = [(f"{_sudo(place)}coterie peer list", "shows the machines of the coterie")]
    if "admin" in founding.roles:
        steps = [(f"{_sudo(place)}coterie invite", f"prints a TOKEN; then there: {again} --join TOKEN")]
        steps.append((f"{_sudo(place)}coterie recovery new", "prints a key for the day when all admins are lost"))
    person = os.environ.get("SUDO_USER", "root")
    if place.account is None:
        if not Path("/var/lib/systemd/linger", _own_name()).exists():
            steps.append((f"sudo loginctl enable-linger {_own_name()}", "keeps the daemon running when you log out"))
        return steps
    if person not in _members():
        name = "NAME" if person == "root" else person
        steps.append((f"sudo usermod -aG {ACCOUNT} {name}", "lets a user do without sudo, after a new login"))
    if shutil.which("podman") and not place.containers.exists():
        steps.append((f"{again} --containers", "lets jobs use podman, which takes privileges that the service lacks"))
    return steps


def _members() -> list[str]:
    try:
        return grp.getgrnam(ACCOUNT).gr_mem
    except KeyError:
        return []


def _own_name() -> str:
    return pwd.getpwuid(os.geteuid()).pw_name


def _sudo(place: ServicePlace) -> str:
    return "sudo " if place.account else ""


def _option(place: ServicePlace) -> str:
    return "" if place.account else " --user"
