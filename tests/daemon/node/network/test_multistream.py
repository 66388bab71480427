"""Tests for lazy multistream-select negotiation, which minimizes round trips."""

import pytest
import trio
from libp2p.io.exceptions import IOException
from libp2p.protocol_muxer.exceptions import MultiselectClientError
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.utils import encode_delim
from trio.testing import MockClock

from coterie.node.network.messaging.multistream import MULTISTREAM_HEADER, NOT_AVAILABLE, LazyMultiselectClient

ONE, TWO, THREE = ("/one/1", "/two/1", "/three/1")


def encode_lines(*texts: str) -> bytes:
    return b"".join(encode_delim(text.encode()) for text in texts)


class FakeStream:
    """A stream with scripted responses that records writes. It then closes if `gone` is set, and otherwise blocks."""

    def __init__(self, answers: bytes, gone: bool = True) -> None:
        self.answers = answers
        self.gone = gone
        self.writes: list[bytes] = []

    async def write(self, data: bytes) -> None:
        """Record the write, or raise if the stream has closed."""
        if self.gone and not self.answers:
            raise IOException("gone")
        self.writes.append(data)

    async def read(self, count: int | None = None) -> bytes:
        if not self.answers and not self.gone:
            await trio.sleep_forever()
        chunk, self.answers = self.answers[:count], self.answers[count:]
        return chunk


async def negotiate(stream: FakeStream, *protocols: str) -> str:
    return str(await LazyMultiselectClient().select_one_of(list(protocols), MultiselectCommunicator(stream), 5.0))


async def test_first_protocol_takes_one_round_trip() -> None:
    stream = FakeStream(encode_lines(MULTISTREAM_HEADER, ONE))
    assert await negotiate(stream, ONE, TWO) == ONE
    assert stream.writes == [encode_lines(MULTISTREAM_HEADER, ONE)]


async def test_fallback_protocols_are_proposed_in_order() -> None:
    stream = FakeStream(encode_lines(MULTISTREAM_HEADER, NOT_AVAILABLE, NOT_AVAILABLE, THREE))
    assert await negotiate(stream, ONE, TWO, THREE) == THREE
    assert stream.writes == [encode_lines(MULTISTREAM_HEADER, ONE), encode_lines(TWO), encode_lines(THREE)]


@pytest.mark.parametrize(
    "answers",
    [
        encode_lines(MULTISTREAM_HEADER, NOT_AVAILABLE, NOT_AVAILABLE),
        encode_lines("/other/2", ONE),
        encode_lines(MULTISTREAM_HEADER, "/other/2"),
        encode_lines(MULTISTREAM_HEADER),
        b"",
        b"\x00",
        b"\xff" * 20,
        encode_lines(MULTISTREAM_HEADER) + b"\x03\xff\xfe\n",
    ],
)
async def test_any_failure_raises_multiselect_client_error(answers: bytes) -> None:
    with pytest.raises(MultiselectClientError):
        await negotiate(FakeStream(answers), ONE, TWO)


async def test_negotiation_times_out(autojump_clock: MockClock) -> None:
    with pytest.raises(MultiselectClientError, match="within 5 s"):
        await negotiate(FakeStream(encode_lines(MULTISTREAM_HEADER), gone=False), ONE)


@pytest.mark.parametrize("earlier", [(), (MULTISTREAM_HEADER,), (MULTISTREAM_HEADER, NOT_AVAILABLE)])
async def test_an_oversized_response_is_rejected_before_it_is_read(earlier: tuple[str, ...]) -> None:
    stream = FakeStream(encode_lines(*earlier, "x" * 100_000))
    with pytest.raises(MultiselectClientError):
        await negotiate(stream, ONE, TWO)
    assert len(stream.answers) > 100_000
