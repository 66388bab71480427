"""Decides whether a member of another architecture may run the jobs of GitHub's x64 runners.

It may only if no x64 member offers the label, even one that is offline. Announcements do not survive a restart, so
members record their x64 labels in notes. See SPEC.md section 8.
"""

from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.ops import Note
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.runner_labels import X64, has_other_architecture, is_x64_label
from coterie_protocols.scheduling.notes import X64_LABELS_TOPIC
from coterie_protocols.scheduling.state import State

_NONE: Final = "none"
"""The note of an x64 member without x64 labels. An empty text would delete the note."""
_OTHER_ARCHITECTURE: Final = "other"
_NOTE_CHARS_MAX: Final = 256


def _describe(labels: AbstractSet[str], runs_jobs: bool) -> str:
    """Return the text of the note for a member with these labels."""
    if has_other_architecture(labels):
        return _OTHER_ARCHITECTURE
    offered = sorted(label for label in labels if label.startswith("ubuntu-") and is_x64_label(label))
    text = " ".join(offered) + " " if runs_jobs and X64 in labels else ""
    return text[:_NOTE_CHARS_MAX].rpartition(" ")[0] or _NONE


@dataclass(slots=True)
class X64Labels:
    """The x64 labels of the members, as far as the peer `me` knows them."""

    me: PeerId
    state: State
    presence: Presence
    _checked: object = None

    def is_offered(self, label: str, own_labels: AbstractSet[str], own_slots: int) -> bool:
        """Return whether an x64 member that runs jobs offers one of GitHub's x64 labels.

        A genesis has no labels, so a founder of which nothing else is known may be such a member.
        """
        workers = (peer for peer in self.state.members if self.state.authority.has_role(peer, "work"))
        texts = (_describe(own_labels, own_slots > 0) if peer == self.me else self._get_text(peer) for peer in workers)
        return any(text is None or label in text.split(" ") for text in texts)

    def build_missing_note(self, labels: AbstractSet[str], slots: int) -> list[Note]:
        """Return the note that records this peer's x64 labels, if a coterie of several architectures lacks it."""
        authority = self.state.authority
        if self._checked == (inputs := (authority, labels, slots, self._is_founder_other())):
            return []
        self._checked = inputs
        if len(self.state.members) < 2 or not authority.has_role(self.me, "work"):
            return []
        text, recorded = _describe(labels, slots > 0), self._get_recorded(self.me)
        is_needed = (
            text == _OTHER_ARCHITECTURE
            or self.state.get_note(X64_LABELS_TOPIC, self.me) is not None
            or any(self._get_recorded(peer) == _OTHER_ARCHITECTURE for peer in self.state.members)
        )
        return [Note(X64_LABELS_TOPIC, {self.me: text})] if is_needed and text != recorded else []

    def _is_founder_other(self) -> bool:
        return self._get_recorded(self.state.sequence.founder) == _OTHER_ARCHITECTURE

    def _get_text(self, peer: PeerId) -> str | None:
        announcement = self.presence.get_status(peer).announcement
        if announcement is None or self.state.get_note(X64_LABELS_TOPIC, peer) is not None:
            return self._get_recorded(peer)
        is_paused = announcement.draining or bool(announcement.machine and announcement.machine.pause_reason)
        runs_jobs = announcement.slots > 0 or announcement.leaving or is_paused
        return _describe(set(map(str.lower, announcement.labels)), runs_jobs)

    def _get_recorded(self, peer: PeerId | None) -> str | None:
        """Return a member's note, or the text that its entry implies. A founder without a note has neither."""
        if peer is None or (member := self.state.members.get(peer)) is None:
            return _NONE
        if (note := self.state.get_note(X64_LABELS_TOPIC, peer)) is not None:
            return note.text
        if self.state.is_founder(peer):
            return None
        return _describe(set(map(str.lower, member.labels)), member.slots > 0)
