"""Baseline for the idle benchmark: py-libp2p with gossipsub on one topic, without Coterie.

Usage: `python tests/bench/idle_host.py [ADDRESS]...`

Connects to the addresses, prints its own address, and idles until standard input is closed.
"""

import sys
from typing import Any, cast

import coterie.node.network  # noqa: F401 - must be imported before libp2p, parts of which it replaces

# isort: split
import trio
from libp2p import new_host
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.peer.peerinfo import info_from_p2p_addr
from libp2p.pubsub.gossipsub import PROTOCOL_ID, GossipSub
from libp2p.pubsub.pubsub import Pubsub
from libp2p.tools.anyio_service import background_trio_service

from coterie.app.log import configure_log
from coterie.node.network.addresses import Multiaddr

TOPIC = "idle"
HEARTBEAT_S = 1


async def run_idle_host(addresses: list[str]) -> None:
    """Run one host until standard input is closed."""
    host = cast(Any, new_host)(key_pair=create_new_key_pair())
    router = GossipSub(
        protocols=cast(Any, [PROTOCOL_ID]),
        degree=6,
        degree_low=4,
        degree_high=12,
        heartbeat_interval=HEARTBEAT_S,
        adaptive_gossip_enabled=False,
    )
    pubsub = Pubsub(host, router)
    async with host.run([Multiaddr("/ip4/127.0.0.1/tcp/0")]):
        async with background_trio_service(cast(Any, pubsub)), background_trio_service(cast(Any, router)):
            await pubsub.wait_until_ready()
            await pubsub.subscribe(TOPIC)
            for address in addresses:
                await host.connect(info_from_p2p_addr(Multiaddr(address)))
            print(host.get_addrs()[0], flush=True)
            await trio.to_thread.run_sync(sys.stdin.read)


if __name__ == "__main__":
    configure_log("warning", "auto")  # unconfigured, structlog prints to stdout
    trio.run(run_idle_host, sys.argv[1:])
