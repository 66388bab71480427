"""Chooses the nearby members with which to share the download of a large blob, so that its source sends it once."""

from collections.abc import Sequence
from typing import Final

import structlog
import trio

from coterie.peer.blob_download import BlobDownload
from coterie.peer.fetch_server import DOWNLOAD_START_S_MAX
from coterie.peer.link_speeds import NEARER_PEERS_MAX, NEGLIGIBLE_TRANSFER_S, LinkSpeeds, time_probe
from coterie.peer.nearby_copy import SILENCE_S_MAX, Upstream
from coterie.ports.network import Network, Unreachable
from coterie_protocols.clock.placement import LARGE_INPUT_BYTES
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

ASKED_PEERS_MAX: Final = 32
START_WAIT_FRACTION: Final = 0.1
"""The part of a long download's expected time that busy members get to announce their own download."""

log = structlog.get_logger(__name__)


async def select_expected_downloaders(
    speeds: LinkSpeeds, download: BlobDownload, source: PeerId, peers: Sequence[PeerId]
) -> Upstream | None:
    """Choose among `peers`, which are known to fetch a source tree and rank before this machine."""
    # Every candidate downloads a source tree, so sharing it also pays on a local network.
    nearby = sorted(speeds.find_nearer(peers, source), key=peers.index) or list(filter(speeds.is_local, peers))
    if not nearby:
        return None
    await download.prepare(source)
    missing_bytes = download.count_missing_bytes()
    if missing_bytes is not None and missing_bytes < LARGE_INPUT_BYTES:
        return None
    return Upstream(source, tuple(nearby[:NEARER_PEERS_MAX]), missing_bytes)


async def find_possible_downloaders(
    network: Network, speeds: LinkSpeeds, cid: Cid, size_bytes: int, peers: Sequence[PeerId]
) -> Upstream | None:
    """Return the members that are much nearer than any that has the blob. Any of them may have a job that needs it."""

    def select_nearby(source: PeerId) -> Upstream | None:
        nearby, expected_s = speeds.find_nearer(peers, source), size_bytes / speeds.estimate(source)
        if not nearby or expected_s <= NEGLIGIBLE_TRANSFER_S:
            return None
        start_s = min(max(NEGLIGIBLE_TRANSFER_S, START_WAIT_FRACTION * expected_s), DOWNLOAD_START_S_MAX)
        return Upstream(source, tuple(nearby), size_bytes, start_s)

    peers = sorted(peers, key=speeds.estimate, reverse=True)[:ASKED_PEERS_MAX]
    if size_bytes < LARGE_INPUT_BYTES or not peers or select_nearby(peers[-1]) is None:
        return None
    source = await _find_nearest_holder(network, cid, size_bytes, peers)
    return None if source is None else select_nearby(source)


async def _find_nearest_holder(network: Network, cid: Cid, size_bytes: int, peers: Sequence[PeerId]) -> PeerId | None:
    """Return the first of `peers` to send a byte of the blob or, failing that, the last one that has not answered."""

    async def ask(peer: PeerId) -> None:
        try:
            await time_probe(network, peer, cid, 1, size_bytes - 1)  # an older peer sends everything from the offset
        except Unreachable as error:
            log.debug("blob not stored by another member", blob=cid, peer=peer, reason=str(error))
            silent.remove(peer)
        else:
            holders.append(peer)
            timeout.cancel()

    holders, silent = list[PeerId](), list(peers)
    with trio.move_on_after(SILENCE_S_MAX) as timeout:
        async with trio.open_nursery() as nursery:
            for peer in peers:
                nursery.start_soon(ask, peer)
    return next(iter(holders or reversed(silent)), None)
