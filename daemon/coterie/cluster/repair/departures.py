"""Saves the files of a machine before it is removed, and reports those that a removal has lost."""

from collections import Counter
from dataclasses import dataclass
from typing import Final

import trio

from coterie.cluster.members.lookup import find_member
from coterie.cluster.repair.local_files import DiskFiles
from coterie.cluster.repair.repairer import Repairer
from coterie.cluster.repair.views import HandOverView, LostFilesView
from coterie.cluster.retention.blob_references import BlobReference, find_blob_references, list_attached_references
from coterie.node.interface import Node
from coterie.node.ports.network import Unreachable
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotAllowed, TryLater
from coterie_protocols.identity import PeerId

SURVEY_S_MAX: Final = 10.0
RUNS_SHOWN: Final = 10
_REPORTED_KINDS: Final = ("logs", "artifacts", "source trees")


@dataclass(frozen=True, slots=True)
class Departures:
    node: Node
    repairer: Repairer
    files: DiskFiles

    async def hand_over(self, name: str, is_new: bool) -> HandOverView:
        """Start or follow the hand-over of a member, or of this machine if `name` is empty. May raise UserError."""
        members = self.node.members
        member = find_member(self.node, name) if name else self.node.me
        if member == self.node.me:
            return await self.repairer.hand_over(is_new)
        if not self.node.local.may("admin"):
            raise NotAllowed(f"only an admin may remove {name}", "on that machine, run: coterie leave")
        hint = "or omit --hand-over to remove it without its files"
        if not members.is_online(member):
            raise TryLater(f"{name} is offline, so it cannot hand over its files", f"start it, {hint}")
        try:
            return await self.repairer.client.hand_over(member, is_new)
        except Unreachable as error:
            raise TryLater(f"{name} cannot hand over its files: {error}", f"try again, {hint}") from None

    async def find_lost(self) -> LostFilesView:
        """Return the files that no member has, although they have not expired. May raise UserError."""
        missing = await self._list_missing()
        unasked = set(self.node.members) - {self.node.me}

        async def ask(member: PeerId) -> None:
            try:
                stored = await self.repairer.client.compare(member, list(missing))
            except Unreachable:
                return  # it is reported as unasked
            unasked.discard(member)
            for cid in stored:
                missing.pop(cid, None)

        with trio.move_on_after(SURVEY_S_MAX):
            async with trio.open_nursery() as nursery:
                for member in self.repairer.client.list_members():
                    nursery.start_soon(ask, member)
        newest = sorted(missing.values(), key=lambda reference: -reference.time_ms)
        runs = dict.fromkeys(reference.run for reference in newest if reference.run)
        return LostFilesView(
            files=dict(Counter[str](reference.kind for reference in newest)),
            runs=tuple(runs)[:RUNS_SHOWN],
            unasked=tuple(sorted(map(self.node.members.get_name, unasked))),
        )

    async def _list_missing(self) -> dict[Cid, BlobReference]:
        inventory = self.files.inventory
        listing = await inventory.scan()
        references = await find_blob_references(inventory.store.replay())
        references = list_attached_references(listing.attached) | references
        oldest_ms = self.files.compute_oldest_ms()
        missing = {
            cid: reference
            for cid, reference in references.items()
            if reference.kind in _REPORTED_KINDS
            if cid in listing.required or (reference.time_ms >= oldest_ms and self.node.coterie.references(cid))
        }
        missing |= {cid: BlobReference(cid, "image layers", None) for cid in inventory.job_image_blobs}
        for blob in listing.stored:
            missing.pop(blob.cid, None)
        return missing
