"""Encoding and framing of Bitswap messages: wants, block presences and blocks."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal

from google.protobuf.message import DecodeError
from libp2p.bitswap.pb.bitswap_pb2 import Message as Pb

from coterie.node.network.messaging.framing import READ_BYTES, MessageReader, write
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import prefix_with_length

if TYPE_CHECKING:
    from libp2p.abc import INetStream

PROTOCOL: Final = "/ipfs/bitswap/1.2.0"
BLOCK_BYTES_MAX: Final = 2 * 1024 * 1024
"""The largest block that IPFS nodes accept or send."""
MESSAGE_BYTES_MAX: Final = 4 * 1024 * 1024
CID_BYTES_MAX: Final = 128
WANTS_MAX: Final = 4096
"""The maximum number of wants read per message, highest priority first. Kubo sends up to 2 MiB of wants."""
DIGEST_BYTES: Final = 32
"""The digest length at the end of a CID. Only SHA-256 is supported."""


@dataclass(frozen=True, slots=True)
class Want:
    """A wantlist entry: a request for a block or its presence, or a cancellation."""

    cid: bytes
    kind: Literal["block", "have", "cancel"] = "block"
    send_dont_have: bool = True
    """Whether to respond with DONT_HAVE if the block is missing."""


@dataclass(frozen=True, slots=True)
class BitswapMessage:
    """A Bitswap message. If `replaces` is set, `wants` is the full wantlist and supersedes earlier wants."""

    wants: tuple[Want, ...] = ()
    replaces: bool = False
    blocks: tuple[bytes, ...] = ()
    present: tuple[bytes, ...] = ()
    absent: tuple[bytes, ...] = ()


def decode_message_untrusted(data: bytes) -> BitswapMessage:
    """Decode a peer's message. Raise BadMessage if it is malformed."""
    try:
        message = Pb.FromString(data)
    except DecodeError:
        raise BadMessage("invalid Bitswap message") from None
    entries = [entry for entry in message.wantlist.entries if len(entry.block) <= CID_BYTES_MAX]
    if len(entries) > WANTS_MAX:
        entries = sorted(entries, key=lambda entry: (not entry.cancel, -entry.priority))[:WANTS_MAX]
    presences = message.blockPresences[:WANTS_MAX]
    return BitswapMessage(
        wants=tuple(map(_decode_want, entries)),
        replaces=message.wantlist.full,
        blocks=(*(block.data for block in message.payload), *message.blocks),
        present=tuple(presence.cid for presence in presences if presence.type == Pb.Have),
        absent=tuple(presence.cid for presence in presences if presence.type == Pb.DontHave),
    )


def _decode_want(entry: Pb.Wantlist.Entry) -> Want:
    if entry.cancel:
        return Want(entry.block, "cancel")
    return Want(entry.block, "have" if entry.wantType == Pb.Wantlist.Have else "block", entry.sendDontHave)


def encode_wants(wants: Iterable[Want]) -> bytes:
    """Encode a wantlist update from `wants`, which are ordered by descending priority."""
    message = Pb()
    for number, want in enumerate(wants):
        message.wantlist.entries.add(
            block=want.cid,
            priority=WANTS_MAX - number,
            cancel=want.kind == "cancel",
            wantType=Pb.Wantlist.Have if want.kind == "have" else Pb.Wantlist.Block,
            sendDontHave=want.send_dont_have,
        )
    return message.SerializeToString()


def encode_responses(blocks: Sequence[tuple[bytes, bytes]], present: Iterable[bytes], absent: Iterable[bytes]) -> bytes:
    """Encode `blocks`, given as (requested CID, data) pairs, and the HAVE and DONT_HAVE presences."""
    message = Pb()
    for cid, data in blocks:
        message.payload.add(prefix=get_cid_prefix(cid), data=data)
    for cid in present:
        message.blockPresences.add(cid=cid, type=Pb.Have)
    for cid in absent:
        message.blockPresences.add(cid=cid, type=Pb.DontHave)
    return message.SerializeToString()


def get_cid_prefix(cid: bytes) -> bytes:
    """Return the CID's version, codec, hash function and digest length. The CIDv0 prefix is made explicit."""
    return b"\x00\x70\x12\x20" if cid.startswith(b"\x12\x20") else cid[:-DIGEST_BYTES]


class BlockReader(MessageReader):
    """A `MessageReader` whose size limit, `bytes_max`, can change between messages.

    A message above that limit but within the Bitswap limit is skipped and returned as empty bytes.
    """

    def __init__(
        self,
        stream: "INetStream",
        bytes_max: Callable[[], int],
        timeout_s: float,
        on_progress: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_progress` is called after every read, because a whole block may take a long time to arrive."""
        super().__init__(stream, MESSAGE_BYTES_MAX, timeout_s)
        self._bytes_max = bytes_max
        self._on_progress = on_progress

    async def _read_length(self) -> int:
        length = await super()._read_length()
        if not self._bytes_max() < length <= MESSAGE_BYTES_MAX:
            return length
        while length:
            length -= len(await self._read_exactly(min(length, READ_BYTES)))
        return 0

    async def _fill_buffer(self, wait_s: float) -> bool:
        has_data = await super()._fill_buffer(wait_s)
        self._on_progress()
        return has_data


async def write_message(stream: "INetStream", message: bytes, timeout_s: float) -> None:
    """Write the whole message or raise StreamBroken."""
    await write(stream, prefix_with_length(message), timeout_s)
