"""Connects a client of this daemon to a paused job on any member, through the member stream service `shell`.

The connecting member sends the ID of a pause as a `Data` frame. The job's machine answers `Refused`, or `EndOfData`,
after which the stream carries one request of `formats.debug_protocol`.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.cluster.debugging.pause_views import list_pauses
from coterie.cluster.debugging.paused_jobs import PausedJobs
from coterie.formats.debug_protocol import Data, DebugChannel, EndOfData, Refused
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie_protocols.errors import BadMessage, NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId

SHELL_SERVICE: Final = "shell"
HANDSHAKE_S_MAX: Final = 20.0
LINGER_S_MAX: Final = 5.0
"""How long the job has to read the last data of a client that has disconnected."""

Acceptor = Callable[[str], Awaitable[trio.abc.Stream]]
"""Returns the client's stream. The argument is the limit of the public relay on the path, if there is one."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class ShellTunnels:
    """Both ends of the `shell` service."""

    paused_jobs: PausedJobs
    streams: MemberStreams

    async def attach(self, run: str, pause: str, accept: Acceptor) -> None:
        """Reach a paused job, then call `accept` for the client's stream and connect the two until either closes.

        UserError is raised only before `accept` is called.
        """
        node = self.paused_jobs.node
        holder = next((member for member, view in list_pauses(node) if (view.run, view.id) == (run, pause)), None)
        if holder is None:
            raise NotFound("the job is no longer paused")
        if holder == node.me:
            self.paused_jobs.authorize(holder, pause)
            await self.paused_jobs.serve(holder, pause, await accept(""))
            return
        problem = "it did not respond"
        with trio.move_on_after(HANDSHAKE_S_MAX) as handshake:
            try:
                async with self.streams.connect(holder, SHELL_SERVICE) as stream:
                    await _request_pause(stream, pause)
                    handshake.deadline = float("inf")
                    with suppress(trio.BrokenResourceError):
                        await _copy_both_ways(await accept(self.streams.get_relay_limit(holder)), stream)
                    return
            except (Unreachable, trio.BrokenResourceError, BadMessage) as error:
                problem = str(error).removeprefix(f"{holder}: ")
        raise TryLater(f"cannot reach {node.members.get_name(holder)}: {problem}", "see: coterie peer list")

    async def handle_stream(self, member: PeerId, stream: trio.abc.Stream) -> None:
        """Serve another member's client."""
        channel = DebugChannel(stream)
        try:
            with trio.fail_after(HANDSHAKE_S_MAX):
                pause = (await channel.expect(Data)).content.decode(errors="replace")
        except (trio.TooSlowError, BadMessage, UserError) as error:
            log.debug("invalid shell request", peer=member, reason=str(error))
            return
        try:
            self.paused_jobs.authorize(member, pause)
        except UserError as error:
            await channel.send(Refused(error.message, error.hint))
            return
        await channel.send(EndOfData())
        await self.paused_jobs.serve(member, pause, stream)


async def _request_pause(stream: trio.abc.Stream, pause: str) -> None:
    channel = DebugChannel(stream)
    await channel.send(Data(pause.encode()))
    try:
        await channel.expect(EndOfData)
    except UserError as error:
        raise NotAllowed(error.message, error.hint) from None


async def _copy_both_ways(client: trio.abc.Stream, job: trio.abc.HalfCloseableStream) -> None:
    async def copy_to_job() -> None:
        with suppress(trio.BrokenResourceError):
            async for data in client:
                await job.send_all(data)
        nursery.cancel_scope.deadline = trio.current_time() + LINGER_S_MAX
        with suppress(trio.BrokenResourceError):
            await job.send_eof()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(copy_to_job)
        with suppress(trio.BrokenResourceError):
            async for data in job:
                await client.send_all(data)
        nursery.cancel_scope.cancel()
