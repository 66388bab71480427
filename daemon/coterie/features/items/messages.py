"""The messages of the stream service `items`, and the links that carry them. See SPEC.md section 10."""

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf
from typing import Annotated, Any, Final, Literal, Protocol

import trio
from pydantic import AfterValidator, Field, TypeAdapter, ValidationError

from coterie.features.items.journal.journal import Cursor, Excerpt
from coterie.features.items.ledger.leases import Lease, Retry, Verdict
from coterie.lists.executor_frames import RETRY_ERROR_CHARS_MAX
from coterie.lists.plan import InputKey
from coterie.lists.records import FRAME_BYTES_MAX, FRAME_HEADER
from coterie.node.ports.network import Unreachable
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import Cid, RunId

ITEMS_SERVICE: Final = "items"
LANES_MAX: Final = 4096
HELD_INPUTS_MAX: Final = 200_000
NOTICE_CHARS_MAX: Final = 2000
OPENING_BYTES_MAX: Final = 32 * 1024**2
"""The limit of a stream's first message, whose sender has not shown a claim yet."""
LINK_FAILURES: Final = (Unreachable, BadMessage, trio.BrokenResourceError, trio.TooSlowError)
_Lane = Annotated[int, Field(ge=0, lt=LANES_MAX)]


def _check_retry(retry: Retry) -> Retry:
    if not 0 <= retry.delay_s < inf or len(retry.error) > RETRY_ERROR_CHARS_MAX:
        raise ValueError("a retry has an invalid delay, or too long an error")
    return retry


@dataclass(frozen=True, slots=True)
class Hello:
    """Opens a pilot's stream to the dispatcher with the claim `dispatcher`. `leases` are not known to be committed.

    Its machine has the `inputs`.
    """

    run: RunId
    dispatcher: Cid
    claim: Cid
    leases: tuple[Lease, ...]
    inputs: Annotated[tuple[InputKey, ...], Field(max_length=HELD_INPUTS_MAX)] = ()
    version: Literal[1] = 1
    type: Literal["hello"] = "hello"


@dataclass(frozen=True, slots=True)
class Offer:
    """The slots that the pilot's machine now lends to lists."""

    slots: Annotated[int, Field(ge=0, le=LANES_MAX)]
    is_ready: bool
    type: Literal["offer"] = "offer"


@dataclass(frozen=True, slots=True)
class Request:
    lane: _Lane
    request: int
    type: Literal["request"] = "request"


@dataclass(frozen=True, slots=True)
class Report:
    """See `Ledger.report`. The records of the tries follow. `serial` counts the reports of a pilot."""

    serial: int
    request: int
    verdicts: dict[int, Verdict]
    running: int | None = None
    closes_group: bool = False
    pauses: dict[int, Annotated[float, Field(gt=0, allow_inf_nan=False)]] = field(default_factory=dict[int, float])
    retries: dict[int, Annotated[Retry, AfterValidator(_check_retry)]] = field(default_factory=dict[int, Retry])
    is_cut_short: bool = False
    opened: tuple[str, ...] | None = None
    """The opened files that no earlier report of this stream has named. See `coterie.lists.opened`."""
    type: Literal["report"] = "report"


@dataclass(frozen=True, slots=True)
class Notice:
    """A warning for the user. Only the first one on each `topic` is shown."""

    topic: Annotated[str, Field(max_length=64)]
    text: Annotated[str, Field(max_length=NOTICE_CHARS_MAX)]
    type: Literal["notice"] = "notice"


@dataclass(frozen=True, slots=True)
class Welcome:
    """The dispatcher's first message, which it repeats when a value changes."""

    lanes_per_slot: Annotated[int, Field(ge=1, le=LANES_MAX)]
    stops_at_failure: bool
    """Whether a lane gives back the rest of its lease after a failure."""
    type: Literal["welcome"] = "welcome"


@dataclass(frozen=True, slots=True)
class Granted:
    """The items of the lease follow, as their lines of the list. The pilot will probably need `next_input` next."""

    lease: Lease
    next_input: InputKey | None = None
    type: Literal["granted"] = "granted"


@dataclass(frozen=True, slots=True)
class Parked:
    """There is nothing for a request now. It stays open, but its lane need not hold a slot."""

    request: int
    type: Literal["parked"] = "parked"


@dataclass(frozen=True, slots=True)
class Committed:
    """The pilot may forget its reports up to this one."""

    serial: int
    type: Literal["committed"] = "committed"


