"""Runs a service as its unit file describes it, but ignores dependencies, restarts and sandboxing.

Units are preferred to init scripts, because most of those need CAP_SYS_PTRACE to recognize their server, and no job has
it. See systemd.service(5) and systemd.exec(5).
"""

import os
import re
import shlex
import signal
import socket
import subprocess
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.services.processes import STATE_DIR, Launcher, create_directory
from coterie_protocols.errors import UserError

Settings = dict[str, list[str]]
"""The values of each key in the section [Service]."""
WAIT_S_MAX: Final = 90.0
"""How long a server has to become ready or to exit, as in systemd."""
_POLL_S: Final = 0.05
_NOTIFICATION_BYTES_MAX: Final = 4096
_DIRECTORIES: Final = {
    "RuntimeDirectory": "/run",
    "StateDirectory": "/var/lib",
    "CacheDirectory": "/var/cache",
    "LogsDirectory": "/var/log",
}
_SPECIFIERS: Final = {"%": "%", "t": "/run", "S": "/var/lib", "C": "/var/cache", "L": "/var/log", "E": "/etc"}
_PREFIXES: Final = "-@:+!"


def read_unit(name: str, file: str) -> Settings:
    """Read a unit file and its drop-ins."""
    files = (Path(file), *sorted(Path(f"/etc/systemd/system/{name}.service.d").glob("*.conf")))
    return parse_unit(name, "\n".join(path.read_text(encoding="utf-8", errors="replace") for path in files))


def parse_unit(name: str, text: str) -> Settings:
    specifiers = {**_SPECIFIERS, "n": f"{name}.service", "N": name, "p": name}
    lines = (line for line in map(str.strip, text.splitlines()) if not line.startswith(("#", ";")))
    settings: Settings = {}
    section = ""
    for line in "\n".join(lines).replace("\\\n", " ").splitlines():
        key, equals, value = map(str.strip, line.partition("="))
        if line.startswith("["):
            section = line
        elif equals and section == "[Service]":
            value = re.sub("%(.)", lambda match: specifiers.get(match[1], match[0]), value)
            settings[key] = [*settings.get(key, ()), value] if value else []
    return settings


def expand_command(line: str, env: dict[str, str]) -> tuple[str, list[str]]:
    """Return the prefixes of a command line, and its words. `$NAME` is replaced only if it is a whole word."""
    command = line.lstrip(_PREFIXES)
    prefixes, words = line.removesuffix(command), list[str]()
    for word in shlex.split(command):
        if re.fullmatch(r"\$\w+", word):
            words += shlex.split(env.get(word[1:], ""))
        else:
            words.append(re.sub(r"\$\$|\$\{(\w+)\}", lambda match: env.get(match[1], "") if match[1] else "$", word))
    if "@" in prefixes:
        del words[1:2]  # the name that the program would see as its own
    return prefixes, words


