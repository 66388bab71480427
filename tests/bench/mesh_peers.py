"""Members of a coterie for the mesh bench, several in one process: core and network are real, all else is in memory.

    python tests/bench/mesh_peers.py < ORDERS

The first line of ORDERS is {"coterie", "company", "members": [{"seed", "events"}, …]}; the answer is a list of their
addresses. `company` is how many others each is to be connected to; where it is one, they dial nobody but whom they are
told of. Then {"dial": {"peer", "address"}} lets them all know one address, and {"cut": true} ends every connection of
the first. Each is answered by the monotonic times at which it began and at which all had their company.
"""

import json
import random
import sys
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import trio

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from coterie.app.event_loop import BootClock
from coterie.app.log import configure_log
from coterie.cluster.triggers.launcher import WorkflowLauncher
from coterie.network.adapter import Libp2pNetwork, open_network
from coterie.network.settings import NetworkSettings
from coterie.peer.blob_fetcher import BlobFetcher
from coterie.peer.peer import Peer, PeerSettings
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.stimuli import Stimulus
from simulation.memory_files import EndlessQuotas, MemoryFiles, server_of
from simulation.memory_store import MemoryStore
from support.peer_harness import FakeRunner

PATIENCE_S: Final = 120.0
Meet = Callable[[], None]


@asynccontextmanager
async def member(coterie: Cid, seed: str, events: Sequence[str], met: Meet) -> AsyncGenerator[Libp2pNetwork]:
    """A running one; `met` is called whenever somebody came or went."""
    key, store, files = SigningKey(bytes.fromhex(seed)), MemoryStore(), MemoryFiles()
    store.append([decode_event_untrusted(bytes.fromhex(data)) for data in events])
    settings = ReplicaSettings("member", SchedulerSettings(frozenset(), 1))
    replica = Replica(key, coterie, store, settings, random.Random(seed))
    replica.load(store.replay())
    launcher = WorkflowLauncher(files, key)
    peer = Peer(replica, store, FakeRunner(), files, files, launcher, unix_ms, PeerSettings())

    async def deliver(stimulus: Stimulus) -> None:
        await peer.deliver(stimulus)
        met()

    def is_member(other: PeerId) -> bool:
        return other in replica.state.members

    listen = NetworkSettings(coterie=coterie, listen=("/ip4/127.0.0.1/tcp/0",))
    async with open_network(key, listen, deliver, server_of(files), is_member) as network:
        async with trio.open_nursery() as nursery:
            copies = BlobFetcher(files, network, lambda: tuple(replica.state.members), peer.is_alive, EndlessQuotas())
            nursery.start_soon(peer.run, network, copies)
            yield network
            nursery.cancel_scope.cancel()


def _nobody_else(peer: PeerId, *, is_mutual: bool = True) -> None:
    """Replaces the function that stays connected to a member."""


async def obey() -> None:
    """Obeys the orders on standard input until they end."""
    orders = trio.wrap_file(sys.stdin)
    first = json.loads(await orders.readline())
    company: int = first["company"]
    news = trio.Event()

    def met() -> None:
        news.set()

    async with AsyncExitStack() as stack:
        networks = [
            await stack.enter_async_context(member(Cid(first["coterie"]), each["seed"], each["events"], met))
            for each in first["members"]
        ]
        print(json.dumps([network.addresses()[0] for network in networks]), flush=True)
        while line := await orders.readline():
            order, began = json.loads(line), trio.current_time()
            if known := order.get("dial"):
                for network in networks:
                    network.keep_connected(PeerId(known["peer"]), [known["address"]])
                    network.components.reconnector.reset()  # as daemons do that start
                    if company == 1:
                        network.components.reconnector.track = _nobody_else
            else:
                networks[0].components.connections.abort_all()
            with trio.fail_after(PATIENCE_S):
                while any(len(network.connected()) < company for network in networks):
                    news = trio.Event()
                    await news.wait()
            print(json.dumps([began, trio.current_time()]), flush=True)


if __name__ == "__main__":
    configure_log("warning", "auto")  # unconfigured, structlog prints to stdout
    trio.run(obey, clock=BootClock())