@dataclass(frozen=True, slots=True)
class Read:
    """Opens a reader's stream. The answer is one `Page`, after a short wait for news if the reader `follows`."""

    run: RunId
    dispatcher: Cid
    cursor: Cursor
    follows: bool
    version: Literal[1] = 1
    type: Literal["read"] = "read"


@dataclass(frozen=True, slots=True)
class Page:
    """The records of the tail follow."""

    excerpt: Excerpt
    type: Literal["page"] = "page"


Message = Hello | Offer | Request | Report | Notice | Welcome | Granted | Parked | Committed | Read | Page
Envelope = tuple[Message, bytes]
_MESSAGE: Final = TypeAdapter[Message](Annotated[Message, Field(discriminator="type")])


class Link(Protocol):
    """One task may send while another receives. The methods raise LINK_FAILURES."""

    async def send(self, envelopes: list[Envelope]) -> None: ...

    async def receive(self, bytes_max: int = FRAME_BYTES_MAX) -> Envelope: ...


class FrameReader:
    def __init__(self, stream: trio.abc.ReceiveStream) -> None:
        self._stream = stream
        self._received = bytearray()

    async def receive(self, bytes_max: int = FRAME_BYTES_MAX) -> tuple[bytes, bytes]:
        """Return the two parts of the next frame. Raise BadMessage or trio.BrokenResourceError."""
        text_size, data_size = FRAME_HEADER.unpack(await self._read(FRAME_HEADER.size))
        if text_size + data_size > bytes_max:
            raise BadMessage("a frame is too long")
        frame = await self._read(text_size + data_size)
        return frame[:text_size], frame[text_size:]

    async def _read(self, size: int) -> bytes:
        while len(self._received) < size:
            data = await self._stream.receive_some()
            if not data:
                raise trio.BrokenResourceError("the other side has closed the stream")
            self._received += data
        data = bytes(self._received[:size])
        del self._received[:size]
        return data


class StreamLink:
    """Implements `Link` between two machines."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._reader = FrameReader(stream)

    async def send(self, envelopes: list[Envelope]) -> None:
        frames: list[bytes] = []
        for message, data in envelopes:
            text = _MESSAGE.dump_json(message)
            frames += FRAME_HEADER.pack(len(text), len(data)), text, data
        await self._stream.send_all(b"".join(frames))

    async def receive(self, bytes_max: int = FRAME_BYTES_MAX) -> Envelope:
        text, data = await self._reader.receive(bytes_max)
        try:
            return _MESSAGE.validate_json(text), data
        except ValidationError:
            raise BadMessage("a message about items is malformed, or from a newer release") from None


@dataclass(frozen=True, slots=True)
class LocalLink:
    """Implements `Link` within a daemon, which has no stream to itself. Its users bound what they send."""

    sender: trio.MemorySendChannel[Envelope]
    receiver: trio.MemoryReceiveChannel[Envelope]

    async def send(self, envelopes: list[Envelope]) -> None:
        for envelope in envelopes:
            self.sender.send_nowait(envelope)
        await trio.lowlevel.checkpoint()

    async def receive(self, bytes_max: int = FRAME_BYTES_MAX) -> Envelope:
        try:
            return await self.receiver.receive()
        except trio.EndOfChannel:
            raise trio.BrokenResourceError("the other side has closed the link") from None

    @contextmanager
    def use(self) -> Generator["LocalLink"]:
        with self.sender, self.receiver:
            yield self


def create_local_links() -> tuple[LocalLink, LocalLink]:
    channels: Any = [trio.open_memory_channel[Envelope](inf) for _ in range(2)]
    return LocalLink(channels[0][0], channels[1][1]), LocalLink(channels[1][0], channels[0][1])


class Outbox:
    """Lets synchronous code send. The messages of one step leave in one write."""

    def __init__(self) -> None:
        self._envelopes: list[Envelope] = []
        self._is_filled = trio.Event()

    def __len__(self) -> int:
        return len(self._envelopes)

    def put(self, message: Message, data: bytes = b"") -> None:
        self._envelopes.append((message, data))
        self._is_filled.set()

    async def send_forever(self, link: Link) -> None:
        while True:
            await self._is_filled.wait()
            self._is_filled = trio.Event()
            envelopes = self._envelopes
            self._envelopes = []
            await link.send(envelopes)
