"""Responds to the requests of proposers and of lease holders.

Theory of operation
-------------------

The voter is a Paxos acceptor for the first undecided slot of each sequence. Its votes on a slot only move forward:

    none --(prepare)--> promised --(accept)--> accepted --(the decision is in the clock)--> dropped

An accept request may also skip the first step, and a higher ballot may replace a promise or an accepted value. A
request with a lower ballot receives the promised ballot in response, so that its proposer can choose a higher one.

A request for an earlier slot receives the latest decision instead of a vote. A request is deferred if the voter cannot
evaluate it yet, usually because it lacks earlier decisions or the events that the value names. Dropping a deferred
request is harmless, because proposers retry.

Invariants:

- A vote is stored before it is sent (`Promises.build_save_effect`). A voter that may have lost votes, for example after
  a restore, marks its responses as `restored`. They then count only if all voters respond.
- A value is accepted only if the events that it names are stored here, so every voter that signed a decision has them.
- A voter that has accepted an abort of a task or a change of voters refuses to renew the affected leases. Any two
  quorums share a voter, so the holder cannot renew its lease after such a value has been chosen.
"""

from collections.abc import Callable
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.decisions import COTERIE_SEQUENCE, Abort, Confirmation, DecisionValue, Slot, VoterChange
from coterie_protocols.clock.ops import RunId
from coterie_protocols.consensus.certificates import build_vote_message
from coterie_protocols.effects import Send
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.finality.promises import Promises
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.finality.proposals import is_recordable
from coterie_protocols.scheduling.finality.quorum import Quorum
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Events
from coterie_protocols.sync.votes import LeaseAck, LeaseRequest, Vote, VoteRequest

DEFERRED_REQUESTS_MAX: Final = 128


class Voter:
    """The acceptor of the local peer. It votes only on the first undecided slot of a sequence."""

    def __init__(
        self, key: SigningKey, clock: Clock, quorum: Quorum, request_events: Callable[[PeerId, Reaction], object]
    ) -> None:
        self.promises = Promises()
        self.last_request_at = float("-inf")
        """When another proposer last asked for a vote (monotonic seconds)."""
        self._key = key
        self._clock = clock
        self._quorum = quorum
        self._request_events = request_events
        self._deferred: dict[tuple[PeerId, str], VoteRequest] = {}

    def on_request(self, peer: PeerId, request: VoteRequest, reaction: Reaction) -> None:
        """Respond to a proposer, or defer the request until the events that it depends on have arrived."""
        if request.ballot.proposer != peer or self._respond(peer, request, reaction):
            return
        self._deferred[peer, request.slot.sequence] = request
        if len(self._deferred) > DEFERRED_REQUESTS_MAX:
            del self._deferred[next(iter(self._deferred))]
        if request.ballot.round:  # in round 0, the events are normally already on their way
            self._request_events(peer, reaction)

    def retry_deferred(self, reaction: Reaction) -> None:
        """Respond to the deferred requests that no longer lack events."""
        deferred = self._deferred.items()
        self._deferred = {key: request for key, request in deferred if not self._respond(key[0], request, reaction)}

    def _respond(self, peer: PeerId, request: VoteRequest, reaction: Reaction) -> bool:
        election = self._quorum.get_election(request.slot.sequence)
        if election is not None and request.slot < election.slot:
            event = election.previous and self._clock.load_event(election.previous.header.cid)
            if event:
                reaction.effects.append(Send(peer, encode_message(Events((event.data,)))))
            return True
        vote = self.vote(request)
        if vote is not None:
            self.last_request_at = reaction.now.monotonic
            reaction.effects.append(Send(peer, encode_message(vote)))
        return vote is not None

    def vote(self, request: VoteRequest) -> Vote | None:
        """Vote on a request. Return None if this peer cannot vote on it, at least not yet."""
        slot, ballot, value = request.slot, request.ballot, request.value
        election = self._quorum.get_election(slot.sequence)
        if election is None or (slot, request.epoch) != (election.slot, election.epoch.position):
            return None
        if not {self._key.peer_id, ballot.proposer} <= set(election.epoch.voters) or not self.promises.has_room_for(
            slot
        ):
            return None
        if value is not None and not (self._has_events_for(slot, value) and is_recordable(value)):
            return None
        previous = self.promises.get(slot)
        votes = previous.prepare(ballot) if value is None else previous.accept(ballot, value)
        self.promises.put(slot, votes)
        assert votes.promised is not None, "every request leaves a promise"
        is_restored = self.promises.is_restored(request.epoch)
        if votes.promised != ballot:
            return Vote(slot, ballot, votes.promised)
        if value is None:
            return Vote(slot, ballot, ballot, accepted=votes.accepted, restored=is_restored)
        signature = self._key.sign(build_vote_message(self._clock.coterie, slot, request.epoch, ballot, value))
        return Vote(slot, ballot, ballot, signature=signature, restored=is_restored)

    def _has_events_for(self, slot: Slot, value: DecisionValue) -> bool:
        """Return whether the events that a value names are stored here, so that a decision never outlives them."""
        if isinstance(value, VoterChange):
            return slot.sequence == COTERIE_SEQUENCE
        if isinstance(value, Confirmation):  # the runs of a transition precede the event that observed it
            return slot.sequence == COTERIE_SEQUENCE and all(map(self._clock.has_event, value.events))
        run = self._quorum.state.get_submitted_run(value.run)
        return run is not None and run.sequence == slot.sequence and run.get_named_events().has_all(value)

    def acknowledge(self, request: LeaseRequest) -> LeaseAck | None:
        """Renew a lease, unless this peer has voted to abort the task or to replace the voters.

        Once a quorum has accepted either value, the holder can therefore no longer renew the lease with these voters.
        """
        run = self._quorum.get_run(request.run)
        election = None if run is None or run.sequence is None else self._quorum.get_election(run.sequence)
        if run is None or election is None or election.epoch.position != request.epoch:
            return None
        decisions = run.get_decisions(self._quorum.state.authority)
        if decisions.is_incomplete or decisions.get_fixed_state(request.task) is not None:
            return None
        accepted = self.promises.get(election.slot).accepted
        value = None if accepted is None else accepted[1]
        if isinstance(value, VoterChange) or (
            isinstance(value, Abort) and (value.run, value.task) == (run.id, request.task)
        ):
            return None
        return LeaseAck(request, self.promises.is_restored(request.epoch))

    def drop_decided(self) -> None:
        """Drop the votes on slots whose decisions are in the clock, or whose runs were pruned."""
        self.promises.drop(self._is_decided)

    def _is_decided(self, slot: Slot) -> bool:
        election, state = self._quorum.get_election(slot.sequence), self._quorum.state
        if election is not None:
            return slot < election.slot
        return not state.is_partial and bool(self._clock.horizon) and not state.get_submitted_run(RunId(slot.sequence))
