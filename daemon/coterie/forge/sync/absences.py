"""Decides when a repository that its host does not find counts as deleted."""

from dataclasses import dataclass, field
from typing import Final

ABSENT_ANSWERS_MIN: Final = 3
ABSENT_S_MIN: Final = 60.0
"""Some proxies answer 404 while the forge behind them restarts, and a disk can be unmounted for a moment."""


@dataclass(slots=True)
class Absences:
    """The time of the first answer that a repository is absent, and the number of such answers, by repository ID."""

    _answers: dict[str, tuple[float, int]] = field(default_factory=dict[str, tuple[float, int]])

    def record(self, repository_id: str, now: float) -> bool:
        """Record that a repository was not found, and return whether it counts as deleted. `now` is monotonic."""
        since, count = self._answers.get(repository_id, (now, 0))
        self._answers[repository_id] = since, count + 1
        return count + 1 >= ABSENT_ANSWERS_MIN and now - since >= ABSENT_S_MIN

    def reset(self, repository_id: str) -> None:
        """Record any other outcome of a poll. A failed request is not evidence of a deletion."""
        self._answers.pop(repository_id, None)
