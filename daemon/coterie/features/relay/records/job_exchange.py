"""Brings a relay up to date with the machine of a job, and has that machine record the job's deletions of caches.

That machine decides whether the job's next step can save the key again, so it must be the first to know. The relay then
waits for that machine's events, so a job, and any run that it dispatches, sees what it has uploaded, saved and deleted.
"""

import hmac
from collections.abc import Collection
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

import trio
from pydantic import BaseModel, Field

from coterie.features.relay.grant import RelayedJob, RelayError
from coterie.features.relay.handshake import receive_message, send_message
from coterie.node.interface import Node
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie_protocols.clock.ops import Cache, Saved
from coterie_protocols.names import Cid, PeerId, RunId

EXCHANGE_SERVICE: Final = "job-exchange"
EXCHANGE_S_MAX: Final = 30.0


class _Request(BaseModel):
    """Only the job and its relay know `token`. `heads` are the relay's."""

    run: RunId
    task: str
    claim: Cid
    token: str = Field(repr=False)
    heads: tuple[Cid, ...]
    deleted: tuple[Cache, ...]


class _Reply(BaseModel):
    heads: tuple[Cid, ...]


@dataclass(frozen=True, slots=True)
class JobExchange:
    """Both sides of the exchange. `tokens` has those of this machine's running jobs."""

    node: Node
    streams: MemberStreams
    tokens: Collection[str]

    async def synchronize(self, job: RelayedJob, token: str, *deleted: Cache) -> None:
        """Return when both machines have each other's events and the deletions. Raise RelayError or UserError."""
        request = _Request(
            run=job.run.id, task=job.task.id, claim=job.claim, token=token, heads=self.node.log.heads, deleted=deleted
        )
        if job.member == self.node.me:
            await self._record(request)
            return
        try:
            with trio.fail_after(EXCHANGE_S_MAX):
                async with self.streams.connect(job.member, EXCHANGE_SERVICE) as stream:
                    await send_message(stream, request)
                    reply = await receive_message(stream, _Reply)
                await self.node.wait_for_events(reply.heads)
        except (Unreachable, trio.BrokenResourceError, trio.TooSlowError):
            name = self.node.members.get_name(job.member)
            message = f"{name} did not confirm the job's files; try again"
            raise RelayError(message, HTTPStatus.SERVICE_UNAVAILABLE) from None

    async def handle_stream(self, _member: PeerId, stream: trio.abc.Stream) -> None:
        with trio.move_on_after(EXCHANGE_S_MAX):
            request = await receive_message(stream, _Request)
            if any(hmac.compare_digest(token.encode(), request.token.encode()) for token in self.tokens):
                await self._record(request)
                await send_message(stream, _Reply(heads=self.node.log.heads))

    async def _record(self, request: _Request) -> None:
        await self.node.wait_for_events(request.heads)  # a deletion hides only the saves that precede it
        if request.deleted:
            await self.node.record_save(Saved(request.run, request.task, request.claim, deleted=request.deleted))
