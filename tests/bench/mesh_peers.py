"""Several members in one process, for the mesh benchmark. Core and network are real; the rest is in memory.

Reads JSON commands from standard input. The first is {"coterie", "company", "members": [{"seed", "events"}, …]}, and
the response lists the members' addresses. `company` is the target number of connections per member; if it is 1, members
dial only the given address. {"dial": {"peer", "address"}} gives all members one address, and {"cut": true} drops all
connections of the first member. The response to each is the monotonic start time and the time at which all members
reached the target.
"""

import json
import random
import sys
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import trio

from coterie.cluster.runs.plan_reader import StoredPlans

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from coterie.app.event_loop import BootClock
from coterie.app.log import configure_log
from coterie.node.network.adapter import Libp2pNetwork, open_network
from coterie.node.network.settings import NetworkSettings
from coterie.node.peer.peer import Peer, PeerSettings
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.stimuli import Stimulus
from simulation.launcher import build_launcher
from simulation.memory_files import MemoryFiles, UnlimitedQuotas, make_request_handler
from simulation.memory_store import MemoryStore
from support.peer_harness import FakeRunner

TIMEOUT_S: Final = 120.0
ConnectCallback = Callable[[], None]


@asynccontextmanager
async def run_member(
    coterie: Cid, seed: str, events: Sequence[str], met: ConnectCallback
) -> AsyncGenerator[Libp2pNetwork]:
    """Run one member. `met` is called after each stimulus, including connects and disconnects."""
    key, store, files = SigningKey(bytes.fromhex(seed)), MemoryStore(), MemoryFiles()
    store.append([decode_event_untrusted(bytes.fromhex(data)) for data in events])
    settings = ReplicaSettings("member", SchedulerSettings(frozenset(), 1))
    replica = Replica(key, coterie, store, settings, random.Random(seed))
    replica.load(store.replay())
    peer = Peer(replica, store, files, StoredPlans(replica, files), files, unix_ms, PeerSettings())

    async def deliver(stimulus: Stimulus) -> None:
        await peer.deliver(stimulus)
        met()

    def is_member(other: PeerId) -> bool:
        return other in replica.state.members

    listen = NetworkSettings(coterie=coterie, listen=("/ip4/127.0.0.1/tcp/0",))
    async with open_network(key, listen, deliver, make_request_handler(files), is_member) as network:
        async with trio.open_nursery() as nursery:
            copies = BlobFetcher(
                files, network, lambda: tuple(replica.state.members), peer.node.members.is_alive, UnlimitedQuotas()
            )
            nursery.start_soon(peer.run, network, copies, FakeRunner(), build_launcher(peer, copies))
            yield network
            nursery.cancel_scope.cancel()


def _skip_tracking(peer: PeerId, *, is_mutual: bool = True) -> None:
    """Do nothing. Replaces the reconnector's `track`, so that no other member is dialed."""


async def execute_commands() -> None:
    """Execute commands from standard input until it is closed."""
    commands = trio.wrap_file(sys.stdin)
    first = json.loads(await commands.readline())
    target_connections: int = first["company"]
    news = trio.Event()

    def met() -> None:
        news.set()

    async with AsyncExitStack() as stack:
        networks = [
            await stack.enter_async_context(run_member(Cid(first["coterie"]), spec["seed"], spec["events"], met))
            for spec in first["members"]
        ]
        print(json.dumps([network.addresses()[0] for network in networks]), flush=True)
        while line := await commands.readline():
            command, start_time = json.loads(line), trio.current_time()
            if target := command.get("dial"):
                for network in networks:
                    network.keep_connected(PeerId(target["peer"]), [target["address"]])
                    network.components.reconnector.reset()  # as on daemon startup
                    if target_connections == 1:
                        network.components.reconnector.track = _skip_tracking
            else:
                networks[0].components.connections.abort_all()
            with trio.fail_after(TIMEOUT_S):
                while any(len(network.connected()) < target_connections for network in networks):
                    news = trio.Event()
                    await news.wait()
            print(json.dumps([start_time, trio.current_time()]), flush=True)


if __name__ == "__main__":
    configure_log("warning", "auto")  # unconfigured, structlog prints to stdout
    trio.run(execute_commands, clock=BootClock())
