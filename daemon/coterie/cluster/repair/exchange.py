"""The stream service through which members compare their files and offer copies. See SPEC.md section 10."""

from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from math import inf
from typing import Annotated, Final, Literal

import structlog
import trio
from pydantic import Field, TypeAdapter, ValidationError

from coterie.cluster.repair.local_files import Allowance, BlobCid, File, LocalFiles
from coterie.cluster.repair.views import HandOverView
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run_numbers import get_first_run

REPAIR_SERVICE: Final = "repair"
FILES_PER_REQUEST_MAX: Final = 2048
MESSAGE_BYTES_MAX: Final = 256 * FILES_PER_REQUEST_MAX
ANSWER_S_MAX: Final = 15.0
PAUSE_S_MAX: Final = 10.0
"""After each copy, its receiver pauses for as long as the transfer took, up to this limit."""
KEEPALIVE_S: Final = 5.0
COPIED_TWICE_BYTES_MAX: Final = 16 * 1024 * 1024
"""A job's progress up to this size can get two copies, so that it survives a loss even if its submitter has left."""
_YES: Final = b"1"
_NO: Final = b"0"
_BUSY: Final = b" "

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _Request:
    action: Literal["compare", "attach", "copy", "copy-now", "hand-over", "progress"]
    cids: Annotated[tuple[BlobCid, ...], Field(max_length=FILES_PER_REQUEST_MAX)] = ()
    files: Annotated[tuple[File, ...], Field(max_length=FILES_PER_REQUEST_MAX)] = ()


_REQUEST: Final = TypeAdapter(_Request)
_PROGRESS: Final = TypeAdapter(HandOverView)


@dataclass(frozen=True, slots=True)
class RepairClient:
    """The requests to other members. Each raises Unreachable if the member fails to answer."""

    replica: ReplicaQueries
    streams: MemberStreams

    def list_members(self) -> list[PeerId]:
        """Return the other members that can be asked, servers first. An outdated one would evict its copies."""
        members = self.replica.members
        able = set(members.online) - {self.replica.me, *members.outdated}
        return sorted(able, key=lambda peer: (not members.may(peer, "server"), peer))

    async def compare(self, member: PeerId, cids: Sequence[Cid]) -> set[Cid]:
        """Return those of the blobs that a member stores."""
        stored: set[Cid] = set()
        for start in range(0, len(cids), FILES_PER_REQUEST_MAX):
            batch = tuple(cids[start : start + FILES_PER_REQUEST_MAX])
            await self._ask_about(member, _Request("compare", cids=batch), batch, stored.add)
        return stored

    async def attach(self, member: PeerId, files: Sequence[File]) -> set[Cid]:
        """Return those of the attached files that a member stores. It records their series before it answers."""
        stored: set[Cid] = set()
        for batch in _split(files):
            await self._ask_about(member, _Request("attach", files=batch), [file.cid for file in batch], stored.add)
        return stored

    async def offer(
        self, member: PeerId, files: Sequence[File], is_urgent: bool, on_copy: Callable[[Cid], None]
    ) -> None:
        """Ask a member to store copies, and report each one as soon as it is durable."""
        for batch in _split(files):
            request = _Request("copy-now" if is_urgent else "copy", files=batch)
            await self._ask_about(member, request, [file.cid for file in batch], on_copy)

    async def copy(self, file: File, members: Iterable[PeerId], copies_max: int = 1) -> bool:
        """Offer a file to one member after the other, until enough have it. Return whether any has."""
        copies: list[Cid] = []
        for member in members:
            try:
                await self.offer(member, [file], True, copies.append)
            except Unreachable as error:
                log.debug("cannot copy a blob", blob=file.cid, peer=member, reason=str(error))
            if len(copies) >= copies_max:
                break
        return bool(copies)

    async def hand_over(self, member: PeerId, is_new: bool) -> HandOverView:
        answer = bytearray()
        await self._ask(member, _Request("hand-over" if is_new else "progress"), answer.extend)
        try:
            return _PROGRESS.validate_json(answer)
        except ValidationError:
            raise Unreachable("it refused the request") from None

    async def _ask_about(
        self, member: PeerId, request: _Request, cids: Sequence[Cid], on_yes: Callable[[Cid], None]
    ) -> None:
        unanswered = iter(cids)

        def receive(data: bytes) -> None:
            for answer, cid in zip(data.replace(_BUSY, b""), unanswered, strict=False):
                if answer == ord(_YES):
                    on_yes(cid)

        await self._ask(member, request, receive)
        if next(unanswered, None) is not None:
            raise Unreachable("its answer is incomplete")

    async def _ask(self, member: PeerId, request: _Request, receive: Callable[[bytes], None]) -> None:
        try:
            with trio.fail_after(ANSWER_S_MAX) as timeout:
                async with self.streams.connect(member, REPAIR_SERVICE) as stream:
                    await stream.send_all(_REQUEST.dump_json(request, exclude_defaults=True))
                    await stream.send_eof()
                    await _read(stream, receive, timeout)
        except (trio.TooSlowError, trio.BrokenResourceError, BadMessage) as error:
            raise Unreachable(str(error) or "it does not answer") from None


