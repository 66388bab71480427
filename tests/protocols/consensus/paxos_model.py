"""A model checker for `consensus.paxos`. It explores every interleaving of the voters and two proposers.

Sent messages stay in the network forever, and any of them can be delivered at any time. This covers loss, duplication
and reordering. A voter that crashes keeps its saved votes, so the crash is the same as a delay. A proposer that crashes
abandons its ballot and may want a different value next time. One voter may be restored from an empty backup.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import combinations
from typing import NamedTuple

from coterie_protocols.clock.decisions import Ballot
from coterie_protocols.consensus import paxos
from coterie_protocols.identity import PeerId

A, B, C, D = map(PeerId, "abcd")
VALUES = ("x", "y")


class Promise(NamedTuple):
    ballot: Ballot
    voter: PeerId
    accepted: tuple[Ballot, str] | None
    restored: bool


class Acceptance(NamedTuple):
    ballot: Ballot
    value: str
    voter: PeerId
    restored: bool


class World(NamedTuple):
    acceptors: tuple[paxos.Acceptor[str], ...]
    restored: PeerId | None = None
    promises: frozenset[Promise] = frozenset()
    proposals: frozenset[tuple[Ballot, str]] = frozenset()
    acceptances: frozenset[Acceptance] = frozenset()


@dataclass(frozen=True)
class Model:
    """The voters, of which the first two propose, and the ballots after round 0 that they use."""

    voters: tuple[PeerId, ...] = (A, B, C)
    ballots: tuple[Ballot, ...] = (Ballot(1, 0, B), Ballot(1, 1, A))
    has_restore: bool = False
    is_restore_noticed: bool = True

    def check(self) -> tuple[int, World | None]:
        """Return the number of states visited, and a state in which two values are decided if there is one."""
        pending = [World(tuple(paxos.Acceptor() for _ in self.voters))]
        seen, has_decided = set(pending), False
        while pending:
            world = pending.pop()
            decided = self._find_decided(world)
            if len(decided) > 1:
                return len(seen), world
            has_decided |= bool(decided)
            successors = [item for item in dict.fromkeys(self._step(world)) if item not in seen]
            seen.update(successors)
            pending += successors
        assert has_decided, "a model in which nothing is decided proves nothing"
        return len(seen), None

    def _find_decided(self, world: World) -> set[str]:
        votes: dict[tuple[Ballot, str], dict[PeerId, bool]] = {}
        for item in world.acceptances:
            by_voter = votes.setdefault((item.ballot, item.value), {})
            by_voter[item.voter] = item.restored and by_voter.get(item.voter, True)
        return {value for (_, value), by_voter in votes.items() if paxos.has_enough_votes(self.voters, by_voter)}

    def _step(self, world: World) -> Iterator[World]:
        proposed = {ballot for ballot, _ in world.proposals}
        for index, voter in enumerate(self.voters):
            yield from (self._prepare(world, index, ballot) for ballot in self.ballots if ballot not in proposed)
            yield from (self._accept(world, index, *proposal) for proposal in sorted(world.proposals))
            if self.has_restore and world.restored is None:
                yield self._update(world, index, paxos.Acceptor())._replace(restored=voter)
        for index, proposer in enumerate(self.voters[:2]):
            is_restored = self._is_restored(world, index)
            if paxos.may_skip_prepare(proposer, self.voters, world.acceptors[index], is_restored=is_restored):
                ballot = Ballot(0, 0, proposer)
                yield from (self._accept(self._propose(world, ballot, value), index, ballot, value) for value in VALUES)
        for ballot in self.ballots:
            if ballot not in proposed:
                yield from (self._propose(world, ballot, value) for value in self._find_allowed_values(world, ballot))

    def _find_allowed_values(self, world: World, ballot: Ballot) -> list[str]:
        """Return the values that the proposer can arrive at, depending on which promises reach it."""
        promises, values = [item for item in world.promises if item.ballot == ballot], set[str]()
        for count in range(1, len(self.voters) + 1):
            for received in combinations(promises, count):
                by_voter = {item.voter: item.restored for item in received}
                if len(by_voter) == count and paxos.has_enough_votes(self.voters, by_voter):
                    binding = paxos.find_binding_value(item.accepted for item in received)
                    values.update(VALUES if binding is None else (binding,))
        return sorted(values)

    def _propose(self, world: World, ballot: Ballot, value: str) -> World:
        promises = frozenset(item for item in world.promises if item.ballot != ballot)  # no longer read
        return world._replace(promises=promises, proposals=world.proposals | {(ballot, value)})

    def _prepare(self, world: World, index: int, ballot: Ballot) -> World:
        if not world.acceptors[index].allows(ballot):
            return world
        acceptor = world.acceptors[index].prepare(ballot)
        promise = Promise(ballot, self.voters[index], acceptor.accepted, self._is_restored(world, index))
        return self._update(world, index, acceptor)._replace(promises=world.promises | {promise})

    def _accept(self, world: World, index: int, ballot: Ballot, value: str) -> World:
        acceptor = world.acceptors[index].accept(ballot, value)
        if acceptor.promised != ballot:
            return world
        acceptance = Acceptance(ballot, value, self.voters[index], self._is_restored(world, index))
        return self._update(world, index, acceptor)._replace(acceptances=world.acceptances | {acceptance})

    def _is_restored(self, world: World, index: int) -> bool:
        return self.is_restore_noticed and world.restored == self.voters[index]

    def _update(self, world: World, index: int, acceptor: paxos.Acceptor[str]) -> World:
        return world._replace(acceptors=(*world.acceptors[:index], acceptor, *world.acceptors[index + 1 :]))
