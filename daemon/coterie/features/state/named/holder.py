"""This machine's part as a holder of versions, and as a witness of a writer's saves.

A witness lets a writer save without a decision. A save counts once all witnesses have it, so a successor needs only one
of them: it fences that witness, which then reports its last save and accepts no further one. A record names a running
daemon rather than a machine. No fence is thus forgotten in a restart, and no restored disk passes for a current one.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, Literal

import structlog
import trio
from pydantic import TypeAdapter

from coterie.cluster.repair.exchange import accepts_copies
from coterie.features.state.named.record import Revision, Version
from coterie.features.state.named.register import Register
from coterie.features.state.named.store import WITNESSED, Entry, NamedStore
from coterie.features.state.transfer import CHANNEL_FAILURES, Channel, TreeReceiver, send_tree
from coterie.node.interface import Node
from coterie_protocols.errors import BadMessage, NotAllowed, UserError
from coterie_protocols.names import PeerId
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.scheduling.named_state.addresses import Address

NAMED_STATE_SERVICE: Final = "named-state"
MESSAGE_BYTES_MAX: Final = 128 * 1024
DECISION_WAIT_S_MAX: Final = 3.0
"""How long a holder waits for the event of a decision, which a request can overtake."""

Action = Literal["list", "fence", "fetch", "store", "witness"]

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Request:
    action: Action
    address: Address
    position: int
    version: Version | None = None
    verified_within_s: float | None = None


@dataclass(frozen=True, slots=True)
class Answer:
    boot_ms: int = 0
    roots: tuple[str, ...] = ()
    witnessed: Version | None = None
    is_leaving: bool = False
    problem: str = ""
    is_verified: bool = False


REQUEST: Final = TypeAdapter(Request)
ANSWER: Final = TypeAdapter(Answer)


@dataclass(slots=True)
class _Testimony:
    """What this daemon knows as a witness of one record. It outlasts a damaged file."""

    position: int
    version: Version | None = None
    is_fenced: bool = False
    lock: trio.Lock = field(default_factory=trio.Lock)


def require_state_privilege(node: Node, member: PeerId) -> None:
    """Raise NotAllowed for a temporary member whose invitation does not grant named state."""
    if node.members.lacks_privilege(member, "state"):
        raise NotAllowed(f"{node.members.get_name(member)} {explain_missing_privilege('state')}")


class Holder:
    def __init__(self, register: Register, store: NamedStore, is_leaving: Callable[[], bool]) -> None:
        self.register = register
        self.store = store
        self.boot_ms = register.node.now().wall_ms
        self._node = register.node
        self._is_leaving = is_leaving
        self._testimonies: dict[Address, _Testimony] = {}

    def describe(self, address: Address, position: int) -> Answer:
        entries = self.store.list_entries(address)
        witnessed = [entry.version for entry in entries if entry.position == position and entry.source == WITNESSED]
        testimony = self._testimonies.get(address)
        if testimony is not None and testimony.position == position and testimony.version is not None:
            witnessed = [testimony.version]
        roots = tuple(sorted({entry.version.root for entry in entries}))
        return Answer(self.boot_ms, roots, next(iter(witnessed), None), self._is_leaving())

    def _find_testimony(self, base: Revision) -> _Testimony | None:
        """Return None unless this daemon is a witness of a record, and knows no later one."""
        if base.record.witnesses.get(self._node.me) != self.boot_ms or self.register.read(base.address) != base:
            return None
        testimony = self._testimonies.get(base.address)
        if testimony is None or testimony.position != base.position:
            testimony = self._testimonies[base.address] = _Testimony(base.position)
        return testimony

    async def fence(self, base: Revision) -> None:
        if testimony := self._find_testimony(base):
            async with testimony.lock:
                testimony.is_fenced = True

    async def witness(self, base: Revision, version: Version) -> bool:
        """Return whether this daemon has witnessed a version, whose blocks are in its open database."""
        testimony = self._find_testimony(base)
        if testimony is None:
            return False
        async with testimony.lock:
            if testimony.is_fenced or (testimony.version and testimony.version.number >= version.number):
                return False
            await self.store.add(Entry(base.address, base.position, WITNESSED, version))
            testimony.version = version
        return True

    async def handle_stream(self, member: PeerId, stream: trio.abc.HalfCloseableStream) -> None:
        channel = Channel(stream)
        try:
            request = REQUEST.validate_json(await channel.receive(MESSAGE_BYTES_MAX))
            try:
                await self._execute(channel, member, request)
            except UserError as error:
                await channel.send(ANSWER.dump_json(Answer(problem=error.message)))
        except CHANNEL_FAILURES as error:
            log.info("a request for a named state failed", peer=member, reason=str(error))

    async def _execute(self, channel: Channel, member: PeerId, request: Request) -> None:
        require_state_privilege(self._node, member)
        match request:
            case Request("list", verified_within_s=float() as age_s):
                verify = partial(self._describe_verified, request, trio.current_time() - age_s)
                await channel.send(ANSWER.dump_json(await channel.keep_alive(verify)))
            case Request("list"):
                await self._answer(channel, request)
            case Request("fence"):
                await self.fence(await self._catch_up(request))
                await self._answer(channel, request)
            case Request("fetch", version=Version()):
                async with self.store.open(request.address) as database:
                    await self._answer(channel, request)
                    await send_tree(channel, database)
            case Request("store" | "witness", version=Version() as version):
                await self._receive(channel, member, request, version)
            case _:
                raise BadMessage("the request is incomplete")

    async def _describe_verified(self, request: Request, since: float) -> Answer:
        try:
            await self.store.verify(request.address, since)
        except UserError as error:
            return Answer(problem=error.message)
        return replace(self.describe(request.address, request.position), is_verified=True)

    async def _answer(self, channel: Channel, request: Request) -> None:
        await channel.send(ANSWER.dump_json(self.describe(request.address, request.position)))

    async def _catch_up(self, request: Request) -> Revision:
        with trio.move_on_after(DECISION_WAIT_S_MAX):
            await self.register.wait_until(lambda: self.register.read(request.address).position >= request.position)
        revision = self.register.read(request.address)
        if revision.position != request.position:
            raise UserError("it knows another record of the state")
        return revision

    async def _receive(self, channel: Channel, member: PeerId, request: Request, version: Version) -> None:
        base = await self._catch_up(request)
        if not base.record.keeps(version) and not self._node.members.may_write_state(member, base.address.topic):
            raise UserError("the sender may not write the state")
        self._require_staying()
        async with self.store.open(base.address) as database:
            self.store.files.require_room_for_copy(database, version.size)
            await self._answer(channel, request)
            await TreeReceiver(channel, database).receive(version.root)
            await self.store.offer(base, version, member)
            self._require_staying()  # a hand-over that began meanwhile does not know of this version
            writer = base.record.writer
            if request.action == "witness" and writer is not None and writer.machine == member:
                await self.witness(base, version)
            await self._answer(channel, request)

    def _require_staying(self) -> None:
        if self._is_leaving() or not accepts_copies(self._node, self._node.me):
            raise UserError("it would not keep the copy")