@dataclass(slots=True)
class RepairServer:
    """Answers the other members.

    Until `leaving_until`, it denies that it has any file. Otherwise, two machines that leave together could each rely
    on the other's copy.
    """

    replica: ReplicaQueries
    files: LocalFiles
    hand_over: Callable[[bool], Awaitable[HandOverView]]
    leaving_until: float = -inf

    def is_leaving(self) -> bool:
        return trio.current_time() < self.leaving_until

    async def handle_stream(self, member: PeerId, stream: trio.abc.HalfCloseableStream) -> None:
        try:
            data = bytearray()
            with trio.fail_after(ANSWER_S_MAX) as timeout:
                await _read(stream, data.extend, timeout)
            await self._answer(member, _REQUEST.validate_json(data), stream)
            await stream.send_eof()
        except* (trio.TooSlowError, trio.BrokenResourceError, ValidationError, BadMessage, UserError) as errors:
            log.debug("a repair request failed", peer=member, reason=str(errors.exceptions[0]))

    async def _answer(self, member: PeerId, request: _Request, stream: trio.abc.SendStream) -> None:
        match request.action:
            case "compare":
                stored = await self.files.select_stored(request.cids)
                is_staying = not self.is_leaving()
                await stream.send_all(b"".join(_YES if is_staying and cid in stored else _NO for cid in request.cids))
            case "attach":
                stored = await self.files.attach(request.files, member)
                if self.is_leaving():
                    stored = set()
                await stream.send_all(b"".join(_YES if file.cid in stored else _NO for file in request.files))
            case "copy" | "copy-now":
                sender, answers = trio.open_memory_channel[bytes](0)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._copy_all, member, request, sender)
                    await _forward(answers, stream)
            case "hand-over" | "progress":
                if self.replica.members.may(member, "admin"):
                    await stream.send_all(_PROGRESS.dump_json(await self.hand_over(request.action == "hand-over")))

    async def _copy_all(self, member: PeerId, request: _Request, answers: trio.MemorySendChannel[bytes]) -> None:
        with answers:
            is_required = all(file.is_required for file in request.files)  # a job may be waiting, so spare the scan
            allowance = Allowance() if is_required else await self.files.measure_allowance()
            for file in request.files:
                started_at = trio.current_time()
                is_stored = self._accepts(file) and allowance.take(file) and await self._copy(member, file)
                # A hand-over that began during the transfer does not know of this file.
                await answers.send(_YES if is_stored and not self.is_leaving() else _NO)
                if request.action == "copy":
                    await trio.sleep(min(trio.current_time() - started_at, PAUSE_S_MAX))

    def _accepts(self, file: File) -> bool:
        me = self.replica.me
        if self.is_leaving() or not self.replica.capacity.fitness.is_fit(me):
            return False
        return accepts_copies(self.replica, me) or self._is_own_result(file)

    def _is_own_result(self, file: File) -> bool:
        """Return whether a file belongs to an unfinished run of this machine, which takes it whatever its roles."""
        runs = (run for run in self.replica.runs.unfinished if get_first_run(run) in file.series)
        return any(run.origin is not None and run.origin.submitter == self.replica.me for run in runs)

    async def _copy(self, member: PeerId, file: File) -> bool:
        try:
            return await self.files.fetch(file, member)
        except UserError as error:
            log.debug("cannot store a copy", blob=file.cid, peer=member, reason=error.message)
            return False


def accepts_copies(replica: ReplicaQueries, member: PeerId) -> bool:
    has_role = replica.members.may(member, "work") or replica.members.may(member, "admin")
    return has_role and not replica.members.is_temporary(member) and replica.capacity.fitness.is_fit(member)


def _split(files: Iterable[File]) -> Iterator[tuple[File, ...]]:
    """Divide files into requests. Each series counts as another file, so that a request fits in MESSAGE_BYTES_MAX."""
    batch: list[File] = []
    count = 0
    for file in files:
        if count + 1 + len(file.series) > FILES_PER_REQUEST_MAX:
            yield tuple(batch)
            batch = []
            count = 0
        batch.append(file)
        count += 1 + len(file.series)
    if batch:
        yield tuple(batch)


async def _forward(answers: trio.MemoryReceiveChannel[bytes], stream: trio.abc.SendStream) -> None:
    """Send the answers, and a sign of life while a large file is in transit."""
    while True:
        answer = _BUSY
        with trio.move_on_after(KEEPALIVE_S):
            answer = await anext(answers, b"")
        if not answer:
            return
        await stream.send_all(answer)


async def _read(stream: trio.abc.ReceiveStream, receive: Callable[[bytes], None], limit: trio.CancelScope) -> None:
    """Read to the end, and extend the time limit with each chunk. Raise BadMessage if there is too much."""
    size = 0
    async for data in stream:
        size += len(data)
        if size > MESSAGE_BYTES_MAX:
            raise BadMessage("repair: the message is too long")
        limit.deadline = trio.current_time() + ANSWER_S_MAX
        receive(bytes(data))


def rank_holders(
    replica: ReplicaQueries,
    members: Iterable[PeerId],
    key: str,
    preferred: Container[PeerId] = (),
    submitters: Container[PeerId] = (),
) -> list[PeerId]:
    """Return the members that take a job's copy, the best first. A submitter may be a laptop that leaves soon."""

    def rank(peer: PeerId) -> tuple[bool, bool, bool, bytes]:
        is_server = replica.members.may(peer, "server")
        return peer in preferred, is_server, peer not in submitters, sha256(f"{peer}{key}".encode()).digest()

    return sorted((peer for peer in members if accepts_copies(replica, peer)), key=rank, reverse=True)
