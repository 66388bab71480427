"""Runs the Paxos rounds of this peer, and records their decisions in the clock."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.backoff import compute_backoff
from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.decisions import Abort, Ballot, Confirmation, Decision, DecisionValue
from coterie_protocols.consensus.certificates import build_vote_message, is_signed_by
from coterie_protocols.consensus.paxos import find_binding_value, has_enough_votes, may_skip_prepare
from coterie_protocols.effects import Send
from coterie_protocols.identity import PeerId
from coterie_protocols.names import MS_MAX
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.finality.voter import Voter
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.finality.quorum import Election, Quorum
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.votes import Vote, VoteRequest

TIMEOUT_S_MIN: Final = 1.0
TIMEOUT_S_MAX: Final = 8.0

ValueSource = Callable[[Reaction], DecisionValue | None]
"""Returns the value that this peer currently wants to propose, if any."""


@dataclass(slots=True)
class Round:
    """One attempt to decide a slot. `value` is None during the first phase. `votes` belong to the current phase."""

    election: Election
    ballot: Ballot
    get_value: ValueSource
    retries: int
    expires_at: float
    highest_round: int
    value: DecisionValue | None = None
    votes: dict[PeerId, Vote] = field(default_factory=dict[PeerId, Vote])


class Rounds:
    """The rounds in progress, at most one for each sequence. Times are monotonic seconds."""

    def __init__(self, clock: Clock, quorum: Quorum, voter: Voter, event_log: EventLog) -> None:
        self.boot_ms = 0
        self._clock = clock
        self._quorum = quorum
        self._voter = voter
        self._event_log = event_log
        self._rounds: dict[str, Round] = {}

    def __contains__(self, sequence: str) -> bool:
        return sequence in self._rounds

    def __len__(self) -> int:
        return len(self._rounds)

    def start(self, election: Election, value: DecisionValue, get_value: ValueSource, reaction: Reaction) -> None:
        """Propose a value. If the first phase is needed, `get_value` provides a fresh value after it."""
        me, promises = self._quorum.me, self._voter.promises
        is_restored = promises.is_restored(election.epoch.position)
        skips = may_skip_prepare(me, election.epoch.voters, promises.get(election.slot), is_restored=is_restored)
        # An accepted abort cannot be withdrawn, so a peer first makes sure that it is not the one that is cut off.
        if skips and not isinstance(value, Abort):
            current = self._add_round(election, 0, get_value, 0, reaction)
            self._request_votes(current, value, reaction)
        else:
            self._prepare(election, 0, get_value, 0, reaction)

    def _prepare(
        self, election: Election, after: int, get_value: ValueSource, retries: int, reaction: Reaction
    ) -> None:
        promised = self._voter.promises.get(election.slot).promised
        # A ballot that is used again keeps its value, because the local voter has accepted that first.
        number = min(MS_MAX, 1 + max(after, 0 if promised is None else promised.round))
        self._request_votes(self._add_round(election, number, get_value, retries, reaction), None, reaction)

    def _add_round(
        self, election: Election, number: int, get_value: ValueSource, retries: int, reaction: Reaction
    ) -> Round:
        me, voters = self._quorum.me, election.epoch.voters
        # Each voter has a different timeout, so that competing proposers do not keep interrupting each other.
        timeout_s = compute_backoff(retries, TIMEOUT_S_MIN, TIMEOUT_S_MAX) * (1 + voters.index(me) / len(voters))
        expires_at = reaction.now.monotonic + timeout_s
        current = Round(election, Ballot(number, self.boot_ms, me), get_value, retries, expires_at, number)
        self._rounds[election.slot.sequence] = current
        return current

    def _request_votes(self, current: Round, value: DecisionValue | None, reaction: Reaction) -> None:
        """Start a phase. The local voter goes first, and the others are asked only if its vote is not enough."""
        me, election = self._quorum.me, current.election
        current.value, current.votes = value, {}
        request = VoteRequest(election.slot, election.epoch.position, current.ballot, value)
        own_vote = self._voter.vote(request)
        if own_vote is None or own_vote.promised != current.ballot:
            return  # retried after the timeout
        if not has_enough_votes(election.epoch.voters, {me: own_vote.restored}):
            data = encode_message(request)
            others = (voter for voter in election.epoch.voters if voter != me and self._quorum.is_reachable(voter))
            reaction.effects += [Send(voter, data) for voter in others]
        self._count(current, me, own_vote, reaction)

    def expects(self, peer: PeerId, vote: Vote) -> bool:
        """Return whether a vote answers a round that can still succeed, and comes from one of its voters."""
        current = self._rounds.get(vote.slot.sequence)
        if current is None or (vote.slot, vote.ballot) != (current.election.slot, current.ballot):
            return False
        return peer in current.election.epoch.voters and self._is_open(current)

    def on_vote(self, peer: PeerId, vote: Vote, reaction: Reaction) -> None:
        if not self.expects(peer, vote):
            return
        current = self._rounds[vote.slot.sequence]
        if vote.promised != vote.ballot:
            current.highest_round = max(current.highest_round, vote.promised.round)
        elif self._belongs_to_phase(current, peer, vote):
            self._count(current, peer, vote, reaction)

    def _belongs_to_phase(self, current: Round, peer: PeerId, vote: Vote) -> bool:
        if current.value is None or not vote.signature:
            return current.value is None and not vote.signature
        epoch = current.election.epoch.position
        message = build_vote_message(self._clock.coterie, vote.slot, epoch, vote.ballot, current.value)
        return is_signed_by(peer, message, vote.signature)

    def _count(self, current: Round, peer: PeerId, vote: Vote, reaction: Reaction) -> None:
        current.votes[peer] = vote
        if not has_enough_votes(
            current.election.epoch.voters, {voter: item.restored for voter, item in current.votes.items()}
        ):
            return
        if current.value is not None:
            self._record(current, current.value, reaction)
        elif value := find_binding_value(item.accepted for item in current.votes.values()) or current.get_value(
            reaction
        ):
            self._request_votes(current, value, reaction)
        else:
            del self._rounds[current.election.slot.sequence]

    def _record(self, current: Round, value: DecisionValue, reaction: Reaction) -> None:
        election, votes = current.election, current.votes
        del self._rounds[election.slot.sequence]
        signatures = tuple(votes[voter].signature if voter in votes else b"" for voter in election.epoch.voters)
        op = Decision(election.slot, election.epoch.position, current.ballot, value, signatures)
        # A peer that has a decision must also have the earlier ones.
        previous = [] if election.previous is None else [election.previous.header]
        observed = filter(None, map(self._clock.header, value.events)) if isinstance(value, Confirmation) else ()
        parents = {header.cid: None for header in (*previous, *observed) if not self._clock.horizon.covers(header)}
        self._event_log.write((op,), reaction, parents)

    def _is_open(self, current: Round) -> bool:
        election = self._quorum.get_election(current.election.slot.sequence)
        return election is not None and (election.slot, election.epoch) == (
            current.election.slot,
            current.election.epoch,
        )

    def advance(self, reaction: Reaction) -> None:
        """Drop the rounds that can no longer succeed, and retry those that have timed out."""
        for sequence, current in list(self._rounds.items()):
            if not self._is_open(current) or not self._quorum.has_quorum(current.election.epoch.voters):
                del self._rounds[sequence]
            elif current.expires_at <= reaction.now.monotonic:
                self._prepare(current.election, current.highest_round, current.get_value, current.retries + 1, reaction)

    def deadline(self) -> float:
        return min((current.expires_at for current in self._rounds.values()), default=float("inf"))
