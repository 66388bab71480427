"""Starts a supervisor for each job: the runner's side of `coterie.sandbox.processes.foreman`."""

import socket
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import trio

from coterie.sandbox.isolation.isolation import Confinement
from coterie.sandbox.processes.connection import SupervisorSocket, ended_badly, see_out, start_interpreter
from coterie.sandbox.processes.tracking import kill_tracked, new_spawner_id

END_S_MAX: Final = 8.0
"""The time for the end of a supervisor after it was hung up on. Then it is killed, and has half as long again."""


class Supervisors:
    """Forks supervisors from one process. That costs a Python start, and lives as long as somebody holds this."""

    def __init__(self, prefix: str, niceness: int = 0) -> None:
        self._prefix = prefix
        self._niceness = niceness
        self._holders = 0
        self._count = 0
        self._foreman: tuple[int, SupervisorSocket] | None = None
        """Its pid, and our end."""

    @asynccontextmanager
    async def held(self) -> AsyncGenerator[None]:
        """Keeps the process that supervisors are forked from; it ends when the last one lets go."""
        self._holders += 1
        if self._foreman is None:
            self._foreman = self._start()
        try:
            yield
        finally:
            self._holders -= 1
            if not self._holders:
                foreman, self._foreman = self._foreman, None
                await see_out(*foreman)

    @asynccontextmanager
    async def supervised(self, confinement: Confinement) -> AsyncGenerator[SupervisorSocket]:
        """A new supervisor. When the context is left, it and all that it supervised are dead."""
        async with self.held():
            self._count += 1
            id_, name, foreman = self._count, new_spawner_id(self._prefix), self._foreman
            ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            end, their_end = socket.socketpair()
            with end:
                try:
                    with ours:
                        with theirs, their_end:
                            given = (theirs.fileno(), their_end.fileno())
                            await self._ask("supervise", id_, confinement.arguments(), descriptors=given)
                        yield SupervisorSocket(name, ours)
                finally:
                    with trio.CancelScope(shield=True):
                        await self._see_out(id_, end.fileno())
                        if foreman is not self._foreman or self._is_lost():
                            kill_tracked(name)

    async def _see_out(self, id_: int, end: int) -> None:
        """Waits until the foreman closes the pipe."""
        for wait_s in (END_S_MAX, END_S_MAX / 2):
            with trio.move_on_after(wait_s):
                await trio.lowlevel.wait_readable(end)
                return
            await self._ask("kill", id_)

    async def _ask(self, *request: Any, descriptors: Sequence[int] = ()) -> None:
        while self._foreman is not None:
            if await self._foreman[1].ask(*request, descriptors=descriptors):
                return
            if not self._is_lost():
                raise RuntimeError("the foreman of the supervisors ended by itself")
        raise RuntimeError("nobody holds the supervisors")

    def _is_lost(self) -> bool:
        """Was the foreman killed? Then there is another."""
        if self._foreman is None or not ended_badly(self._foreman[0]):
            return False
        self._foreman[1].end.close()
        self._foreman = self._start()
        return True

    def _start(self) -> tuple[int, SupervisorSocket]:
        return start_interpreter("foreman", new_spawner_id(self._prefix), self._niceness)
