"""The invariant that two directly connected members never start the same attempt."""

from collections.abc import Sequence

from coterie_protocols.clock.ops import Claim
from coterie_protocols.effects import Effect, Save, StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.claim_acks import ACK_WAIT_S_MAX
from coterie_protocols.sync.messages import FINALITY_VERSION


class SingleStartChecker:
    """Checks first attempts. A later attempt may follow an expired lease, which voids the guarantee.

    A start is also exempt if its machine's view of who is online changed after the claim, or if it waited for
    `ACK_WAIT_S_MAX`.
    """

    def __init__(self) -> None:
        self._claims: dict[Cid, tuple[float, frozenset[PeerId]]] = {}
        """For each claim, its time and the members to which its author was connected."""
        self._starts: dict[tuple[str, str], dict[PeerId, frozenset[PeerId]]] = {}

    def find_duplicate(self, replica: Replica, effects: Sequence[Effect], now: float) -> StartTask | None:
        """Record one step of a replica, and return the start that violates the invariant, if any."""
        for effect in effects:
            if isinstance(effect, Save) and effect.event.header.author == replica.me:
                if any(isinstance(op, Claim) for op in effect.event.ops):
                    self._claims.setdefault(effect.event.cid, (now, _list_connected(replica)))
            elif isinstance(effect, StartTask) and effect.attempt == 1 and effect.worker is None and not effect.gate:
                claimed_at, online = self._claims[effect.claim]
                if replica.presence.changed_at >= claimed_at or now >= claimed_at + ACK_WAIT_S_MAX:
                    continue
                online &= _list_connected(replica)  # a suspect can disconnect without changing `changed_at`
                starts = self._starts.setdefault((effect.run, effect.task), {})
                if any(other in online and replica.me in seen for other, seen in starts.items()):
                    return effect
                starts[replica.me] = online
        return None

    def forget(self, peer: PeerId) -> None:
        """Discard the starts of a machine that has restarted, and may have lost its claims."""
        for starts in self._starts.values():
            starts.pop(peer, None)


def _list_connected(replica: Replica) -> frozenset[PeerId]:
    presence = replica.presence
    return frozenset(
        peer
        for peer in presence.list_connected(replica.state.members)
        if presence.is_alive(peer)
        and (announcement := presence.get_status(peer).announcement)
        and announcement.version >= FINALITY_VERSION
    )
