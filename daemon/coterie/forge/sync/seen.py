"""Keeps what was seen of a repository as notes in the clock: whoever looks next finds there which commits are new.

Under the topic of a repository stands the commit of each ref that is allowed here, by its full name. Beside them stands
each pattern of `allow` by which refs were looked at: what is there when a pattern is new starts nothing, and what comes
later does.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from coterie.forge.repositories.pushes import Refs
from coterie_protocols.policy import allows_found
from coterie_protocols.scheduling.notes import Noted

KEY_CHARS_MAX: Final = 256
"""Refs with a longer name are left alone: notes have no room for them."""
_REF: Final = "refs/"


def topic_of(repository: str) -> str:
    """The topic of the notes on a repository with its host."""
    return f"repository {repository}"[:KEY_CHARS_MAX]


def _key_of(pattern: str) -> str:
    return f"allow:{pattern}"[:KEY_CHARS_MAX]


@dataclass(frozen=True, slots=True)
class RefNews:
    """The allowed refs of a repository as they were and as they are, and what to note once the pushes have their runs.

    A ref that is new by a new pattern stands in `before` with the commit that it has now.
    """

    before: Refs
    now: Refs
    notes: Mapping[str, str]

    def notes_without(self, refs: Collection[str]) -> dict[str, str]:
        """The notes but for those on some refs, which have to be looked at again."""
        return {key: text for key, text in self.notes.items() if key not in refs}


def news(noted: Mapping[str, Noted], refs: Refs, allowed: Collection[str], repository: str, default: str) -> RefNews:
    """Compares the refs of a repository with what was noted, as far as patterns in `allowed` name them."""
    seen = {key: note.text for key, note in noted.items() if key.startswith(_REF)}
    known = [pattern for pattern in allowed if _key_of(pattern) in noted]
    now = {
        ref: commit
        for ref, commit in refs.items()
        if len(ref) <= KEY_CHARS_MAX and allows_found(allowed, repository, ref, default)
    }
    before = {
        ref: seen.get(ref, commit)
        for ref, commit in now.items()
        if ref in seen or not allows_found(known, repository, ref, default)
    }
    notes = {ref: commit for ref, commit in now.items() if seen.get(ref) != commit}
    notes |= dict.fromkeys(seen.keys() - refs.keys(), "")
    notes |= {_key_of(pattern): "1" for pattern in allowed if pattern not in known}
    return RefNews(before, now, notes)
