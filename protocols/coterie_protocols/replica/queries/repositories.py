"""Queries about the recorded repositories."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.notes import NoteValue, is_authorized_poller
from coterie_protocols.scheduling.repositories import (
    INDEX_TOPIC,
    REMOVED,
    TOPIC_PREFIX,
    Repository,
    build_topic,
    parse_repository_untrusted,
)
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State

PARSED_MAX: Final = 4096


@dataclass(frozen=True, slots=True)
class RepositoryQueries:
    """The repositories that are recorded in the clock. Iteration is in order of name."""

    _state: State

    def __iter__(self) -> Iterator[Repository]:
        records = (self._read(repository_id) for repository_id in self._state.get_notes(INDEX_TOPIC))
        return iter(sorted(filter(None, records), key=lambda repository: (repository.name, repository.id)))

    def get(self, repository_id: str) -> Repository | None:
        """Return the repository with an ID, or None if it is not recorded."""
        return self._read(repository_id)

    def get_last_known(self, repository_id: str) -> Repository | None:
        """Like `get`, but return the names that a removed repository had."""
        return self._read(repository_id) or self.get_removed(repository_id)

    def get_removed(self, repository_id: str) -> Repository | None:
        """Return the names that a repository had at its last removal, even if it has been added again."""
        return self._read(repository_id, REMOVED)

    def list_removed(self) -> list[Repository]:
        topics = (topic for topic in self._state.list_note_topics() if topic.endswith(f"/{REMOVED}"))
        ids = sorted(topic.split("/")[1] for topic in topics if topic.startswith(TOPIC_PREFIX))
        return list(filter(None, map(self.get_removed, ids)))

    def find(self, names: Iterable[str], member: PeerId) -> Repository | None:
        """Return the repository that has one of the names to which secrets are bound.

        A name is either hosted, as in `github.com/acme/app`, or the path of a directory on `member`. An added
        repository takes precedence.
        """
        wanted = set(names)
        index = self._state.get_notes(INDEX_TOPIC) if wanted else {}
        candidates = (self._read(id) for id, note in sorted(index.items()) if note.text in wanted)
        matches = [repository for repository in candidates if repository and repository.member in ("", member)]
        return min(matches, key=lambda repository: (repository.mode != "added", repository.state), default=None)

    def get_provenance(self, run: Run) -> Provenance | None:
        """Return a run's provenance, with `is_fetched` set only if an authorized poller submitted the run.

        A debug run is never fetched, because its user can change any file.
        """
        submission = run.submission
        provenance = submission.op.facts.provenance if submission and submission.op.facts else None
        if submission is None or provenance is None:
            return None
        if is_authorized_poller(submission.header, self._state.authority) and not submission.op.is_debug:
            return provenance
        return replace(provenance, is_fetched=False)

    def is_fetched(self, run: Run) -> bool:
        """Return whether an authorized poller vouches for a run's commit and event."""
        provenance = self.get_provenance(run)
        return provenance is not None and provenance.is_fetched

    def is_submitted_by_poller(self, run: Run) -> bool:
        """Return whether a run's submitter was an authorized poller. Any submitter can give its run a trigger key."""
        return run.submission is not None and is_authorized_poller(run.submission.header, self._state.authority)

    def is_poller(self, peer: PeerId) -> bool:
        """Return whether a member's current roles make it an authorized poller."""
        has_role = self._state.authority.has_role
        return has_role(peer, "submit") and (has_role(peer, "work") or has_role(peer, "admin"))

    def _read(self, repository_id: str, subject: str = "record") -> Repository | None:
        notes = self._state.get_notes(build_topic(repository_id, subject))
        return _parse(repository_id, tuple(notes.items()))


@lru_cache(PARSED_MAX)
def _parse(repository_id: str, notes: tuple[tuple[str, NoteValue], ...]) -> Repository | None:
    return parse_repository_untrusted(repository_id, {key: note.text for key, note in notes})
