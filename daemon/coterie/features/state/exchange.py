"""The stream service through which members list, store and fetch saves. See SPEC.md section 10."""

from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Final, Literal

import structlog
import trio
from pydantic import Field, TypeAdapter

from coterie.cluster.repair.exchange import COPIED_TWICE_BYTES_MAX, accepts_copies, rank_holders
from coterie.features.state.saves import INVALID, Save, Slot, rank_save
from coterie.features.state.store import StateStore, Superseded
from coterie.features.state.transfer import (
    CHANNEL_FAILURES,
    PROBLEM_CHARS_MAX,
    WORK_S_MAX,
    Channel,
    TreeReceiver,
    open_channel,
    send_tree,
)
from coterie.features.state.verification import to_age
from coterie.formats.humanize import format_binary_size, truncate_to_line
from coterie.node.interface import Node
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.names import PeerId

STATE_SERVICE: Final = "state"
SLOTS_MAX: Final = 128
MESSAGE_BYTES_MAX: Final = 4096 * SLOTS_MAX
LIST_S_MAX: Final = 5.0
CLAIM_WAIT_S_MAX: Final = 5.0
"""How long a holder waits for the event of a claim, which a save can overtake."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _Request:
    action: Literal["list", "fetch", "store"]
    slots: Annotated[tuple[Slot, ...], Field(max_length=SLOTS_MAX)] = ()
    save: Save | None = None
    verified_within_s: float | None = None


@dataclass(frozen=True, slots=True)
class Answer:
    saves: Annotated[tuple[Save, ...], Field(max_length=SLOTS_MAX)] = ()
    is_leaving: bool = False
    problem: str = ""
    is_verified: bool = False

    def get(self, slot: Slot) -> Save | None:
        return next((save for save in self.saves if save.slot == slot), None)


_REQUEST: Final = TypeAdapter(_Request)
_ANSWER: Final = TypeAdapter(Answer)


@dataclass(slots=True)
class Copy:
    """The member that has acknowledged a save, and why others did not."""

    holder: PeerId | None = None
    sent_bytes: int = 0
    problems: list[str] = field(default_factory=list[str])

    def describe(self, node: Node) -> str:
        if self.holder is not None:
            return f"copied to {node.members.get_name(self.holder)} ({format_binary_size(self.sent_bytes)} sent)"
        reason = "; ".join(self.problems) or "no other machine can take a copy now"
        return f"only on this machine until it can be copied: {reason}"


@dataclass(frozen=True, slots=True)
class StateClient:
    node: Node
    streams: MemberStreams
    store: StateStore

    def list_members(self) -> list[PeerId]:
        return [peer for peer in self.node.members if peer != self.node.me]

    def list_receivers(self) -> list[PeerId]:
        online = filter(self.node.members.is_online, self.list_members())
        return [peer for peer in online if accepts_copies(self.node, peer)]

    async def survey(self, slots: Sequence[Slot], since: float | None = None) -> dict[PeerId, Answer]:
        """Ask the online members for their saves. Those that do not answer are left out.

        With `since`, an answer has only saves that were verified after that time.
        """
        answers: dict[PeerId, Answer] = {}

        async def ask(member: PeerId) -> None:
            try:
                async with self._connect(member, _Request("list", tuple(slots), None, to_age(since))) as channel:
                    answer = await _receive_answer(channel)
                if since is None or answer.is_verified:
                    answers[member] = answer
            except Unreachable as error:
                log.debug("cannot list saves", peer=member, reason=str(error))

        with trio.move_on_after(LIST_S_MAX if since is None else WORK_S_MAX):
            async with trio.open_nursery() as nursery:
                for member in filter(self.node.members.is_online, self.list_members()):
                    nursery.start_soon(ask, member)
        return answers

    async def _receive_save(self, channel: Channel, slot: Slot) -> Save:
        save = (await _receive_answer(channel)).get(slot)
        if save is None or rank_save(self.node, save) == INVALID:
            raise Unreachable("it has no valid save")
        return save

    async def fetch(self, member: PeerId, slot: Slot) -> None:
        """Store a member's save of a slot. Raise Unreachable, or UserError if this machine cannot store it."""
        async with self.store.open(slot) as database, self._connect(member, _Request("fetch", (slot,))) as channel:
            save = await self._receive_save(channel, slot)
            await TreeReceiver(channel, database).receive(save.root)
            await self.store.add(save)

    async def copy(self, save: Save, preferred: Container[PeerId]) -> Copy:
        """Give a stored save to another member. The `preferred` ones have most of its blocks. May raise UserError.

        The run's submitter may be a laptop that leaves soon. It is the last choice, and copies its small saves twice.
        """
        members = self.node.members
        run = self.node.runs.get(save.slot.run)
        submitters = () if run is None else self.node.runs.get_owners(run)

        copies_max = 2 if self.node.me in submitters and save.size <= COPIED_TWICE_BYTES_MAX else 1
        copies: list[Copy] = []
        problems: list[str] = []
        for member in rank_holders(self.node, self.list_receivers(), save.slot.file_name, preferred, submitters):
            try:
                copies.append(Copy(member, await self._send(member, save)))
            except Unreachable as error:
                problems.append(f"{members.get_name(member)}: {error}")
            if len(copies) == copies_max:
                break
        return copies[0] if copies else Copy(problems=problems)

    async def _send(self, member: PeerId, save: Save) -> int:
        async with self.store.open(save.slot) as database:
            if self.store.saves.get(save.slot) != save:
                raise Superseded
            async with self._connect(member, _Request("store", save=save)) as channel:
                await _receive_answer(channel)
                size = await send_tree(channel, database)
                await _receive_answer(channel)
        return size

    def _connect(self, member: PeerId, request: _Request) -> AbstractAsyncContextManager[Channel]:
        return open_channel(self.streams, member, STATE_SERVICE, _REQUEST.dump_json(request))


