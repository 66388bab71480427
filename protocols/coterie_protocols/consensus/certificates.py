"""The signatures with which voters accept a value, and their verification."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.clock.decision_encoding import decided_to_value
from coterie_protocols.clock.decisions import Ballot, Decision, DecisionValue, Slot
from coterie_protocols.clock.event import Header
from coterie_protocols.consensus.paxos import is_quorum
from coterie_protocols.encoding import Cid, encode
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, verify_untrusted

VOTE_DOMAIN: Final = b"coterie/vote/1\n"


def build_vote_message(coterie: Cid, slot: Slot, epoch: int, ballot: Ballot, value: DecisionValue) -> bytes:
    """Return the bytes that a voter signs when it accepts a value."""
    return VOTE_DOMAIN + encode([coterie, *slot, epoch, list(ballot), decided_to_value(value)])


def is_signed_by(voter: PeerId, message: bytes, signature: bytes) -> bool:
    try:
        verify_untrusted(voter, message, signature)
    except BadMessage:
        return False
    return True


@dataclass(slots=True)
class DecisionRecord:
    """A decision and the header of its event."""

    header: Header
    op: Decision
    _verdict: tuple[Sequence[PeerId], bool] = field(default=((), False), compare=False)

    def is_certified_by(self, voters: Sequence[PeerId]) -> bool:
        """Return whether a quorum of these voters signed the decision, and one of them wrote it.

        A signature has no position in a log. Only the event shows whether its voter had been removed by then.
        """
        if self._verdict[0] != voters:
            self._verdict = voters, self.header.author in voters and is_quorum(voters, self._find_signers(voters))
        return self._verdict[1]

    def _find_signers(self, voters: Sequence[PeerId]) -> list[PeerId]:
        op = self.op
        if self.header.coterie is None or len(op.signatures) != len(voters):
            return []
        message = build_vote_message(self.header.coterie, op.slot, op.epoch, op.ballot, op.value)
        pairs = zip(voters, op.signatures, strict=True)
        return [voter for voter, signature in pairs if signature and is_signed_by(voter, message, signature)]
