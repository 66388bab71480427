"""Holds back the results of the runs during which this peer has lost the quorum. SPEC.md section 14.10 has the rules.

The other side of a partition continues such a run, and seals its own results. Any that this peer has delivered
meanwhile would have to be withdrawn.
"""

from dataclasses import dataclass, field
from itertools import filterfalse
from math import inf

from coterie_protocols.clock.ops import RunId
from coterie_protocols.consensus.paxos import is_quorum
from coterie_protocols.identity import PeerId
from coterie_protocols.results import HOLD_S_MAX
from coterie_protocols.scheduling.finality.quorum import Quorum
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.triggers.workflow_starter import SYNC_GRACE_PERIOD_S


@dataclass(slots=True)
class QuorumLoss:
    """The runs that are held on this peer. Times are monotonic."""

    quorum: Quorum
    _reachable: tuple[PeerId, ...] = ()
    """The voters that were reachable at the last call of `advance`."""
    _quorum_since: float = inf
    """Infinity while no quorum is reachable."""
    _lost: set[PeerId] = field(default_factory=set[PeerId])
    """The voters whose disappearance has started the holds."""
    _ends: dict[RunId, float] = field(default_factory=dict[RunId, float])
    """When the hold of each run ends at the latest."""

    def advance(self, now: float) -> None:
        """Start holds if the quorum has just been lost, and end them if this peer has caught up with it again."""
        state = self.quorum.state
        voters = state.sequence.get_epochs(state.authority)[-1].voters
        before, self._reachable = self._reachable, tuple(filter(self.quorum.is_reachable, voters))
        if is_quorum(voters, self._reachable):
            self._quorum_since = min(self._quorum_since, now)
            if self._lost and self._has_caught_up(voters, now):
                self._release()
            return
        had_quorum, self._quorum_since = self._quorum_since < inf, inf
        if had_quorum:
            self._lost.update(filterfalse(self.quorum.is_reachable, before))
            # An unstable connection must not extend a hold, so a run keeps the end that it has.
            self._ends = {run.id: self._ends.get(run.id, now + HOLD_S_MAX) for run in state.unsealed}
        # A voter's last announcement can arrive after its connection has closed, so this is checked again each time.
        if all(map(self._has_left, self._lost)):
            self._release()

    def _release(self) -> None:
        self._lost.clear()
        self._ends.clear()

    def get_end(self, run: RunId) -> float:
        """Return the time at which the hold of a run ends at the latest. It is in the past if there is none."""
        return self._ends.get(run, -inf)

    def holds(self, run: Run, now: float) -> bool:
        return now < self.get_end(run.id) and run.awaits_seal(self.quorum.state.authority)

    def _has_left(self, voter: PeerId) -> bool:
        """A voter that has announced its stop does not continue any run elsewhere."""
        announcement = self.quorum.presence.get_status(voter).announcement
        return announcement is not None and announcement.leaving

    def _has_caught_up(self, voters: tuple[PeerId, ...], now: float) -> bool:
        """The first announcements after a partition can be old ones that were delayed, so heads count only later."""
        if now < self._quorum_since + SYNC_GRACE_PERIOD_S:
            return False
        return is_quorum(voters, [voter for voter in self._reachable if self._has_events_of(voter)])

    def _has_events_of(self, voter: PeerId) -> bool:
        if voter == self.quorum.me:
            return True
        announcement = self.quorum.presence.get_status(voter).announcement
        return announcement is not None and all(map(self.quorum.state.has_event, announcement.heads))
