"""Acts for an admin without being asked: completes invitations of servers, and names the servers as the voters."""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import Final

from coterie_protocols.clock.ops import SERVER_ROLES
from coterie_protocols.replica.finality.voter_selection import VoterSelection
from coterie_protocols.replica.members.member_requests import MemberRequests
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.finality.confirmations import CONFIRMATION_WAIT_S
from coterie_protocols.sync.sync import StartupRecovery

SETTLE_S: Final = 2.0
"""How long the highest-ranking online admin waits for other events before it acts."""
TAKEOVER_S: Final = 10.0
"""How much longer an admin waits for each online admin that outranks it."""


@dataclass(slots=True)
class ServerUpkeep:
    """Writes the ops that are due, but only from a current view: they compete with what admins ask for."""

    requests: MemberRequests
    selection: VoterSelection
    recovery: StartupRecovery
    request_events: Callable[[Reaction], bool]
    deadline: float = field(default=inf, init=False)
    _since: float = field(default=inf, init=False)
    _has_requested_events: bool = field(default=False, init=False)
    _idle_for: object = field(default=None, init=False)

    def write_when_due(self, reaction: Reaction) -> None:
        now, state, event_log = reaction.now.monotonic, self.requests.state, self.requests.event_log
        if not (self.is_acting_admin() and self._has_work() and self._has_current_view(reaction)):
            self._since = self.deadline = inf
            return
        self._since = min(self._since, now)
        resumed_at = self.selection.scheduler.confirmations.get_resume_time(now)
        self.deadline = max(self._since + SETTLE_S, resumed_at + CONFIRMATION_WAIT_S) + TAKEOVER_S * self.get_rank()
        if now < self.deadline:
            return
        self._since = self.deadline = inf
        for member in state.authority.find_invited_servers():
            op = self.requests.build_role_op(member, SERVER_ROLES)
            event_log.write((op,), reaction, required_parents=() if op.last is None else (op.last,))
        event_log.write(self.selection.build_automatic_choice(), reaction)

    def is_acting_admin(self) -> bool:
        """Return whether this peer may write an admin's ops without being asked."""
        requests, authority = self.requests, self.requests.state.authority
        return (
            authority.has_role(requests.me, "admin")
            and authority.rules_from is not None
            and requests.clock.partial_snapshot is None
            and not self.selection.scheduler.candidates.has_duplicate
        )

    def _has_current_view(self, reaction: Reaction) -> bool:
        """A founder that was the only member at its start would otherwise first synchronize in the periodic round."""
        if not self.requests.presence.has_connected(self.requests.state.members):
            return False
        if not self.recovery.is_synced and not self._has_requested_events:
            self._has_requested_events = self.request_events(reaction)
        return self.recovery.is_synced

    def _has_work(self) -> bool:
        state = self.requests.state
        epochs = state.sequence.get_epochs(state.authority)  # a new object after each change of roles or voters
        if epochs is self._idle_for:
            return False
        if state.authority.find_invited_servers() or self.selection.build_automatic_choice():
            return True
        self._idle_for = epochs
        return False

    def get_rank(self) -> int:
        """Count the online admins that act before this one."""
        authority = self.requests.state.authority
        return sum(
            authority.has_role(peer, "admin") and self.requests.presence.is_alive(peer)
            for peer in authority.ranking[: authority.ranking.index(self.requests.me)]
        )
