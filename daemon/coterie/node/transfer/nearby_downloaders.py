"""Chooses the nearby members with which to share the download of a large blob, so that its source sends it once."""

from collections.abc import Mapping, Sequence
from typing import Final

import structlog
import trio

from coterie.node.ports.network import Network, Unreachable
from coterie.node.transfer.blob_download import BlobDownload
from coterie.node.transfer.faster_holder import PROBE_BYTES_MAX
from coterie.node.transfer.fetch_server import DOWNLOAD_START_S_MAX
from coterie.node.transfer.link_speeds import NEARER_PEERS_MAX, NEGLIGIBLE_TRANSFER_S, LinkSpeeds, time_probe
from coterie.node.transfer.nearby_copy import SILENCE_S_MAX, Upstream
from coterie_protocols.clock.placement import LARGE_INPUT_BYTES
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

ASKED_PEERS_MAX: Final = 32
SAMPLE_DIVISOR: Final = 64
"""The blob's size divided by that of a sample."""
LOCAL_SAMPLE_S_MAX: Final = 0.1
"""A member that takes longer to send a sample is not on the local network."""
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
    peers = sorted(peers, key=speeds.estimate, reverse=True)[:ASKED_PEERS_MAX]
    if size_bytes < LARGE_INPUT_BYTES or len(peers) <= 1:
        return None
    # A short round trip does not imply a fast link, so such members send a sample instead of one byte.
    sample_bytes, started_at = min(size_bytes // SAMPLE_DIVISOR, PROBE_BYTES_MAX), trio.current_time()
    lengths = {peer: sample_bytes if speeds.has_local_latency(peer) else 1 for peer in peers}
    if not (holders := await _find_holders(network, cid, size_bytes, lengths)):
        return None
    source, sample_s = holders[0], trio.current_time() - started_at
    nearby, expected_s = speeds.find_nearer(peers, source), size_bytes / speeds.estimate(source)
    if lengths[source] > 1 and sample_s > LOCAL_SAMPLE_S_MAX:
        nearby = [peer for peer in peers if peer not in holders and (peer in nearby or speeds.is_local(peer))]
        expected_s = sample_s * size_bytes / sample_bytes
    if not nearby or expected_s <= NEGLIGIBLE_TRANSFER_S:
        return None
    start_s = min(max(NEGLIGIBLE_TRANSFER_S, START_WAIT_FRACTION * expected_s), DOWNLOAD_START_S_MAX)
    return Upstream(source, tuple(nearby), size_bytes, start_s)


async def _find_holders(network: Network, cid: Cid, size_bytes: int, lengths: Mapping[PeerId, int]) -> list[PeerId]:
    """Return the first peer to send its number of bytes, if any, and then those yet to answer, in reverse order."""

    async def ask(peer: PeerId, length: int) -> None:
        try:
            await time_probe(network, peer, cid, length, size_bytes - length)  # an older peer sends all the rest
        except Unreachable as error:
            log.debug("blob not stored by another member", blob=cid, peer=peer, reason=str(error))
        else:
            holders.append(peer)
            timeout.cancel()
        pending.remove(peer)

    holders, pending = list[PeerId](), list(lengths)
    with trio.move_on_after(SILENCE_S_MAX) as timeout:
        async with trio.open_nursery() as nursery:
            for peer, length in lengths.items():
                nursery.start_soon(ask, peer, length)
    return [*holders, *reversed(pending)]
