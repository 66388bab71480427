"""Direct access to the user's terminal and standard streams."""

import os
import select
import termios
import tty
from collections.abc import Generator
from contextlib import contextmanager, suppress
from typing import Final

import trio

from coterie.formats.debug_protocol import DATA_BYTES_MAX, Resize
from coterie_protocols.errors import UserError

STDIN, STDOUT, STDERR = 0, 1, 2
_RESET_MODES: Final = b"\x1b[?1047l\x1b[?1l\x1b>\x1b[?1000;1002;1003;1004;1006;2004l\x1b[?25h\x1b[0m\r\n"
"""Leaves the alternate screen, turns off the key, mouse and paste modes, and restores the cursor and colors."""


class TerminalClosed(Exception):
    """The user's terminal has hung up."""


def require_terminal(feature: str, hint: str) -> None:
    """Raise UserError unless standard input is a terminal."""
    if not os.isatty(STDIN):
        raise UserError(f"{feature} needs a terminal, but standard input is not one", hint)


class Terminal:
    """The terminal on standard input.

    Output goes to that terminal even if standard output is redirected, because a shell can show secrets.
    """

    def __init__(self) -> None:
        self._output = next(filter(os.isatty, (STDOUT, STDERR)), STDIN)

    def get_size(self) -> Resize:
        try:
            columns, rows = os.get_terminal_size(STDIN)
        except OSError:
            raise TerminalClosed from None
        return Resize(rows, columns) if rows and columns else Resize()

    @contextmanager
    def enter_raw_mode(self) -> Generator[None]:
        """Pass every key through, including Ctrl-C, until the context exits."""
        try:
            saved = termios.tcgetattr(STDIN)
            tty.setraw(STDIN, termios.TCSADRAIN)
        except termios.error:
            raise TerminalClosed from None
        try:
            yield
        finally:
            with suppress(termios.error):  # a terminal that has hung up needs no restoring
                termios.tcsetattr(STDIN, termios.TCSADRAIN, saved)

    async def read(self) -> bytes:
        try:
            data = await read_input()
        except OSError:
            raise TerminalClosed from None
        if not data:
            raise TerminalClosed
        return data

    def write(self, data: bytes) -> None:
        try:
            write_all(self._output, data)
        except OSError:
            raise TerminalClosed from None

    def reset_modes(self) -> None:
        """Undo what a full-screen program may have left behind when its session was cut off."""
        with suppress(TerminalClosed):
            self.write(_RESET_MODES)


async def read_input() -> bytes:
    """Read from standard input. It stays in blocking mode, because other processes share it."""
    with suppress(PermissionError):  # epoll rejects files and /dev/null, which never block
        await trio.lowlevel.wait_readable(STDIN)
    return os.read(STDIN, DATA_BYTES_MAX)


def write_all(descriptor: int, data: bytes) -> None:
    while data:
        select.select((), (descriptor,), ())  # another program may have left the descriptor non-blocking
        data = data[os.write(descriptor, data) :]
