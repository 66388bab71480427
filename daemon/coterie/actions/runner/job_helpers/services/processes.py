"""Runs the commands of a service, detached from the step that asked for them."""

import os
import pwd
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.as_root import SUBUID_HINT
from coterie_protocols.errors import UserError

STATE_DIR: Final = Path("/home/.services")
"""The logs and databases of the job's services. Unlike /var/lib, /home is never a read-only mount of the machine."""
COMMAND_S_MAX: Final = 300.0
SEARCH_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def get_log_file(service: str) -> Path:
    return STATE_DIR / f"{service}.log"


def find_account(user: str) -> pwd.struct_passwd:
    """Return the account for a name or UID. Raise UserError if the job cannot run programs as that user."""
    try:
        account = pwd.getpwuid(int(user)) if user.isdigit() else pwd.getpwnam(user)
    except KeyError:
        raise UserError(f"the user {user} does not exist") from None
    if account.pw_uid and sum(map(int, Path("/proc/self/uid_map").read_bytes().split()[2::3])) == 1:
        raise UserError(f"jobs cannot run as user {user} on this machine; {SUBUID_HINT}")
    return account


def create_directory(path: Path, user: str) -> None:
    account = find_account(user)
    path.mkdir(parents=True, exist_ok=True)
    os.chown(path, account.pw_uid, account.pw_gid)


@dataclass(frozen=True, slots=True)
class Launcher:
    """Starts commands as `user`, with none of the step's variables. Their output goes to the service's log."""

    service: str
    user: str = "root"
    directory: str = "/"
    env: Mapping[str, str] = field(default_factory=dict[str, str])

    def spawn(self, command: Sequence[str]) -> "subprocess.Popen[bytes]":
        account = find_account(self.user)
        env = {"PATH": SEARCH_PATH, "LANG": "C.UTF-8", "HOME": account.pw_dir, "USER": account.pw_name, **self.env}
        with get_log_file(self.service).open("ab") as log:
            return subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=account.pw_dir if self.directory == "~" else self.directory,
                env=env,
                start_new_session=True,
                user=account.pw_uid,
                group=account.pw_gid,
                extra_groups=os.getgrouplist(account.pw_name, account.pw_gid) if account.pw_uid else None,
            )

    def run(self, command: Sequence[str], check: bool = True) -> int:
        """Return the exit code of a command. Raise UserError if it times out or, with `check`, if it fails."""
        process = self.spawn(command)
        try:
            code = process.wait(COMMAND_S_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
            raise UserError(f"{command[0]} timed out after {COMMAND_S_MAX:.0f} s") from None
        if code and check:
            raise UserError(f"{command[0]} exited with code {code}")
        return code


class InitScript:
    """A service that an LSB init script controls."""

    def __init__(self, name: str, path: str) -> None:
        self._launcher = Launcher(name)
        self._path = path

    def is_active(self) -> bool:
        return self._launcher.run((self._path, "status"), check=False) == 0

    def start(self) -> None:
        self._launcher.run((self._path, "start"))

    def stop(self) -> None:
        if self.is_active():
            self._launcher.run((self._path, "stop"))

    def reload(self) -> None:
        self._launcher.run((self._path, "reload"))
