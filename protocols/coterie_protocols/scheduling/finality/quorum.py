"""The local view of the voters: who decides a run, and which of them this peer can reach."""

from dataclasses import dataclass

from coterie_protocols.clock.decisions import COTERIE_SEQUENCE, Slot
from coterie_protocols.clock.ops import MS_MAX, RunId
from coterie_protocols.consensus.certificates import DecisionRecord
from coterie_protocols.consensus.paxos import is_quorum
from coterie_protocols.consensus.sequence import Epoch
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State


@dataclass(frozen=True, slots=True)
class Election:
    """The first undecided slot of a sequence, its voters, and the decision before it."""

    slot: Slot
    epoch: Epoch
    previous: DecisionRecord | None


@dataclass(frozen=True, slots=True)
class Quorum:
    """The voters as seen by the local peer `me`."""

    me: PeerId
    state: State
    presence: Presence

    def get_election(self, sequence: str) -> Election | None:
        """Return the next election of a sequence, or None if it or its voters are unknown, or it has no slot left."""
        election = self._find_election(sequence)
        return election if election is not None and election.slot.position <= MS_MAX else None

    def _find_election(self, sequence: str) -> Election | None:
        authority, shared = self.state.authority, self.state.sequence
        if sequence == COTERIE_SEQUENCE:
            slot = Slot(sequence, shared.get_next_position(authority))
            return Election(slot, shared.get_epochs(authority)[-1], shared.get_last_decision(authority))
        run = self.get_run(RunId(sequence))
        epoch = None if run is None or run.sequence != sequence else self.get_epoch(run)
        if run is None or epoch is None:
            return None
        last = run.get_decisions(authority).last
        return Election(Slot(sequence, 1 if last is None else last.op.slot.position + 1), epoch, last)

    def get_run(self, id: RunId) -> Run | None:
        """Return a run about which decisions can be made."""
        run = self.state.run(id)
        return None if run is None or run.sequence is None or self.state.is_archived(run) else run

    def get_epoch(self, run: Run) -> Epoch | None:
        """Return the epoch whose voters make the next decision about a run, if it is known."""
        if run.sequence == COTERIE_SEQUENCE:
            current = self.state.sequence.get_epochs(self.state.authority)[-1]
            return current if current.position >= run.epoch else None  # the decisions of earlier voters would not count
        return self.state.sequence.get_epoch_for_run(run.epoch, self.state.authority)

    def is_reachable(self, peer: PeerId) -> bool:
        """Return whether a request to a peer can be expected to get a response."""
        is_online = peer == self.me or (self.presence.is_connected(peer) and self.presence.is_alive(peer))
        return is_online and peer in self.state.members

    def has_quorum(self, voters: tuple[PeerId, ...]) -> bool:
        return is_quorum(voters, [voter for voter in voters if self.is_reachable(voter)])

    def get_wait_reason(self, run: Run, task: str, *, is_skipped: bool = False) -> str:
        """Return why this peer must not hold an unstarted claim on a task, or "" if it may."""
        if run.get_decisions(self.state.authority).is_incomplete:
            return "waiting for events that a decision names"
        if task not in run.protected_tasks:
            return ""
        if not run.has_settled_needs(task, self.state.authority):
            return "waiting for its dependencies"
        epoch = self.get_epoch(run)
        return "" if is_skipped or (epoch is not None and self.has_quorum(epoch.voters)) else "no quorum is reachable"
