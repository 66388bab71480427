"""Shares the slots between repositories."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.scheduling.runs.run import Run

REMEMBERED_REPOSITORIES_MAX: Final = 1_000
"""A repository that was served before this many others counts as never served."""


def get_repository(run: Run) -> str:
    """Return the repository of a run. All runs without one share the name ""."""
    return "" if run.origin is None else run.origin.file[0]


@dataclass(slots=True)
class RepositoryTurns:
    """Orders repositories by the slots that they use, and then by when any member last claimed one of their jobs."""

    running: Counter[str] = field(default_factory=Counter[str])
    _served: dict[str, int] = field(default_factory=dict[str, int])
    _turns: int = 0

    def record_claim(self, repository: str) -> None:
        self._turns += 1
        self._served.pop(repository, None)
        self._served[repository] = self._turns
        if len(self._served) > REMEMBERED_REPOSITORIES_MAX:
            del self._served[next(iter(self._served))]

    def get_precedence(self, repository: str) -> tuple[int, int]:
        """Return a sort key. The next slot goes to the repository with the least one."""
        return self.running[repository], self._served.get(repository, 0)
