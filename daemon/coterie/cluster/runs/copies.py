"""Finds out whether another member has a copy of the files that a run needs in order to start."""

from collections.abc import Sequence
from typing import Final

import trio

from coterie.cluster.views import CopiesView
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.network import Network, Unreachable
from coterie.node.transfer.fetch_server import UploadProgress
from coterie_protocols.clock.ops import get_referenced_blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.sync.requests import BlobRequest, encode_request

WAIT_S: Final = 1.0
POLL_S_MIN: Final = 0.02
POLLED_MEMBERS_MAX: Final = 4


async def wait_for_copy(
    run: Run, replica: ReplicaQueries, blobs: Blobs, network: Network, sent: UploadProgress
) -> CopiesView:
    """Wait up to WAIT_S for a member with the `work` role to store the run's plan and source tree."""
    assert run.submission is not None, "only submitted runs are shown"
    sizes = {cid: blobs.get_size(cid) for cid in get_referenced_blobs(run.submission.op) if blobs.has(cid)}
    workers = [peer for peer in replica.members.find_permanent_workers() if peer != replica.me]
    online = [peer for peer in workers if replica.members.is_online(peer) and peer in network.connected()]
    polled = [peer for peer in dict.fromkeys((*replica.capacity.list_source_fetchers(run), *online)) if peer in online]
    is_needed = bool(workers and sizes) and not replica.runs.has_ended(run)
    holders: list[PeerId] = []

    async def poll(peer: PeerId, scope: trio.CancelScope) -> None:
        pause_s = POLL_S_MIN
        while not await _has_blobs(network, peer, [*sizes.items()]):
            await trio.sleep(pause_s)  # members do not announce the blobs that they store
            pause_s *= 2
        holders.append(peer)
        scope.cancel()

    with trio.move_on_after(WAIT_S):
        async with trio.open_nursery() as nursery:
            for peer in polled[:POLLED_MEMBERS_MAX] if is_needed else ():
                nursery.start_soon(poll, peer, nursery.cancel_scope)
    return CopiesView(
        is_needed=is_needed and not holders,
        online=len(online),
        size_bytes=sum(sizes.values()),
        sent_bytes=sum(sent.get(cid, 0) for cid in sizes),
    )


async def _has_blobs(network: Network, peer: PeerId, sizes: Sequence[tuple[Cid, int]]) -> bool:
    """Request each blob from its end, which transfers nothing and fails if the peer lacks it."""
    try:
        for cid, size in sizes:
            async with network.fetch(peer, encode_request(BlobRequest(cid, size))) as chunks:
                await anext(chunks, b"")
    except Unreachable:
        return False
    return True
