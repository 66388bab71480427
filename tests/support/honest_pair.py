"""Two members that sync continuously in one process: `python tests/support/honest_pair.py`.

Prints the address and peer ID of one member, then one line per exchange. With the argument `idle`, the members connect
but exchange nothing.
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

from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import fetch_all
from coterie.app.log import configure_log
from coterie.node.network.settings import NetworkSettings

RESPONSE: Final = bytes(256 * 1024)
"""About the size of a few hundred events."""


@dataclass(frozen=True)
class HonestPair:
    """Two members that treat all other peers as non-members."""

    left: Libp2pNode
    right: Libp2pNode

    async def exchange(self) -> None:
        """Send a frame and fetch a response in each direction."""
        for sender, receiver in ((self.left, self.right), (self.right, self.left)):
            assert await sender.network.send(receiver.peer, b"what do you have?")
            await receiver.wait_until(lambda receiver=receiver: bool(receiver.get_frames()))
            receiver.stimuli.clear()
            assert await fetch_all(sender.network, receiver.peer, b"all") == RESPONSE


@asynccontextmanager
async def open_honest_pair(settings: NetworkSettings = SETTINGS) -> AsyncGenerator[HonestPair]:
    """Start and connect both members."""
    async with open_libp2p_node(1, settings) as left, open_libp2p_node(2, settings) as right:
        left.members = right.members = frozenset((left.peer, right.peer))
        left.responder = right.responder = _respond
        await connect(left, right)
        yield HonestPair(left, right)


async def _respond(_: bytes) -> AsyncGenerator[bytes]:
    yield RESPONSE


async def run_forever(idle: bool) -> None:
    """Run the pair until the process is killed."""
    async with open_honest_pair() as pair:
        print(pair.left.network.addresses()[0], pair.left.peer, flush=True)
        if idle:
            await trio.sleep_forever()
        while True:
            await pair.exchange()
            print(flush=True)


if __name__ == "__main__":
    configure_log("warning", "auto")  # unconfigured, structlog prints to stdout
    trio.run(run_forever, sys.argv[1:] == ["idle"])
