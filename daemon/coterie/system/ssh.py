"""A shell on another machine, through the system's `ssh`, so that the user's own configuration applies."""

import subprocess
import tempfile
from contextlib import suppress
from typing import IO, Final, cast

from coterie_protocols.errors import UserError

CONNECT_S_MAX: Final = 20
SILENCE_S_MAX: Final = 30
"""How long a server may fail to answer before its connection counts as lost."""
EXIT_S_MAX: Final = 5.0
LINE_BYTES_MAX: Final = 64 * 1024**2
MARK: Final = "coterie-answer: "
"""Precedes each answer, because the start-up files of a login shell can print anything."""
_OPTIONS: Final = (
    f"ConnectTimeout={CONNECT_S_MAX}",
    f"ServerAliveInterval={SILENCE_S_MAX // 3}",
    "ServerAliveCountMax=3",
    "ClearAllForwardings=yes",
    "ControlPersist=no",
    "RemoteCommand=none",
)
_IGNORING_CTRL_C: Final = ("sh", "-c", 'trap "" INT; exec "$@"', "sh")
"""`ssh` must stay in the foreground to ask for a password, but a command still needs it to cancel its run."""


class SshFailed(UserError):
    """The connection could not be opened, or has ended."""

    code = "ssh-failed"
    exit_code = 69


class RemoteShell:
    """`sh` reads its script from the connection, so it ends with this process. The methods raise SshFailed."""

    def __init__(self, destination: str) -> None:
        if not destination or destination.startswith("-") or not destination.isprintable() or " " in destination:
            raise UserError(f"{destination!r} is not a host", "write it as for ssh, such as box1 or ada@box1.example")
        self.destination = destination
        self._has_answered = False
        self._process: subprocess.Popen[bytes] | None = None
        self._errors: IO[bytes]
        self._input: IO[bytes]
        self._output: IO[bytes]

    def open(self, *options: str) -> None:
        """Start `ssh`, with settings for its option `-o`. A failure to connect shows in the next call."""
        self._errors = tempfile.TemporaryFile("a+b")  # noqa: SIM115 - `close` closes it
        command = ["ssh", "-T", *(f"-o{option}" for option in (*options, *_OPTIONS)), "--", self.destination, "sh"]
        self._process = subprocess.Popen(
            [*_IGNORING_CTRL_C, *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._errors
        )
        self._input = cast("IO[bytes]", self._process.stdin)
        self._output = cast("IO[bytes]", self._process.stdout)

    @property
    def is_open(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def send(self, data: bytes) -> None:
        try:
            self._input.write(data)
            self._input.flush()
        except BrokenPipeError:
            raise self.build_error() from None

    def receive(self) -> str:
        """Wait for the next line that has MARK, and return the rest of it."""
        while line := self._output.readline(LINE_BYTES_MAX):
            _, mark, answer = line.decode(errors="replace").partition(MARK)
            if mark:
                self._has_answered = True
                return answer.removesuffix("\n")
        raise self.build_error()

    def wait_for_end(self, timeout_s: float) -> bool:
        """Return whether the connection has ended. `ssh` closes its channels a moment before it exits."""
        if self._process is not None:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(timeout_s)
        return not self.is_open

    def read_last_error(self) -> str:
        self._errors.seek(0)
        lines = self._errors.read(LINE_BYTES_MAX).decode(errors="replace").strip().splitlines()
        return lines[-1].strip() if lines else ""

    def build_error(self) -> SshFailed:
        self.wait_for_end(EXIT_S_MAX)
        problem = "lost the SSH connection to" if self._has_answered else "cannot connect with SSH to"
        cause = self.read_last_error()
        message = f"{problem} {self.destination}" + (f": {cause}" if cause else "")
        return SshFailed(message, f"check that `ssh {self.destination}` works, and repeat the command")

    def interrupt(self) -> None:
        """End the connection. Unlike `close`, another thread may call it."""
        if self._process is not None:
            self._process.terminate()

    def close(self) -> None:
        if self._process is None:
            return
        self.interrupt()
        self._process.wait()
        with suppress(BrokenPipeError):  # it flushes what the connection has not taken
            self._input.close()
        self._output.close()
        self._errors.close()
