"""The votes of this peer on undecided slots. They are stored outside the clock, and dropped once a slot is decided."""

from collections.abc import Callable
from typing import Final

from coterie_protocols.clock.decision_encoding import parse_ballot_untrusted, parse_slot_untrusted, slot_to_value
from coterie_protocols.clock.decisions import DecisionValue, Slot
from coterie_protocols.consensus.paxos import Acceptor
from coterie_protocols.effects import SavePromises
from coterie_protocols.encoding import Value, decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.names import MS_MAX
from coterie_protocols.sync.votes import accepted_to_value, parse_accepted_untrusted

OPEN_SLOTS_MAX: Final = 1_024
FORGOTTEN_PROMISES: Final = encode({"slots": [], "reliable": MS_MAX})
"""The stored state of a peer that was restored from a backup."""
LOST_HISTORY_PROMISES: Final = encode({"slots": [], "reliable": MS_MAX, "lost_history": True})
"""The stored state of a peer that has lost its database. The next vote replaces it."""

Votes = Acceptor[DecisionValue]
_NO_VOTES: Final[Votes] = Acceptor()


class Promises:
    """The votes by slot. This peer may have forgotten votes of the epochs before `reliable_from`."""

    def __init__(self) -> None:
        self.reliable_from = 0
        self.loss_count = 0
        """How often this peer has noticed lost votes since it started."""
        self.has_lost_history = False
        """Whether the coterie may have members that this peer has forgotten."""
        self._votes: dict[Slot, Votes] = {}
        self._unsaved: set[Slot] = set()
        self._saved_reliable_from = 0

    def restore(self, stored: bytes) -> None:
        """Load the content of the last `SavePromises` effect. Damaged content counts as forgotten."""
        if not stored:
            return
        try:
            fields = Fields(decode_value_untrusted(stored, len(stored)), "promises")
            self._votes = dict(fields.items("slots", OPEN_SLOTS_MAX, _parse_votes))
            self.reliable_from = self._saved_reliable_from = fields.integer("reliable", 0, MS_MAX)
            self.has_lost_history = fields.has("lost_history") and fields.flag("lost_history")
        except BadMessage:
            self.mark_forgotten()

    def mark_forgotten(self) -> None:
        """Record that this peer may have lost votes on any slot that is open now."""
        self.reliable_from = MS_MAX
        self.loss_count += 1

    @property
    def has_forgotten(self) -> bool:
        """Whether no epoch is known to have started after this peer lost its votes."""
        return self.reliable_from == MS_MAX

    def is_restored(self, epoch: int) -> bool:
        """Return whether this peer may have forgotten votes of an epoch."""
        return epoch < self.reliable_from

    def get(self, slot: Slot) -> Votes:
        return self._votes.get(slot, _NO_VOTES)

    def has_room_for(self, slot: Slot) -> bool:
        return slot in self._votes or len(self._votes) < OPEN_SLOTS_MAX

    def put(self, slot: Slot, votes: Votes) -> None:
        if votes != self.get(slot):
            self._votes[slot] = votes
            self._unsaved.add(slot)

    def drop(self, is_decided: Callable[[Slot], bool]) -> None:
        """Drop the votes on decided slots. The stored copy is updated with the next vote."""
        self._votes = {slot: votes for slot, votes in self._votes.items() if not is_decided(slot)}

    def build_save_effect(self) -> list[SavePromises]:
        """Return the effect that stores new votes. A vote whose decision is in the same batch need not be stored."""
        has_new_votes, self._unsaved = not self._unsaved.isdisjoint(self._votes), set()
        if not has_new_votes and self.reliable_from == self._saved_reliable_from:
            return []
        self._saved_reliable_from = self.reliable_from
        slots: list[Value] = [
            {**slot_to_value(slot), "promised": list(votes.promised), "accepted": accepted_to_value(votes.accepted)}
            for slot, votes in self._votes.items()
            if votes.promised is not None
        ]
        return [SavePromises(encode({"slots": slots, "reliable": self.reliable_from}))]


def _parse_votes(value: object) -> tuple[Slot, Votes]:
    fields = Fields(value, "promise")
    promised = parse_ballot_untrusted(fields.raw("promised"))
    return parse_slot_untrusted(fields), Acceptor(promised, parse_accepted_untrusted(fields.raw("accepted")))
