"""Confirms that an admin has left, by removing it again at the same position in its log.

Nothing orders two self-removals, so the key of an admin that has left could write another that voids its changes and
excludes its invitees. After a removal by a higher-ranking admin, such an op has no effect in any release.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.ops import Remove
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State


@dataclass(slots=True)
class Departures:
    """Writes the confirmations of the local peer `me`. `simulate` returns the authority after a peer writes an op."""

    me: PeerId
    clock: Clock
    state: State
    event_log: EventLog
    simulate: Callable[[Remove, PeerId], Authority]
    _reviewed: Authority | None = field(default=None, init=False)

    def confirm(self, reaction: Reaction) -> None:
        """Confirm the departures of the admins that this peer outranks."""
        authority = self.state.authority
        if authority is self._reviewed or not authority.has_role(self.me, "admin"):
            return
        for peer, departure in sorted(authority.find_unconfirmed_departures().items()):
            if peer == self.me or peer in self.clock.forks:
                continue  # a thief may have written this branch, and `peer remove --since` can still restore the other
            header = departure.header
            op = replace(departure.op, seq=header.seq, last=header.cid, retroactive=False)
            if peer not in self.simulate(op, self.me).find_unconfirmed_departures():
                self.event_log.write((op,), reaction, required_parents=(header.cid,))
        self._reviewed = self.state.authority
