"""Moves a download to another member that has the blob, if the current sender freezes or is much slower."""

from collections import deque
from collections.abc import Sequence
from typing import Final

import structlog
import trio

from coterie.node.ports.network import Network, Unreachable
from coterie.node.transfer.blob_download import BlobDownload
from coterie.node.transfer.link_speeds import NEARER_FACTOR, LinkSpeeds, time_probe
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

INTERVAL_S_MIN: Final = 2.0
INTERVAL_S_MAX: Final = 64.0
PEERS_PER_INTERVAL_MAX: Final = 4
PROBE_BYTES_MAX: Final = 256 * 1024
UNSEEN_BYTES: Final = 64 * 1024
"""How much a download may have received without showing progress: one frame of the response."""

log = structlog.get_logger(__name__)


async def seek_faster_holder(
    network: Network, speeds: LinkSpeeds, download: BlobDownload, peers: Sequence[PeerId]
) -> None:
    """Until cancelled, redirect `download` to any of `peers` that sends a sample at twice its recent speed.

    A sample costs bandwidth, so the interval doubles after each round in which one was sent.
    """
    queue, interval_s = deque(peers), INTERVAL_S_MIN
    while True:
        sender, position = download.peer, download.position
        await trio.sleep(interval_s)
        if download.peer is None or (download.peer != sender and download.position != position):
            continue
        sender, progress_bytes = download.peer, download.position - position
        # A sender that responds but sends nothing is verifying the blob, as any other would have to.
        if not progress_bytes and await _probe(network, sender, download.cid, 1, INTERVAL_S_MIN / NEARER_FACTOR):
            continue
        speed_min = NEARER_FACTOR * (progress_bytes + UNSEEN_BYTES) / interval_s
        length = min(progress_bytes + UNSEEN_BYTES, PROBE_BYTES_MAX)
        next_interval_s = min(2 * interval_s, INTERVAL_S_MAX)
        rivals = [peer for peer in queue if peer != sender and speeds.estimate_best(peer) >= speed_min]
        for peer in rivals[:PEERS_PER_INTERVAL_MAX]:
            queue.remove(peer)
            queue.append(peer)
            is_faster = await _probe(network, peer, download.cid, length, length / speed_min)
            if is_faster is not None:
                interval_s = next_interval_s
            if is_faster:
                download.redirect(sender, peer)
                break


async def _probe(network: Network, peer: PeerId, cid: Cid, length: int, timeout_s: float) -> bool | None:
    """Return whether `peer` sends `length` bytes of a blob in time, or None if it lacks the blob or is unreachable."""
    with trio.move_on_after(timeout_s):
        try:
            await time_probe(network, peer, cid, length)
        except Unreachable as error:
            log.debug("speed not measured", blob=cid, peer=peer, reason=str(error))
            return None
        return True
    return False
