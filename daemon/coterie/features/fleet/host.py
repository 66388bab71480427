"""A machine that is reached over SSH, and the commands that set up its daemon."""

import base64
import ipaddress
import json
import shlex
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from inspect import getsource
from typing import Any, Final, ParamSpec, TypeVar, cast

import click

from coterie.features.fleet import host_program
from coterie.features.fleet.payload import Payload
from coterie.system import locations
from coterie.system.ssh import MARK, RemoteShell
from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.encoding import decode_value_untrusted
from coterie_protocols.errors import BadMessage, UserError

P = ParamSpec("P")
T = TypeVar("T")

PYTHONS: Final = ("3.14", "3.13", "3.12", "3.11")
NAME_CHARS_MAX: Final = 64
_CHECK_PYTHON: Final = "import ctypes, sqlite3, ssl, sys, zlib; sys.exit(not (3, 11) <= sys.version_info < (3, 15))"
_LOAD_MODULES: Final = f"""\
import json, sys, types
print("\\n{MARK}python", flush=True)
for name, source in json.loads(sys.stdin.buffer.readline()):
    module = sys.modules[name] = types.ModuleType(name)
    exec(compile(source, name, "exec"), vars(module))
module.serve("{MARK}")
"""
_START_PYTHON: Final = """\
[ "$(uname -s)" = Linux ] && for python in {names}; do
    "$python" -I -c {check} </dev/null >/dev/null 2>&1 && exec "$python" -I -c {program}
done; echo "{mark}$(uname -s)"
"""
_SUDO_WITH_PASSWORD: Final = ("sudo", "--stdin", "--reset-timestamp", "--prompt=")


@dataclass(frozen=True, slots=True)
class Membership:
    coterie: str
    peer: str


class Host:
    """The methods raise UserError. `is_system` is whether the daemon is, or is to be, the system service."""

    def __init__(self, destination: str) -> None:
        self.destination = destination
        self.is_system = False
        self.program = ""
        self._password: str | None = None
        self._shell = RemoteShell(destination)
        self.facts: host_program.Facts

    def connect(self) -> None:
        """Prefer this machine's version of Python, because only that can run the functions of its notebooks."""
        versions = dict.fromkeys((f"{sys.version_info.major}.{sys.version_info.minor}", *PYTHONS, "3"))
        names = " ".join(f"{prefix}python{version}" for prefix in ("", '"$HOME"/.local/bin/') for version in versions)
        quoted = {"check": shlex.quote(_CHECK_PYTHON), "program": shlex.quote(_LOAD_MODULES)}
        self._shell.open("ControlPath=none")  # with a shared connection, the session would outlast `close`
        self._shell.send(_START_PYTHON.format(names=names, mark=MARK, **quoted).encode())
        answer = self._shell.receive()
        if answer == "Linux":
            raise UserError(
                "it has no Python 3.11 to 3.14 with the modules ctypes, sqlite3, ssl and zlib",
                "install your distribution's python3, or run there: uv python install 3.13",
            )
        if answer != "python":
            raise UserError(f"it runs {answer}, but a daemon needs Linux")
        modules = [(module.__name__, getsource(module)) for module in (locations, host_program)]
        self._shell.send(json.dumps(modules).encode() + b"\n")
        self._shell.receive()
        self.facts = self.call(host_program.inspect)

    def interrupt(self) -> None:
        self._shell.interrupt()

    def close(self) -> None:
        self._shell.close()

    def call(self, function: Callable[P, T], *arguments: P.args, **_: P.kwargs) -> T:
        """Call a function of `host_program` on the machine. Its arguments appear in no command line."""
        self._shell.send(json.dumps([function.__name__, *arguments]).encode() + b"\n")
        answer = json.loads(self._shell.receive())
        if "error" in answer:
            raise UserError(*answer["error"])
        return cast("T", answer["value"])

    @property
    def name(self) -> str:
        """The name for the machine: the one that the user has typed, unless that is an address."""
        name = self.destination.removeprefix("ssh://").rpartition("@")[2]
        name = name.partition("]")[0].lstrip("[") if name.count(":") != 1 else name.partition(":")[0]
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return name.partition(".")[0][:NAME_CHARS_MAX]
        return self.facts["hostname"][:NAME_CHARS_MAX]

    @property
    def remote_socket(self) -> locations.RemoteSocket:
        return locations.RemoteSocket(self.destination)

    def format_command(self, command: str, *, has_terminal: bool = False) -> str:
        """Return a command line with which the user runs `command` on the machine."""
        words = shlex.quote(command) if set(command) & set("&|$;") else command
        return f"ssh {'-t ' if has_terminal else ''}{shlex.quote(self.destination)} {words}"

    def use_system_service(self) -> None:
        """Ask for the password of sudo, if that needs one."""
        self.is_system = True
        if self.facts["is_root"] or self.call(host_program.succeeds, ["sudo", "--non-interactive", "true"]):
            return
        if not sys.stdin.isatty():
            raise UserError("sudo needs a password there, or is not installed", "run the command in a terminal")
        self._password = click.prompt(f"Password for sudo on {self.destination}", hide_input=True, err=True)
        self.run(["true"], "sudo has failed")

    def elevate(self, command: Sequence[str]) -> tuple[list[str], str]:
        """Return a command for the owner of the service, and what must precede its input."""
        if not self.is_system or self.facts["is_root"]:
            return list(command), ""
        command = ["env", "PYTHONDONTWRITEBYTECODE=1", *command]  # the user could never remove root's files
        if self._password is None:
            return ["sudo", "--non-interactive", *command], ""
        return [*_SUDO_WITH_PASSWORD, *command], f"{self._password}\n"

    def run(self, command: Sequence[str], problem: str, stdin: str = "", *, is_detaching: bool = False) -> str:
        elevated, prefix = self.elevate(command)
        return self.call(host_program.run, elevated, problem, prefix + stdin, is_detaching)

    def run_coterie(self, *arguments: str, stdin: str = "", is_detaching: bool = False) -> str:
        problem = f"`coterie {arguments[0]}` has failed"
        return self.run([self.program, *arguments], problem, stdin, is_detaching=is_detaching)

    def install(self, payload: Payload) -> None:
        self.program = self.call(host_program.find_release, payload.name) or self.call(
            host_program.install, payload.name, base64.b64encode(payload.archive).decode()
        )

    def read_membership(self) -> Membership | None:
        """Return the coterie that the machine belongs to or is joining, even if its daemon is not running."""
        if status := self.facts["status"]:
            return Membership(status["coterie"], status["peer"])
        encoded = self.facts["membership"]
        if self.is_system and not self.facts["is_root"]:
            path = str(locations.SYSTEM_DATA_DIR / locations.MEMBERSHIP_FILE)
            encoded = self.run(["sh", "-c", 'test ! -e "$0" || base64 "$0"', path], f"cannot read {path}")
        if not encoded:
            return None
        data = base64.b64decode(encoded)
        try:
            record: Any = decode_value_untrusted(data, len(data))
            entry = decode_event_untrusted(record["events"][-1])
        except (BadMessage, LookupError, TypeError, ValueError):
            problem = f"its {locations.MEMBERSHIP_FILE} is damaged"
            raise UserError(problem, f"run: {self.format_command('coterie doctor')}") from None
        return Membership(entry.header.coterie or entry.cid, entry.header.author)
