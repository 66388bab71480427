"""The last seen refs of a repository, stored as notes in the clock so that any member can tell which commits are new.

A repository's topic maps the full name of each allowed ref to its commit. It also has a note for each `allow` pattern
that has been applied. Commits that already exist when a pattern is first applied trigger nothing, but later ones do.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from coterie.forge.repositories.pushes import Refs
from coterie_protocols.policy import allows_discovered_workflows
from coterie_protocols.scheduling.notes import NoteValue

KEY_CHARS_MAX: Final = 256
"""The maximum length of a note key. Refs with longer names are ignored."""
_REF: Final = "refs/"


def build_repository_topic(repository: str) -> str:
    """Return the note topic of a repository, given its name including the host."""
    return f"repository {repository}"[:KEY_CHARS_MAX]


def _build_pattern_key(pattern: str) -> str:
    return f"allow:{pattern}"[:KEY_CHARS_MAX]


@dataclass(frozen=True, slots=True)
class RefChanges:
    """A repository's allowed refs before and after, and the notes to write once the pushes have been submitted.

    A ref that is matched only by a new pattern appears in `before` with its current commit.
    """

    before: Refs
    after: Refs
    notes: Mapping[str, str]

    def notes_without(self, refs: Collection[str]) -> dict[str, str]:
        """Return the notes except those for `refs`, which have to be retried."""
        return {key: text for key, text in self.notes.items() if key not in refs}


def compare_refs(
    recorded: Mapping[str, NoteValue], refs: Refs, allowed: Collection[str], repository: str, default: str
) -> RefChanges:
    """Compare the refs that match the `allowed` patterns with the recorded notes."""
    seen = {key: note.text for key, note in recorded.items() if key.startswith(_REF)}
    applied_patterns = [pattern for pattern in allowed if _build_pattern_key(pattern) in recorded]
    after = {
        ref: commit
        for ref, commit in refs.items()
        if len(ref) <= KEY_CHARS_MAX and allows_discovered_workflows(allowed, repository, ref, default)
    }
    before = {
        ref: seen.get(ref, commit)
        for ref, commit in after.items()
        if ref in seen or not allows_discovered_workflows(applied_patterns, repository, ref, default)
    }
    notes = {ref: commit for ref, commit in after.items() if seen.get(ref) != commit}
    notes |= dict.fromkeys(seen.keys() - refs.keys(), "")
    notes |= {_build_pattern_key(pattern): "1" for pattern in allowed if pattern not in applied_patterns}
    return RefChanges(before, after, notes)
