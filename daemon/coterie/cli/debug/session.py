"""Connects the user's terminal to a paused job."""

import os
import signal
import sys
from collections.abc import AsyncIterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, Self

import trio

from coterie.cli.debug.terminal import STDERR, STDOUT, Terminal, TerminalClosed, read_input, write_all
from coterie.cli.render.formatting import format_duration
from coterie.cli.render.log_text import format_log_line
from coterie.cli.render.output import colorize, print_error, print_message
from coterie.client.debugging import DebugClient
from coterie.formats.debug_protocol import (
    Data,
    DebugChannel,
    Exited,
    OpenShell,
    Pause,
    SessionEnded,
    ShellOpened,
    build_unexpected_error,
)
from coterie_protocols.errors import TryLater, UserError

DETACH_KEY: Final = b"\x1d"
"""Ctrl-], as in telnet."""
RECONNECT_S_MAX: Final = 300.0
RECONNECT_INTERVAL_S: Final = 1.0


async def debug_interactively(
    client: DebugClient, tree: Path | None, can_detach: bool = True, show_output: bool = True
) -> str | None:
    """Open a shell in the job, and resume the job as the user chooses there. Return the choice, or None on a detach.

    Changes are copied from `tree`. `show_output` repeats the end of the failed step's output. Raise SessionEnded if
    the pause ends in another way, and UserError if the job cannot be reached.
    """
    pause = await client.describe()
    _print_banner(pause, tree, can_detach, show_output)
    while (exited := await _ShellClient(client, can_detach).run()) is not None:
        choice = exited.choice or ("retry" if pause.is_breakpoint else "fail")
        try:
            notes = await client.resume(choice, tree)
        except SessionEnded:
            raise
        except UserError as error:
            if not exited.choice:
                raise  # reopening the shell would leave no way to exit
            print_error(error, as_json=False)
            print_message("The job is still paused.")
        else:
            for note in notes:
                print_message(note)
            return choice
    return None


def _print_banner(pause: Pause, tree: Path | None, can_detach: bool, show_output: bool) -> None:
    position = "before" if pause.is_breakpoint else "at the failed"
    print_message("\n" + colorize(f"{pause.job} is paused {position} step '{pause.step}'", "bold", sys.stderr))
    for line in map(format_log_line, pause.tail if show_output else ()):
        if line is not None:
            print_message(f"  | {line}")
    copy = "" if tree is None else "copy your changes into the job, "
    if pause.is_breakpoint:
        commands = {"resume": f"{copy}run this step and continue (also: exit)", "fail": "fail the job"}
    else:
        commands = {"retry": f"{copy}run this step again and continue", "fail": "let the job fail (also: exit)"}
    commands["skip"] = f"{copy}skip this step and continue"
    if can_detach:
        commands["Ctrl-]"] = f"detach; the job stays paused for {format_duration(pause.remaining_s)}"
    for command, effect in commands.items():
        print_message(f"  {colorize(command.ljust(6), 'cyan', sys.stderr)}  {effect}")


class _ShellClient:
    """Attaches the terminal to one shell, and reconnects without losing output."""

    def __init__(self, client: DebugClient, can_detach: bool) -> None:
        self._client = client
        self._can_detach = can_detach
        self._terminal = Terminal()
        self._session, self._offset = "", 0
        self._lost_at: float | None = None

    async def run(self) -> Exited | None:
        """Return how the shell exited, or None if the user detached or the terminal was closed."""
        exited = None
        try:
            exited = await self._attach_with_retries()
        except TerminalClosed:
            return None
        finally:
            if self._session and (exited is None or exited.code > 128):
                self._terminal.reset_modes()
        return exited

    async def _attach_with_retries(self) -> Exited | None:
        while True:
            try:
                return await self._attach()
            except TryLater as error:
                if not self._session or (self._lost_at and trio.current_time() > self._lost_at + RECONNECT_S_MAX):
                    raise
                if self._lost_at is None:
                    self._lost_at = trio.current_time()
                    print_message(f"\nReconnecting ({error.message}). Press Ctrl-C to give up.")
            await trio.sleep(RECONNECT_INTERVAL_S)

    async def _attach(self) -> Exited | None:
        exited = None
        # A local run handles the termination signals itself, by cancelling its jobs.
        numbers = (signal.SIGWINCH, *((signal.SIGTERM, signal.SIGHUP) if self._can_detach else ()))
        size = self._terminal.get_size()
        request = OpenShell(size.rows, size.columns, os.environ.get("TERM", "dumb"), self._session, self._offset)
        async with self._client.open_request(request) as channel:
            opened = await channel.expect(ShellOpened)
            if self._lost_at is not None:
                print_message("Reconnected.")
            self._session, self._offset, self._lost_at = opened.session, opened.offset, None
            with trio.open_signal_receiver(*numbers) as signals, self._terminal.enter_raw_mode():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._forward_keys, channel, nursery.cancel_scope)
                    nursery.start_soon(self._forward_resizes, channel, signals, nursery.cancel_scope)
                    exited = await self._show_output(channel)
                    nursery.cancel_scope.cancel()
        return exited

    async def _show_output(self, channel: DebugChannel) -> Exited:
        while isinstance(frame := await channel.receive(), Data):
            self._terminal.write(frame.content)
            self._offset += len(frame.content)
        if not isinstance(frame, Exited):
            raise build_unexpected_error(frame)
        return frame

    async def _forward_keys(self, channel: DebugChannel, attachment: trio.CancelScope) -> None:
        with suppress(trio.BrokenResourceError):  # the job's last frames, which are still to be read, explain why
            while True:
                keys = await self._terminal.read()
                if self._can_detach and DETACH_KEY in keys:
                    await channel.send(Data(keys.partition(DETACH_KEY)[0]))
                    attachment.cancel()
                await channel.send(Data(keys))

    async def _forward_resizes(
        self, channel: DebugChannel, signals: AsyncIterable[int], attachment: trio.CancelScope
    ) -> None:
        with suppress(trio.BrokenResourceError):
            async for number in signals:
                if number != signal.SIGWINCH:
                    attachment.cancel()
                await channel.send(self._terminal.get_size())


async def run_command(client: DebugClient, argv: Sequence[str]) -> int:
    """Run a command in the job with this process's standard streams, and return its exit code."""
    return await client.run_command(argv, partial(write_all, STDOUT), partial(write_all, STDERR), _StandardInput())


class _StandardInput:
    """Iterates over standard input. Unlike an asynchronous generator, it can be abandoned without cleanup."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        if not (data := await read_input()):
            raise StopAsyncIteration
        return data
