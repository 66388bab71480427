"""Tracks the protocol version of each member, which determines the rules that new runs follow.

A member records its version in its entry, and in a note after an upgrade, so that the version is also known while the
member is offline. A run keeps the rules under which it was submitted.
"""

from dataclasses import dataclass

from coterie_protocols.clock.ops import RULES_V2, RULES_V3, Note
from coterie_protocols.clock.submission import RULES_V4, RULES_V5
from coterie_protocols.errors import NotAllowed
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.scheduling.authority.vouching import may_vouch
from coterie_protocols.scheduling.notes import VERSIONS_TOPIC
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.messages import (
    FINALITY_VERSION,
    PEOPLE_VERSION,
    REPAIR_VERSION,
    STRICT_CANCELS_VERSION,
    TRANSITIONS_VERSION,
)


@dataclass(slots=True)
class MemberVersions:
    """The versions of the members. `version` is the version of the local peer `me`."""

    me: PeerId
    version: int
    state: State
    presence: Presence
    _is_published: bool = False

    def build_missing_note(self) -> list[Note]:
        """Return the note that records this peer's version, unless the clock already has that version."""
        if self._is_published or self.version < FINALITY_VERSION or self.me not in self.state.members:
            return []
        self._is_published = True
        is_recorded = self._get_recorded(self.me) == self.version
        return [] if is_recorded else [Note(VERSIONS_TOPIC, {self.me: str(self.version)})]

    def find_outdated(self, version: int = FINALITY_VERSION) -> list[PeerId]:
        """Return the members that must be upgraded to support `version`, by default for runs to become final."""
        outdated = (peer for peer in self.state.members if self.is_outdated(peer, version))
        return [peer for peer in outdated if not self.has_vanished(peer)]

    def has_vanished(self, peer: PeerId) -> bool:
        """Return whether a peer is a temporary member that is offline, for which nothing waits."""
        return peer != self.me and self.state.authority.is_temporary(peer) and not self.presence.is_alive(peer)

    def is_outdated(self, member: PeerId, version: int = FINALITY_VERSION) -> bool:
        return self.get_version(member) < version

    def can_confirm(self, voter: PeerId) -> bool:
        """Return whether a voter's release confirms transitions. A former member takes no part in decisions."""
        return voter not in self.state.members or not self.is_outdated(voter, TRANSITIONS_VERSION)

    def require_voucher(self) -> None:
        """Raise NotAllowed unless this peer may act on behalf of people. The error is fit for them to read."""
        if not may_vouch(self.me, self.state.authority):
            raise NotAllowed(
                "this machine may not act on behalf of people",
                "an admin can run `coterie peer role NAME --add vouch`",
            )
        if self.find_outdated(PEOPLE_VERSION):  # they would ignore a person's cancellation, and fail an approved job
            raise NotAllowed("people can act only once every machine runs 0.4.0 or later", "see: coterie doctor")

    def get_rules_version(self) -> int:
        """Return the version of the rules for a run that is submitted now."""
        if self.find_outdated():
            return RULES_V2
        if self.find_outdated(STRICT_CANCELS_VERSION):
            return RULES_V3
        return RULES_V4 if self.find_outdated(REPAIR_VERSION) else RULES_V5

    def get_version(self, peer: PeerId) -> int:
        if peer == self.me:
            return self.version
        announcement = self.presence.get_status(peer).announcement
        return self._get_recorded(peer) if announcement is None else announcement.version

    def _get_recorded(self, peer: PeerId) -> int:
        note = self.state.get_note(VERSIONS_TOPIC, peer)
        return int(note.text) if note is not None and note.text.isdecimal() else self.state.members[peer].version
