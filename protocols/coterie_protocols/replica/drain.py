"""Draining: a member finishes its running tasks and claims no new ones, for example before a reboot or upgrade.

The local user or an admin can request a drain. An admin's request goes directly to the member, which confirms the drain
in its next announcement.
"""

from collections.abc import Callable
from dataclasses import dataclass

from coterie_protocols.effects import Drain, Reply, Send, ViewChanged
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.announcer import Announcer
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.resources import MachineStatus
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import DrainRequested
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import DrainCommand


@dataclass(frozen=True, slots=True)
class DrainController:
    """Handles drain requests for the local peer `me`."""

    me: PeerId
    state: State
    presence: Presence
    scheduler: Scheduler
    announcer: Announcer
    get_name: Callable[[PeerId], str]

    def handle_request(self, request: DrainRequested, reaction: Reaction) -> None:
        """Apply the user's request, or forward it to the member that it names, and respond."""
        message = DrainCommand(request.on, request.persistent)
        error: UserError | None = None
        if request.member == self.me:
            self._apply(message, self.me, reaction)
        elif (error := self._check_remote_drain(request.member)) is None:
            reaction.effects.append(Send(request.member, encode_message(message)))
        reaction.effects.append(Reply(request.request, None, error))

    def _check_remote_drain(self, member: PeerId) -> UserError | None:
        if member not in self.state.members:
            return NotFound(f"no machine {member}", "see: coterie peer list")
        name = self.get_name(member)
        if not self.state.authority.has_role(self.me, "admin"):
            return NotAllowed(f"only an admin may drain or resume {name}", f"run this on {name}: coterie peer drain")
        if not self.presence.is_connected(member):
            return TryLater(f"{name} is not connected to this machine", f"run this on {name}: coterie peer drain")
        return None

    def on_remote_request(self, member: PeerId, message: DrainCommand, reaction: Reaction) -> None:
        """Apply a drain request from another member, if that member is an admin."""
        if self.state.authority.has_role(member, "admin"):
            self._apply(message, member, reaction)

    def _apply(self, message: DrainCommand, by: PeerId, reaction: Reaction) -> None:
        self.set_draining(message.on)
        if message.on:
            reaction.ops += self.scheduler.drop_unstarted("the machine is draining")
        reaction.effects += [Drain(message.on, message.persistent, by), ViewChanged(None)]

    def update_machine(self, machine: MachineStatus, reaction: Reaction) -> None:
        """Record a measurement. A pause or its end is announced now; other changes wait for the next heartbeat."""
        candidates = self.scheduler.candidates
        if machine.pause_reason != candidates.get_pause_reason(self.me):
            self.announcer.request_announcement()
            reaction.effects.append(ViewChanged(None))
        candidates.machine = machine

    def set_draining(self, on: bool) -> None:
        """Stop or resume claiming tasks, and announce the change."""
        self.scheduler.candidates.draining = on
        self.announce()

    def announce(self) -> None:
        """Schedule an announcement that reports whether this peer claims new tasks."""
        self.announcer.draining = self.scheduler.candidates.paused
        self.announcer.request_announcement()