class Unit:
    """A service with these settings. Its state is a file with the PID of its main process, or 0 if it has none."""

    def __init__(self, name: str, settings: Settings) -> None:
        self.name = name
        self.settings = settings
        self._state_file = STATE_DIR / f"{name}.pid"

    def is_active(self) -> bool:
        return self._find_main_pid() is not None

    def start(self) -> None:
        if self.is_active():
            return
        if not self.settings.get("ExecStart"):
            raise UserError("its unit has no ExecStart")
        for key, parent in _DIRECTORIES.items():
            for name in self._list_words(key):
                create_directory(Path(parent, name), self._get("User", "root"))
        self._run_commands("ExecStartPre")
        kind = self._get("Type")
        if kind in ("oneshot", "forking"):
            self._run_commands("ExecStart")
            remains = self._get("RemainAfterExit") in ("yes", "true", "on", "1")
            if remains or (kind == "forking" and not self._get("PIDFile")):
                self._state_file.write_bytes(b"0")
        else:
            self._start_main_process(notifies=kind.startswith("notify"))
        self._run_commands("ExecStartPost")

    def stop(self) -> None:
        if (pid := self._find_main_pid()) is None:
            return
        self._run_commands("ExecStop")
        if pid:
            _terminate(pid)
        self._state_file.unlink(missing_ok=True)
        self._run_commands("ExecStopPost")

    def reload(self) -> None:
        if not self.settings.get("ExecReload"):
            raise UserError("its unit has no ExecReload; use `restart`")
        self._run_commands("ExecReload")

    def _get(self, key: str, default: str = "") -> str:
        return (self.settings.get(key) or [default])[-1]

    def _list_words(self, key: str) -> list[str]:
        return shlex.split(" ".join(self.settings.get(key, ())))

    def _find_main_pid(self) -> int | None:
        for file in (self._state_file, *(Path("/run", path) for path in self.settings.get("PIDFile", ()))):
            with suppress(FileNotFoundError, ValueError):
                if (pid := int(file.read_bytes())) == 0 or _is_alive(pid):
                    return pid
        return None

    def _build_environment(self) -> dict[str, str]:
        env = _parse_assignments(self._list_words("Environment"))
        for path in self.settings.get("EnvironmentFile", ()):
            if not path.startswith("-") or os.path.exists(path[1:]):
                text = Path(path.removeprefix("-")).read_text(encoding="utf-8", errors="replace")
                env |= _parse_assignments(" ".join(shlex.split(line, comments=True)) for line in text.splitlines())
        if pid := self._find_main_pid():
            env["MAINPID"] = str(pid)
        return env

    def _prepare_command(self, key: str, line: str) -> tuple[Launcher, str, list[str]]:
        env = self._build_environment()
        prefixes, command = expand_command(line, env)
        is_privileged = "+" in prefixes or "!" in prefixes
        is_privileged |= key != "ExecStart" and self._get("PermissionsStartOnly") in ("yes", "true")
        user = "root" if is_privileged else self._get("User", "root")
        return Launcher(self.name, user, self._get("WorkingDirectory", "/").removeprefix("-"), env), prefixes, command

    def _run_commands(self, key: str) -> None:
        for line in self.settings.get(key, ()):
            launcher, prefixes, command = self._prepare_command(key, line)
            launcher.run(command, check="-" not in prefixes)

    def _start_main_process(self, notifies: bool) -> None:
        launcher, _, command = self._prepare_command("ExecStart", self._get("ExecStart"))
        address = STATE_DIR / f"{self.name}.notify"
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            if notifies:
                address.unlink(missing_ok=True)
                notifications.bind(str(address))
                address.chmod(0o666)
                launcher = replace(launcher, env={**launcher.env, "NOTIFY_SOCKET": str(address)})
            process = launcher.spawn(command)
            self._state_file.write_bytes(b"%d" % process.pid)
            if notifies:
                _wait_until_ready(process, notifications)


def _parse_assignments(assignments: Iterable[str]) -> dict[str, str]:
    return {name: value for name, equals, value in (text.partition("=") for text in assignments) if equals}


def _wait_until_ready(process: "subprocess.Popen[bytes]", notifications: socket.socket) -> None:
    """Wait for the message of sd_notify(3)."""
    notifications.settimeout(_POLL_S)
    deadline = time.monotonic() + WAIT_S_MAX
    while process.poll() is None:
        with suppress(TimeoutError):
            if b"READY=1" in notifications.recv(_NOTIFICATION_BYTES_MAX).splitlines():
                return
        if time.monotonic() > deadline:
            process.kill()
            raise UserError(f"its server was not ready after {WAIT_S_MAX:.0f} s")
    raise UserError(f"its server exited with code {process.returncode}")


def _is_alive(pid: int) -> bool:
    return os.path.exists(f"/proc/{pid}")


def _terminate(pid: int) -> None:
    """Stop a server. Whatever then remains of its process group is killed."""
    deadline = time.monotonic() + WAIT_S_MAX
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
        while _is_alive(pid) and time.monotonic() < deadline:
            time.sleep(_POLL_S)
        os.killpg(pid, signal.SIGKILL)
