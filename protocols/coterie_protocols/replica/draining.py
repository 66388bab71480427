"""Draining: a member finishes its running tasks and claims no new ones, for example before a reboot or upgrade.

The local user or an admin can request it. An admin's request goes directly to the member, which confirms it in its next
announcement.
"""

from collections.abc import Callable
from dataclasses import dataclass

from coterie_protocols.effects import Answer, Changed, Drain, Send
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.announcer import Announcer
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import DrainAsked
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import DrainWanted


@dataclass(frozen=True, slots=True)
class Draining:
    """Handles drain requests for the local peer `me`."""

    me: PeerId
    state: State
    presence: Presence
    scheduler: Scheduler
    announcer: Announcer
    name_of: Callable[[PeerId], str]

    def serve(self, request: DrainAsked, reaction: Reaction) -> None:
        """Apply the user's request, or forward it to the member that it names, and respond."""
        message = DrainWanted(request.on, request.keep)
        error: UserError | None = None
        if request.member == self.me:
            self._do(message, self.me, reaction)
        elif (error := self._objection(request.member)) is None:
            reaction.effects.append(Send(request.member, encode_message(message)))
        reaction.effects.append(Answer(request.request, None, error))

    def _objection(self, member: PeerId) -> UserError | None:
        if member not in self.state.members:
            return NotFound(f"no member {member}", "see: coterie peer list")
        name = self.name_of(member)
        if not self.state.authority.may(self.me, "admin"):
            return NotAllowed(f"only an admin may drain or resume {name}", f"run this on {name}: coterie peer drain")
        if not self.presence.reaches(member):
            return TryLater(f"{name} is not connected to this machine", f"run this on {name}: coterie peer drain")
        return None

    def hear(self, member: PeerId, message: DrainWanted, reaction: Reaction) -> None:
        """Apply a drain request from another member, if that member is an admin."""
        if self.state.authority.may(member, "admin"):
            self._do(message, member, reaction)

    def _do(self, message: DrainWanted, by: PeerId, reaction: Reaction) -> None:
        self.set(message.on)
        if message.on:
            reaction.ops += self.scheduler.drop_unstarted("the machine is draining")
        reaction.effects += [Drain(message.on, message.keep, by), Changed(None)]

    def set(self, on: bool) -> None:
        """Stop or resume claiming tasks, and announce the change."""
        self.scheduler.candidates.draining = on
        self.show()

    def show(self) -> None:
        """Schedule an announcement that reports whether this peer claims new tasks."""
        self.announcer.draining = self.scheduler.candidates.paused
        self.announcer.want()
