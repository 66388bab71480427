"""Tracks the protocol version of each member, and holds back all work while one is too old (SPEC.md, section 13.2).

A member records its version in its entry, and in a note after an upgrade, so that the version is also known while the
member is offline. A member below MEMBER_VERSION_MIN is *outdated*. While there is one, this peer is *on hold*: it
submits, registers and claims nothing. All other code can therefore assume that a new run meets no outdated member,
unless one joins later through a member of release 0.7.0.
"""

import shlex
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.clock.ops import Note
from coterie_protocols.errors import TryLater, format_truncated_list
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.presence.presence import Presence
from coterie_protocols.scheduling.notes import VERSIONS_TOPIC
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN, VERSION

_RELEASES: Final = {1: "0.1", 4: "0.2", 5: "0.3", 6: "0.4", 7: "0.5", 8: "0.6", 9: "0.7", 10: "0.8"}
"""The releases by protocol version. Patch releases share theirs."""


def name_release(version: int) -> str:
    """Return the first release, such as `0.7`, that supports a protocol version."""
    if version > VERSION:
        return "newer"
    return next(release for supported, release in _RELEASES.items() if version <= supported)


class OnHold(TryLater):
    """No work starts, because a member is outdated."""

    code = "on-hold"


@dataclass(slots=True)
class MemberVersions:
    """The versions of the members. `version` is the version of the local peer `me`."""

    me: PeerId
    version: int
    state: State
    presence: Presence
    _is_published: bool = False
    _suspects: set[PeerId] = field(default_factory=set[PeerId])
    """Includes all outdated members, so that not every stimulus has to visit every member."""
    _scanned_for: Authority | None = None

    def build_missing_note(self) -> list[Note]:
        """Return the note that records this peer's version, unless the clock already has that version."""
        if self._is_published or self.me not in self.state.members:
            return []
        self._is_published = True
        is_recorded = self._get_recorded(self.me) == self.version
        return [] if is_recorded else [Note(VERSIONS_TOPIC, {self.me: str(self.version)})]

    def recheck(self, peers: Iterable[PeerId]) -> None:
        """Call this for the peers from which an announcement or an event has arrived. Either can lower a version."""
        self._suspects.update(filter(self.is_outdated, peers))

    def find_outdated(self) -> list[PeerId]:
        """Return the members that put this peer on hold."""
        if self._scanned_for is not self.state.authority:
            self._scanned_for, self._suspects = self.state.authority, set(self.state.members)
        self._suspects = set(filter(self.is_outdated, self._suspects))
        return sorted(peer for peer in self._suspects if not self.has_vanished(peer))

    @property
    def is_on_hold(self) -> bool:
        return bool(self.find_outdated())

    def explain_hold(self, get_name: Callable[[PeerId], str]) -> OnHold | None:
        """Return the error for a request that would start work, or None unless this peer is on hold."""
        outdated = sorted((get_name(peer), self.get_version(peer)) for peer in self.find_outdated())
        if not outdated:
            return None
        machines = format_truncated_list(f"{name} runs {name_release(version)}" for name, version in outdated)
        removed = shlex.quote(outdated[0][0]) if len(outdated) == 1 else "NAME"
        return OnHold(
            f"no work starts until every machine runs {name_release(MEMBER_VERSION_MIN)} or later: {machines}",
            f"upgrade with `coterie peer upgrade HOST...`, or remove with `coterie peer remove {removed}`",
        )

    def has_vanished(self, peer: PeerId) -> bool:
        """Return whether a peer is a temporary member that is offline, for which nothing waits."""
        return peer != self.me and self.state.authority.is_temporary(peer) and not self.presence.is_alive(peer)

    def is_outdated(self, peer: PeerId) -> bool:
        return peer in self.state.members and self.get_version(peer) < MEMBER_VERSION_MIN

    def get_version(self, member: PeerId) -> int:
        """Return the version of a member. One that is offline may have been upgraded since its last announcement."""
        if member == self.me:
            return self.version
        announcement = self.presence.get_status(member).announcement
        if announcement is None:
            return self._get_recorded(member)
        note = None if self.presence.is_alive(member) else self.state.get_note(VERSIONS_TOPIC, member)
        if note is not None and note.time_ms >= announcement.boot_ms:
            return self._get_recorded(member)
        return announcement.version

    def _get_recorded(self, peer: PeerId) -> int:
        note = self.state.get_note(VERSIONS_TOPIC, peer)
        return int(note.text) if note is not None and note.text.isdecimal() else self.state.members[peer].version
