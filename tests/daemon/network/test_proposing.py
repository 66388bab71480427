"""Two sides of a stream agree on a protocol in as few round trips as can be."""

import pytest
import trio
from libp2p.io.exceptions import IOException
from libp2p.protocol_muxer.exceptions import MultiselectClientError
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator
from libp2p.utils import encode_delim
from trio.testing import MockClock

from coterie.network.messaging.multistream import MULTISTREAM_HEADER, NOT_AVAILABLE, LazyMultiselectClient

ONE, TWO, THREE = ("/one/1", "/two/1", "/three/1")


def lines(*texts: str) -> bytes:
    return b"".join(encode_delim(text.encode()) for text in texts)


class OtherSide:
    """Has said `answers` already, and notes what it was told; then it is silent, or gone."""

    def __init__(self, answers: bytes, gone: bool = True) -> None:
        self.answers = answers
        self.gone = gone
        self.heard: list[bytes] = []

    async def write(self, data: bytes) -> None:
        """Whoever is gone hears nothing."""
        if self.gone and not self.answers:
            raise IOException("gone")
        self.heard.append(data)

    async def read(self, count: int | None = None) -> bytes:
        """The next bytes."""
        if not self.answers and not self.gone:
            await trio.sleep_forever()
        taken, self.answers = self.answers[:count], self.answers[count:]
        return taken


async def agreed(other: OtherSide, *protocols: str) -> str:
    return str(await LazyMultiselectClient().select_one_of(list(protocols), MultiselectCommunicator(other), 5.0))


async def test_one_round_trip_will_do() -> None:
    other = OtherSide(lines(MULTISTREAM_HEADER, ONE))
    assert await agreed(other, ONE, TWO) == ONE
    assert other.heard == [lines(MULTISTREAM_HEADER, ONE)]


async def test_the_others_are_proposed_one_by_one() -> None:
    other = OtherSide(lines(MULTISTREAM_HEADER, NOT_AVAILABLE, NOT_AVAILABLE, THREE))
    assert await agreed(other, ONE, TWO, THREE) == THREE
    assert other.heard == [lines(MULTISTREAM_HEADER, ONE), lines(TWO), lines(THREE)]


@pytest.mark.parametrize(
    "answers",
    [
        lines(MULTISTREAM_HEADER, NOT_AVAILABLE, NOT_AVAILABLE),
        lines("/other/2", ONE),
        lines(MULTISTREAM_HEADER, "/other/2"),
        lines(MULTISTREAM_HEADER),
        b"",
        b"\x00",
        b"\xff" * 20,
        lines(MULTISTREAM_HEADER) + b"\x03\xff\xfe\n",
    ],
)
async def test_all_else_is_an_error_of_one_type(answers: bytes) -> None:
    with pytest.raises(MultiselectClientError):
        await agreed(OtherSide(answers), ONE, TWO)


async def test_who_says_nothing_is_not_waited_for(autojump_clock: MockClock) -> None:
    with pytest.raises(MultiselectClientError, match="within 5 s"):
        await agreed(OtherSide(lines(MULTISTREAM_HEADER), gone=False), ONE)
