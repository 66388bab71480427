"""Finds, fetches and copies the versions of named states, and ends the turns of lost writers."""

from collections.abc import AsyncGenerator, Container
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field, replace

import structlog
import trio

from coterie.cluster.repair.exchange import rank_holders
from coterie.features.state.database import StateDatabase
from coterie.features.state.exchange import LIST_S_MAX, Copy
from coterie.features.state.named.holder import (
    ANSWER,
    MESSAGE_BYTES_MAX,
    NAMED_STATE_SERVICE,
    REQUEST,
    Action,
    Answer,
    Holder,
    Request,
)
from coterie.features.state.named.record import Revision, Version
from coterie.features.state.named.survey import Survey, Unavailable
from coterie.features.state.transfer import (
    PROBLEM_CHARS_MAX,
    WORK_S_MAX,
    Channel,
    TreeReceiver,
    open_channel,
    send_tree,
)
from coterie.features.state.verification import to_age
from coterie.formats.humanize import truncate_to_line
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie_protocols.names import PeerId

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class AnsweredCopy(Copy):
    answer: Answer = field(default_factory=Answer)


class NamedClient:
    """The methods raise UserError if this machine's own disk fails."""

    def __init__(self, holder: Holder, streams: MemberStreams) -> None:
        self.holder = holder
        self.register = holder.register
        self.store = holder.store
        self.node = holder.register.node
        self._streams = streams

    def list_online(self) -> list[PeerId]:
        return [peer for peer in self.node.members.online if peer != self.node.me]

    async def survey(self, base: Revision, action: Action = "list", since: float | None = None) -> Survey:
        """With `since`, the other members report only copies that were verified after that time."""
        answers = {self.node.me: self.holder.describe(base.address, base.position)}

        async def ask(member: PeerId) -> None:
            try:
                async with self._connect(member, action, base, since=since) as channel:
                    answer = await _receive_answer(channel)
                if since is None or answer.is_verified or not answer.roots:
                    answers[member] = answer
            except Unreachable as error:
                log.debug("cannot list versions", peer=member, reason=str(error))

        with trio.move_on_after(LIST_S_MAX if since is None else WORK_S_MAX):
            async with trio.open_nursery() as nursery:
                for member in self.list_online():
                    nursery.start_soon(ask, member)
        return Survey(self.node, base, answers)

    async def end_lost_turn(self, base: Revision) -> None:
        """Record the last save of a writer that is no longer active, unless another machine is faster.

        Raise Unavailable if too few witnesses answer.
        """
        await self.holder.fence(base)
        survey = await self.survey(base, "fence")
        record = base.record.end_turn(survey.find_newest())
        await self.register.replace(base, replace(record, is_from_disk=not survey.is_certain))

    async def fetch(self, survey: Survey, version: Version) -> None:
        """Give this machine an intact copy of a version that the record names. Raise Unavailable."""
        async with self.open_complete(survey, version):
            pass

    @asynccontextmanager
    async def open_complete(self, survey: Survey, version: Version) -> AsyncGenerator[StateDatabase]:
        """Yield a database that has a version intact. The caller must not have it open. Raise Unavailable."""
        address = survey.base.address
        if self.store.has(address, version):
            await self.store.drop_if_damaged(address, version)
        elif survey.list_holders(version):  # a transfer skips the blocks that other versions have
            await self.store.verify(address, trio.current_time())
        async with self.store.open(address) as database:
            if not self.store.has(address, version):
                own = self.holder.describe(address, survey.base.position)
                await self._receive(replace(survey, answers={**survey.answers, self.node.me: own}), version, database)
            yield database

    async def _receive(self, survey: Survey, version: Version, database: StateDatabase) -> None:
        base = survey.base
        problems: list[str] = []
        for member in survey.require_holders(version):
            try:
                async with self._connect(member, "fetch", base, version) as channel:
                    await _receive_answer(channel)
                    await TreeReceiver(channel, database).receive(version.root)
            except Unreachable as error:
                problems.append(f"{self.node.members.get_name(member)}: {error}")
                continue
            if base.record.keeps(version):
                await self.store.offer(base, version, self.node.me)
            return
        raise Unavailable(f"cannot fetch version {version.number} from {'; '.join(problems)}")

    async def copy(
        self, base: Revision, version: Version, preferred: Container[PeerId] = (), action: Action = "store"
    ) -> AnsweredCopy:
        """Give a stored version to one other member. The `preferred` ones have most of its blocks."""
        problems: list[str] = []
        async with self.store.open(base.address) as database:
            for member in rank_holders(self.node, self.list_online(), base.address.name, preferred):
                try:
                    async with self._connect(member, action, base, version) as channel:
                        await _receive_answer(channel)
                        size = await send_tree(channel, database)
                        return AnsweredCopy(member, size, answer=await _receive_answer(channel))
                except Unreachable as error:
                    problems.append(f"{self.node.members.get_name(member)}: {error}")
        return AnsweredCopy(problems=problems)

    def _connect(
        self, member: PeerId, action: Action, base: Revision, version: Version | None = None, since: float | None = None
    ) -> AbstractAsyncContextManager[Channel]:
        request = Request(action, base.address, base.position, version, to_age(since))
        return open_channel(self._streams, member, NAMED_STATE_SERVICE, REQUEST.dump_json(request))


async def _receive_answer(channel: Channel) -> Answer:
    answer = ANSWER.validate_json(await channel.receive_after_work(MESSAGE_BYTES_MAX))
    if answer.problem:
        raise Unreachable(truncate_to_line(answer.problem, PROBLEM_CHARS_MAX))
    return answer
