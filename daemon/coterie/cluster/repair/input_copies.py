"""Gives the blobs that the index of a run names to other machines, so that its submitter can leave.

A copy counts only on a machine that has the index too, because nothing else retains it there.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import structlog
import trio

from coterie.cluster.repair.exchange import RepairClient, accepts_copies, rank_holders
from coterie.cluster.repair.local_files import File
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.network import Unreachable
from coterie.system.wall_clock import unix_ms
from coterie_protocols.names import FORMATS_LABEL, Cid, PeerId

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class InputCopier:
    repair: RepairClient
    blobs: Blobs
    index: Cid

    async def copy(self, cids: Sequence[Cid]) -> bool:
        """Return whether each blob is on another machine. Raise KeyError if one is not stored here."""
        if not cids:
            return True
        files = await trio.to_thread.run_sync(lambda: {cid: self._describe(cid) for cid in cids})
        index = self._describe(self.index)
        stored: dict[PeerId, set[Cid]] = {}
        async with trio.open_nursery() as nursery:
            for member in filter(self._can_hold, self.repair.list_members()):
                nursery.start_soon(self._compare, member, cids, stored)
        rankings: dict[Cid, list[PeerId]] = {}
        for cid in cids:
            holders = [member for member in stored if cid in stored[member]]
            rankings[cid] = rank_holders(self.repair.replica, stored, cid, preferred=holders)
            await trio.lowlevel.checkpoint()
        remaining = set(cids)
        for rank in range(len(stored)):
            shares: dict[PeerId, list[Cid]] = {}
            for cid, ranking in rankings.items():
                if cid in remaining and rank < len(ranking):
                    shares.setdefault(ranking[rank], []).append(cid)
            async with trio.open_nursery() as nursery:
                for member, share in shares.items():
                    nursery.start_soon(self._offer, member, index, [files[cid] for cid in share], remaining)
        return not remaining

    def _can_hold(self, member: PeerId) -> bool:
        """0.7.0 reads no index."""
        replica = self.repair.replica
        return accepts_copies(replica, member) and replica.capacity.offers(member, [FORMATS_LABEL])

    async def _compare(self, member: PeerId, cids: Sequence[Cid], stored: dict[PeerId, set[Cid]]) -> None:
        try:
            stored[member] = await self.repair.compare(member, cids)
        except Unreachable as error:
            log.debug("cannot ask for the inputs of a run", peer=member, reason=str(error))

    async def _offer(self, member: PeerId, index: File, files: Sequence[File], remaining: set[Cid]) -> None:
        if not await self.repair.copy(index, [member]):
            return
        try:
            await self.repair.offer(member, files, True, remaining.discard)
        except Unreachable as error:
            log.debug("cannot copy the inputs of a run", peer=member, reason=str(error))

    def _describe(self, cid: Cid) -> File:
        return File(cid, self.blobs.get_size(cid), unix_ms(), is_required=True, is_input=True)
