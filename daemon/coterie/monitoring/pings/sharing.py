"""Chooses the member that pings: notes in the clock say who has the same address, so that one does it for all."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.peer.peer import Peer
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.identity import PeerId

TOPIC: Final = "pings"
AGAIN_S: Final = 10.0

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Sharing:
    """Knows the others that could ping, as far as this member does. An address has a mark, which tells it to nobody."""

    peer: Peer

    async def tell(self, marks: Collection[str]) -> None:
        """Notes which addresses this member has, if that has changed."""
        me = self.peer.replica.me
        wanted = {f"{mark}/{me}" for mark in marks}
        while True:
            noted = {key for key in self.peer.replica.coterie.notes(TOPIC) if key.endswith(f"/{me}")}
            news = dict.fromkeys(noted - wanted, "") | dict.fromkeys(wanted - noted, "1")
            if not news:
                return
            try:
                await self.peer.note(TOPIC, news)
            except NotAllowed as error:
                log.warning("this machine pings for nobody else", reason=error.message)
                return
            except UserError as error:
                log.debug("cannot note addresses now", reason=error.message)
                await trio.sleep(AGAIN_S)

    def is_ours(self, mark: str, ran_by: PeerId | None = None) -> bool:
        """Is it this member's turn: as the one that ran what the ping is about, or as the first that is here?"""
        replica = self.peer.replica
        keys = (key.partition("/") for key in replica.coterie.notes(TOPIC))
        sharers = [PeerId(peer) for found, _, peer in keys if found == mark]
        here = [peer for peer in sharers if replica.members.is_online(peer)]
        return (ran_by if ran_by in here else min(here, default=replica.me)) == replica.me
