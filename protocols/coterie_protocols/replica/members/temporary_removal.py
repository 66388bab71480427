"""Lets an admin remove the temporary members that have vanished.

A member is removed only after ABSENCE_S in which this peer was awake, could reach a quorum of the voters, and neither
saw that member alive nor received an event of it. Announcements travel by gossip, so this peer sees a member alive as
long as any member that it is connected to does. Whatever interrupts the observation starts it again.
"""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from coterie_protocols.clock.event import Tip
from coterie_protocols.clock.ops import Remove
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.members.member_requests import MemberRequests
from coterie_protocols.replica.members.server_upkeep import TAKEOVER_S, ServerUpkeep
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.scheduler import Scheduler

ABSENCE_S: Final = 900.0
REASON: Final = "it was temporary, and had vanished"


@dataclass(frozen=True, slots=True)
class _Absence:
    since: float
    tip: Tip
    """The member's last known event at that time."""


@dataclass(slots=True)
class TemporaryRemoval:
    requests: MemberRequests
    scheduler: Scheduler
    upkeep: ServerUpkeep
    deadline: float = field(default=inf, init=False)
    _absences: dict[PeerId, _Absence] = field(default_factory=dict[PeerId, _Absence], init=False)

    def observe(self, now: float) -> None:
        """Call it after every stimulus, so that no loss of the quorum goes unnoticed."""
        requests = self.requests
        temporary = requests.state.authority.temporary
        absent = [peer for peer in temporary if not requests.presence.is_alive(peer)]
        if not absent or not self._is_reliable_observer():
            absent = []
        self._absences = {peer: self._continue_absence(peer, now) for peer in absent}
        self.deadline = min(map(self._get_due_time, self._absences.values()), default=inf)

    def remove_when_due(self, reaction: Reaction) -> None:
        now = reaction.now.monotonic
        if now < self.deadline:
            return
        for peer, absence in sorted(self._absences.items()):
            if self._get_due_time(absence) <= now:
                op = Remove(peer, absence.tip.seq, absence.tip.cid, REASON)
                self.requests.event_log.write((op,), reaction, required_parents=(absence.tip.cid,))
        self.observe(now)

    def _is_reliable_observer(self) -> bool:
        state = self.requests.state
        voters = state.sequence.get_epochs(state.authority)[-1].voters
        return self.upkeep.is_acting_admin() and self.scheduler.quorum.has_quorum(voters)

    def _continue_absence(self, peer: PeerId, now: float) -> _Absence:
        tip = self.requests.clock.frontier[peer]
        absence = self._absences.get(peer)
        if absence is None or absence.tip != tip or absence.since < self.scheduler.confirmations.get_resume_time(now):
            return _Absence(now, tip)
        return absence

    def _get_due_time(self, absence: _Absence) -> float:
        return absence.since + ABSENCE_S + TAKEOVER_S * self.upkeep.get_rank()
