"""Decides when something that a host does not find counts as deleted: a repository, a pull request or a ref."""

from dataclasses import dataclass, field
from typing import Final

ABSENT_ANSWERS_MIN: Final = 3
ABSENT_S_MIN: Final = 60.0
"""Some proxies answer 404 while the forge behind them restarts, and a disk can be unmounted for a moment."""


@dataclass(slots=True)
class Absences:
    """The time of the first answer that something is absent, and the number of such answers, by its key."""

    _answers: dict[str, tuple[float, int]] = field(default_factory=dict[str, tuple[float, int]])
    _in_this_poll: set[str] = field(default_factory=set[str])

    def record(self, key: str, now: float) -> bool:
        """Record that something was not found, and return whether it counts as deleted. `now` is monotonic."""
        since, count = self._answers.get(key, (now, 0))
        self._answers[key] = since, count + 1
        self._in_this_poll.add(key)
        return count + 1 >= ABSENT_ANSWERS_MIN and now - since >= ABSENT_S_MIN

    def reset(self, key: str) -> None:
        """Record any other outcome of a poll. A failed request is not evidence of a deletion."""
        self._answers.pop(key, None)

    def begin_poll(self) -> None:
        """Reset every key that the previous poll did not record, for a caller whose polls cover all keys."""
        self._answers = {key: answers for key, answers in self._answers.items() if key in self._in_this_poll}
        self._in_this_poll = set()
