"""Connects the voter, the proposer and the lease renewal of a replica."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import assert_never

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.decisions import COTERIE_SEQUENCE
from coterie_protocols.clock.ops import MS_MAX, RunId, Submit
from coterie_protocols.clock.submission import RULES_V5
from coterie_protocols.effects import Prune, Reply, Save, Send, ViewChanged
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.finality.lease_renewal import LeaseRenewal
from coterie_protocols.replica.finality.proposer import Proposer
from coterie_protocols.replica.finality.rounds import Rounds
from coterie_protocols.replica.finality.voter import Voter
from coterie_protocols.replica.finality.voter_selection import VoterSelection
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.claims.reserved_tasks import reserve_tasks
from coterie_protocols.scheduling.finality.run_decisions import find_sequence
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.stimuli import Instant, VotersChosen
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.sync import StartupRecovery
from coterie_protocols.sync.votes import LeaseAck, LeaseRequest, Vote, VoteMessage, VoteRequest


class Finalizer:
    """Takes part in quorum decisions on behalf of the local peer."""

    def __init__(
        self,
        key: SigningKey,
        clock: Clock,
        scheduler: Scheduler,
        event_log: EventLog,
        recovery: StartupRecovery,
        request_events: Callable[[PeerId, Reaction], object],
    ) -> None:
        self._clock = clock
        self._scheduler = scheduler
        self._state = scheduler.state
        self._event_log = event_log
        self._recovery = recovery
        self._voter = Voter(key, clock, scheduler.quorum, request_events)
        self.promises = self._voter.promises
        self.selection = VoterSelection(scheduler, self.promises)
        self._rounds = Rounds(clock, scheduler.quorum, self._voter, event_log)
        self._proposer = Proposer(scheduler, self._voter, self._rounds, self.selection, event_log)
        self._leases = LeaseRenewal(scheduler, self._voter)
        self._restored_in: dict[PeerId, int] = {}  # the latest epoch in which each voter has answered as restored
        self._voters_view: object = None
        self._presence_changed_at: float | None = None

    def start(self, boot_ms: int) -> None:
        self._rounds.boot_ms = self.selection.boot_ms = boot_ms

    @property
    def is_synced(self) -> bool:
        return self._recovery.is_synced

    @property
    def awaits_sync(self) -> bool:
        """Whether this peer was restored and has not heard from another member since. The voters may have changed."""
        is_unsynced = not self._recovery.is_synced and len(self._state.members) > 1
        return (self.promises.has_forgotten and is_unsynced) or self.lacks_history

    @property
    def lacks_history(self) -> bool:
        """Whether this peer has lost its database, and is the only voter merely because it knows no decision.

        Reaching a member proves nothing, since that member may be new or may have lost its database too. This peer has
        not voted since the loss, so any decision or checkpoint is part of the earlier history.
        """
        if not (self.promises.has_lost_history and self.promises.has_forgotten) or self._clock.horizon.seqs:
            return False
        authority = self._state.authority
        epochs = self._state.sequence.get_epochs(authority)
        is_first_voter = len(epochs) == 1 and self._scheduler.me in epochs[0].voters
        return is_first_voter and all(run.sequence is None or run.awaits_seal(authority) for run in self._state.runs)

    def is_restored(self, voter: PeerId, epoch: int) -> bool:
        """Return whether a voter is known to have lost votes of an epoch. Other voters reveal that when they vote."""
        if voter == self._scheduler.me:
            return self.promises.is_restored(epoch)
        return voter in self._restored_in and epoch <= self._restored_in[voter]

    @property
    def _is_active(self) -> bool:
        """Whether this peer may vote. Two daemons with one key could contradict each other."""
        is_member = self._scheduler.me in self._state.members
        return is_member and not self.awaits_sync and not self._scheduler.candidates.has_duplicate

    def apply_rules(self, op: Submit, wall_ms: int) -> Submit:
        """Return a submission with the current rules, and the fields that they require."""
        op = replace(op, rules=RULES_V5)
        is_ordered = find_sequence(RunId("new"), op) == COTERIE_SEQUENCE
        order = min(MS_MAX, max(wall_ms, self._state.greatest_order + 1)) if is_ordered else 0
        epoch = self._state.sequence.get_epochs(self._state.authority)[-1].position
        return replace(op, epoch=epoch, order=order, tasks=reserve_tasks(op, op.tasks))

    def choose_voters(self, request: VotersChosen, reaction: Reaction) -> None:
        """Record an admin's choice of voters, and respond to the request."""
        try:
            op = self.selection.build_choice(request, reaction.now)
        except UserError as error:
            reaction.effects.append(Reply(request.request, None, error))
            return
        self._event_log.write_event((op,), reaction)
        reaction.effects.append(Reply(request.request, None))

    def on_message(self, peer: PeerId, message: VoteMessage, reaction: Reaction) -> None:
        if not self._is_active:
            return
        match message:
            case VoteRequest():
                self._voter.on_request(peer, message, reaction)
                if message.slot.sequence == COTERIE_SEQUENCE:
                    self._proposer.watch_open_vote(reaction.now.monotonic)
            case Vote():
                self._note_restore(peer, message, reaction)
                self._rounds.on_vote(peer, message, reaction)
            case LeaseRequest():
                if (ack := self._voter.acknowledge(message)) is not None:
                    reaction.effects.append(Send(peer, encode_message(ack)))
            case LeaseAck():
                self._leases.on_acknowledgement(peer, message, reaction.now.monotonic)
            case _:
                assert_never(message)

    def _note_restore(self, peer: PeerId, vote: Vote, reaction: Reaction) -> None:
        election = self._scheduler.quorum.get_election(vote.slot.sequence) if vote.restored else None
        if election is None or not self._rounds.expects(peer, vote) or self.is_restored(peer, election.epoch.position):
            return
        self._restored_in[peer] = election.epoch.position
        reaction.effects.append(ViewChanged(None))

    def detect_rollback(self, reaction: Reaction) -> None:
        """Distrust the stored votes if another member sent one of our own events: our data was rolled back."""
        if any(event.header.author == self._scheduler.me and event.header.prev for event in reaction.received):
            self.promises.mark_forgotten()

    def prepare(self, reaction: Reaction) -> None:
        """Do the work that must precede the scheduler: notice changes of the voters, and renew leases."""
        if not self._is_active:
            return
        if self.promises.has_forgotten:
            epochs = self._state.sequence.get_epochs(self._state.authority)
            own = (epoch.position for epoch in epochs if epoch.nonce == self.selection.nonce)
            self.promises.reliable_from = next(own, self.promises.reliable_from)
        view, self._presence_changed_at = self._describe_voters(), self._scheduler.presence.changed_at
        if view != self._voters_view:
            self._voters_view = view
            self._proposer.on_voters_changed()
            reaction.effects.append(ViewChanged(None))
            reaction.touched |= {(run.id, None) for run in self._state.unfinished if run.protected_tasks}
        self._leases.renew_when_due(reaction)

    def _describe_voters(self) -> object:
        """Return a value that changes whenever the current or the desired voters change, or their reachability."""
        authority, presence = self._state.authority, self._scheduler.presence
        epochs, desired = self._state.sequence.get_epochs(authority), self.selection.select()
        peers = {voter for epoch in epochs for voter in epoch.voters}.union(desired)
        reachable = {peer: peer in presence.suspicions for peer in peers if self._scheduler.quorum.is_reachable(peer)}
        return authority, epochs, desired, reachable, self.promises.has_forgotten

    def decide(self, changed: Iterable[RunId], reaction: Reaction, *, is_synced: bool) -> None:
        """Vote on deferred requests, and propose the decisions that are due."""
        self._proposer.add_changes(changed)
        if self._is_active:
            if reaction.received:
                self._voter.retry_deferred(reaction)
            self._event_log.write(self.selection.build_replacement(reaction.now, may_write=is_synced), reaction)
            self._proposer.propose_when_due(reaction)

    def save(self, reaction: Reaction) -> None:
        """Store the new votes. The daemon does so before it sends any message of the same batch."""
        if any(isinstance(effect, Save | Prune) for effect in reaction.effects):
            self._voter.drop_decided()
        reaction.effects += self.promises.build_save_effect()

    def deadline(self, now: Instant) -> float:
        if not self._is_active:
            return float("inf")
        if self._scheduler.presence.changed_at != self._presence_changed_at:  # a timeout expired after `prepare`
            return now.monotonic
        return min(
            self._proposer.deadline(now.monotonic), self._leases.deadline(now.monotonic), self.selection.replace_at
        )
