"""Runs a program on a pseudo-terminal, and interacts with it as a user would."""

import codecs
import fcntl
import os
import select
import struct
import subprocess
import termios
import time
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

WAIT_S_MAX = 60.0
_POLL_S = 0.05


class PseudoTerminal:
    """The user's side of a terminal. `output` has everything that the program has written so far."""

    def __init__(self, master: int, slave: int) -> None:
        self._master, self._slave = master, slave
        self._position = 0
        self._initial_modes = termios.tcgetattr(slave)
        self.process: subprocess.Popen[bytes]
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self.output = ""

    def type(self, keys: str) -> None:
        os.write(self._master, keys.encode())

    def resize(self, rows: int, columns: int) -> None:
        fcntl.ioctl(self._master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def expect(self, text: str) -> str:
        """Wait for `text`, and return the output between the previous match and this one."""
        deadline = time.monotonic() + WAIT_S_MAX
        while (index := self.output.find(text, self._position)) < 0:
            has_exited = self.process.poll() is not None
            has_more = self._read() or not has_exited
            assert has_more, f"exited without {text!r}:\n{self.output}"
            assert time.monotonic() < deadline, f"no {text!r} in:\n{self.output}"
        skipped, self._position = self.output[self._position : index], index + len(text)
        return skipped

    def wait(self) -> int:
        """Read the remaining output, check that the terminal's modes were restored, and return the exit code."""
        deadline = time.monotonic() + WAIT_S_MAX
        while (code := self.process.poll()) is None:
            self._read()
            assert time.monotonic() < deadline, f"still running after:\n{self.output}"
        while self._read():
            pass
        assert termios.tcgetattr(self._slave) == self._initial_modes
        return code

    def _read(self) -> bool:
        is_ready = bool(select.select([self._master], [], [], _POLL_S)[0])
        if is_ready:
            self.output += self._decoder.decode(os.read(self._master, 65536))
        return is_ready


@contextmanager
def start_in_terminal(
    command: Sequence[str], directory: Path, env: Mapping[str, str], columns: int = 200
) -> Generator[PseudoTerminal]:
    """Start `command` with a new controlling terminal of 40 rows. It is killed on exit."""
    master, slave = os.openpty()
    terminal = PseudoTerminal(master, slave)
    terminal.resize(40, columns)
    variables = {**env, "TERM": "xterm", "NO_COLOR": "1"}
    try:
        with subprocess.Popen(
            ["setsid", "--ctty", *command], cwd=directory, env=variables, stdin=slave, stdout=slave, stderr=slave
        ) as terminal.process:
            try:
                yield terminal
            finally:
                terminal.process.kill()
    finally:
        os.close(master)
        os.close(slave)
