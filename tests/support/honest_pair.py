"""Two members that never stop to sync, in one process: `python tests/support/honest_pair.py`.

With `idle` they only stand by. Prints the address and the id of one of them, then a line for each exchange.
"""

import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import trio

from contracts.libp2p_station import SETTINGS, Libp2pStation, connect, libp2p_station
from contracts.network_contract import fetch_all
from coterie.app.log import configure_log
from coterie.network.settings import NetworkSettings

ANSWER: Final = bytes(256 * 1024)
"""A few hundred events' worth."""


@dataclass(frozen=True)
class HonestPair:
    """Two members, to whom everybody else is a stranger."""

    left: Libp2pStation
    right: Libp2pStation

    async def exchange(self) -> None:
        """Each asks the other, and gets an answer."""
        for here, there in ((self.left, self.right), (self.right, self.left)):
            assert await here.network.send(there.peer, b"what do you have?")
            await there.until(lambda there=there: bool(there.frames()))
            there.stimuli.clear()
            assert await fetch_all(here.network, there.peer, b"all") == ANSWER


@asynccontextmanager
async def honest_pair(settings: NetworkSettings = SETTINGS) -> AsyncGenerator[HonestPair]:
    """Connects both."""
    async with libp2p_station(1, settings) as left, libp2p_station(2, settings) as right:
        left.members = right.members = frozenset((left.peer, right.peer))
        left.answers = right.answers = _answer
        await connect(left, right)
        yield HonestPair(left, right)


async def _answer(_: bytes) -> AsyncGenerator[bytes]:
    yield ANSWER


async def stand_by(idle: bool) -> None:
    """Stays up until the process is killed."""
    async with honest_pair() as pair:
        print(pair.left.network.addresses()[0], pair.left.peer, flush=True)
        if idle:
            await trio.sleep_forever()
        while True:
            await pair.exchange()
            print(flush=True)


if __name__ == "__main__":
    configure_log("warning", "auto")  # unconfigured, structlog prints to stdout
    trio.run(stand_by, sys.argv[1:] == ["idle"])
