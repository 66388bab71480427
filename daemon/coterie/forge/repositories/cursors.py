"""Cursors: the state of a repository up to which its events have been handled.

The cursors map the full name of each allowed ref to its commit. They also have an entry for each `allow` pattern that
has been applied. Commits that already exist when a pattern is first applied trigger nothing, but later ones do. Pull
requests and releases have their own keys.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.forge.repositories.pushes import Refs
from coterie.peer.peer import Peer
from coterie_protocols.policy import allows_discovered_workflows
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX

ALL_REFS: Final = ("*@*",)
"""The `allow` patterns that match every ref."""
SYNCED_KEY: Final = "synced"
"""The key of the Lamport time at which the cursors were last saved. Older runs belong to earlier events."""
_REF: Final = "refs/"


class CursorStore(Protocol):
    """The cursors of one repository."""

    def read(self) -> Mapping[str, str]: ...

    async def update(self, changes: Mapping[str, str]) -> None:
        """Save cursors durably. An empty value deletes its key. Raise UserError on failure."""
        ...


@dataclass(frozen=True, slots=True)
class NoteCursors:
    """Cursors in the clock, from which any member can continue."""

    peer: Peer
    topic: str

    def read(self) -> Mapping[str, str]:
        return read_notes(self.peer, self.topic)

    async def update(self, changes: Mapping[str, str]) -> None:
        await update_notes(self.peer, self.topic, changes)


def mark_applied(patterns: Iterable[str]) -> dict[str, str]:
    """Return the cursors that make every ref that matches the patterns count as new, unless it has a cursor."""
    return {f"allow:{pattern}"[:NOTE_CHARS_MAX]: "1" for pattern in patterns}


@dataclass(frozen=True, slots=True)
class RefChanges:
    """A repository's allowed refs before and after, and the cursors to save once their events have been handled.

    A ref that is matched only by a new pattern appears in `before` with its current commit.
    """

    before: Refs
    after: Refs
    cursors: Mapping[str, str]


def compare_refs(
    cursors: Mapping[str, str], refs: Refs, allowed: Collection[str], repository: str, default: str
) -> RefChanges:
    """Compare the refs that match the `allowed` patterns with the cursors. Refs with overlong names are ignored."""
    seen = {key: commit for key, commit in cursors.items() if key.startswith(_REF)}
    applied = [pattern for pattern in allowed if mark_applied([pattern]).keys() <= cursors.keys()]
    after = {
        ref: commit
        for ref, commit in refs.items()
        if len(ref) <= NOTE_CHARS_MAX and allows_discovered_workflows(allowed, repository, ref, default)
    }
    before = {
        ref: seen.get(ref, commit)
        for ref, commit in after.items()
        if ref in seen or not allows_discovered_workflows(applied, repository, ref, default)
    }
    deleted = seen.keys() - refs.keys()
    before |= {ref: seen[ref] for ref in deleted if allows_discovered_workflows(allowed, repository, ref, default)}
    changes = {ref: commit for ref, commit in after.items() if seen.get(ref) != commit}
    changes |= dict.fromkeys(deleted, "") | mark_applied(pattern for pattern in allowed if pattern not in applied)
    return RefChanges(before, after, changes)
