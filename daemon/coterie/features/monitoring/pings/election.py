"""Election of the member that sends a ping. Notes in the clock record which members have the same URL."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.node.interface import Node
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.notes import PINGS_TOPIC

RETRY_DELAY_S: Final = 10.0

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class PingElection:
    """This member's view of the members that can send each ping. URLs appear only as fingerprints."""

    node: Node

    async def publish(self, fingerprints: Collection[str]) -> None:
        """Update the notes that list this member's URL fingerprints, if they have changed."""
        me = self.node.me
        desired_keys = {f"{fingerprint}/{me}" for fingerprint in fingerprints}
        while True:
            current_keys = {key for key in self.node.coterie.get_notes(PINGS_TOPIC) if key.endswith(f"/{me}")}
            updates = dict.fromkeys(current_keys - desired_keys, "") | dict.fromkeys(desired_keys - current_keys, "1")
            if not updates:
                return
            try:
                await self.node.write_notes(PINGS_TOPIC, updates)
            except NotAllowed as error:
                log.warning("cannot coordinate pings with other members", reason=error.message)
                return
            except UserError as error:
                log.debug("cannot publish ping targets; retrying", reason=error.message)
                await trio.sleep(RETRY_DELAY_S)

    def is_elected(self, fingerprint: str, ran_by: PeerId | None = None) -> bool:
        """Return whether this member should send the ping.

        The candidates are the online members with this URL. `ran_by` wins if it is a candidate; otherwise the fit
        member with the lowest peer ID wins.
        """
        node = self.node
        keys = (key.partition("/") for key in node.coterie.get_notes(PINGS_TOPIC))
        candidates = [PeerId(peer) for key_fingerprint, _, peer in keys if key_fingerprint == fingerprint]
        online = [peer for peer in candidates if node.members.is_online(peer)]
        if ran_by in online:
            return ran_by == node.me
        return not online or node.capacity.fitness.elect(sorted(online)) == node.me