async def _receive_answer(channel: Channel) -> Answer:
    answer = _ANSWER.validate_json(await channel.receive_after_work(MESSAGE_BYTES_MAX))
    if answer.problem:
        raise Unreachable(truncate_to_line(answer.problem, PROBLEM_CHARS_MAX))
    return answer


@dataclass(frozen=True, slots=True)
class StateServer:
    node: Node
    store: StateStore
    would_keep: Callable[[Save], bool]
    is_leaving: Callable[[], bool]

    async def handle_stream(self, member: PeerId, stream: trio.abc.HalfCloseableStream) -> None:
        channel = Channel(stream)
        try:
            match _REQUEST.validate_json(await channel.receive(MESSAGE_BYTES_MAX)):
                case _Request("list", slots, verified_within_s=float() as age_s):
                    verify = partial(self.store.list_verified, slots, trio.current_time() - age_s)
                    saves = tuple(await channel.keep_alive(verify))
                    await channel.send(_ANSWER.dump_json(Answer(saves, self.is_leaving(), is_verified=True)))
                case _Request("list", slots):
                    await self._list(channel, slots)
                case _Request("fetch", [slot]):
                    if not self.node.capacity.file_access.may_read_saves(member, slot.series, slot.task):
                        await channel.send(_ANSWER.dump_json(Answer(problem="a temporary machine does not get it")))
                        return
                    async with self.store.open(slot) as database:
                        await self._list(channel, [slot])
                        await send_tree(channel, database)
                case _Request("store", save=Save() as save):
                    await self._store(channel, save)
                case _:
                    raise BadMessage("the request is incomplete")
        except (*CHANNEL_FAILURES, UserError) as error:
            log.info("a request for a job's state failed", peer=member, reason=str(error))

    async def _list(self, channel: Channel, slots: Iterable[Slot]) -> None:
        saves = tuple(filter(None, map(self.store.saves.get, slots)))
        await channel.send(_ANSWER.dump_json(Answer(saves, self.is_leaving())))

    async def _store(self, channel: Channel, save: Save) -> None:
        await self._wait_for_claim(save)
        async with self.store.open(save.slot) as database:
            try:
                self._require_acceptable(save)
                self.store.files.require_room_for_copy(database, save.size)
            except UserError as error:
                await channel.send(_ANSWER.dump_json(Answer(problem=error.message)))
                return
            await channel.send(_ANSWER.dump_json(Answer()))
            await TreeReceiver(channel, database).receive(save.root)
            await self.store.add(save)
            self._require_acceptable(save)  # a hand-over that began meanwhile does not know of this save
            await channel.send(_ANSWER.dump_json(Answer()))

    async def _wait_for_claim(self, save: Save) -> None:
        with trio.move_on_after(CLAIM_WAIT_S_MAX), self.node.changes.watch() as changes:
            while rank_save(self.node, save) == INVALID:
                await anext(changes)

    def _require_acceptable(self, save: Save) -> None:
        if rank_save(self.node, save) == INVALID:
            raise UserError("it does not know the job's claim")
        self.store.require_newest(save)
        if self.is_leaving() or not accepts_copies(self.node, self.node.me) or not self.would_keep(save):
            raise UserError("it would not keep the copy")
