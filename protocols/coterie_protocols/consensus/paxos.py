"""Single-decree Paxos (Lamport, "Paxos Made Simple", 2001) as pure functions over immutable values.

There are two additions. The most senior voter owns the lowest ballot, for which it skips the first phase. A voter that
was restored from a backup has forgotten its votes, so it counts only if all voters take part.

`tests/protocols/consensus/test_paxos.py` checks every interleaving for three voters and two proposers.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from coterie_protocols.clock.decisions import Ballot
from coterie_protocols.identity import PeerId

V = TypeVar("V")


def is_quorum(voters: Sequence[PeerId], present: Collection[PeerId]) -> bool:
    """Return whether more than half of the voters are present, or exactly half including the first."""
    count = sum(voter in present for voter in voters)
    return 2 * count > len(voters) or (2 * count == len(voters) and voters[0] in present)


def has_enough_votes(voters: Sequence[PeerId], restored_by_voter: Mapping[PeerId, bool]) -> bool:
    """Return whether the voters that responded complete a phase. The mapping says which of them were restored."""
    reliable = [voter for voter, is_restored in restored_by_voter.items() if not is_restored]
    return is_quorum(voters, reliable) or all(voter in restored_by_voter for voter in voters)


@dataclass(frozen=True, slots=True)
class Acceptor(Generic[V]):
    """The votes of one voter on one slot. Each new state must be durable before the voter responds."""

    promised: Ballot | None = None
    accepted: tuple[Ballot, V] | None = None

    def prepare(self, ballot: Ballot) -> "Acceptor[V]":
        """Promise to accept no lower ballot. The request succeeded if `promised` is now `ballot`."""
        return Acceptor(ballot, self.accepted) if self.allows(ballot) else self

    def accept(self, ballot: Ballot, value: V) -> "Acceptor[V]":
        """Accept a value. The request succeeded if `promised` is now `ballot`."""
        return Acceptor(ballot, (ballot, value)) if self.allows(ballot) else self

    def allows(self, ballot: Ballot) -> bool:
        return self.promised is None or ballot >= self.promised


def may_skip_prepare(me: PeerId, voters: Sequence[PeerId], own_votes: Acceptor[V], *, is_restored: bool) -> bool:
    """Return whether a voter may propose with round 0, which no other ballot precedes.

    The proposer must accept its own value before it sends it, so that it never uses round 0 for a second value.
    """
    return me == voters[0] and own_votes.promised is None and not is_restored


def find_binding_value(accepted: Iterable[tuple[Ballot, V] | None]) -> V | None:
    """Return the value that a proposer must adopt after a quorum of promises, or None if it is free to choose."""
    latest = max((item for item in accepted if item is not None), key=lambda item: item[0], default=None)
    return None if latest is None else latest[1]
