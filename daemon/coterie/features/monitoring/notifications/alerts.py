"""Decides when to notify about a repository that cannot be polled or reported, or whose token expires."""

import hashlib
from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.policy import matches_pattern

CHECK_INTERVAL_S: Final = 30.0
PERSIST_S_MIN: Final = 120.0
"""How long a problem must last. Most end within a few polls, or when another member takes over."""
KEY_PREFIX: Final = "alert/"
"""Starts the key of the note that records a sent alert, until its problem ends."""

Alerts = Mapping[tuple[str, str], str]
"""Problems by repository and subject."""


@dataclass(slots=True)
class AlertTracker:
    """The alerts for one target. If there are `repositories`, only those that match one of these patterns count."""

    find: Callable[[], Alerts]
    repositories: Iterable[str] = ()
    checked_at: float = 0.0
    _since: dict[str, float] = field(default_factory=dict[str, float])

    def check(self, sent: Container[str], now: float) -> dict[str, str]:
        """Return the text of each alert to send now, by the key of its note."""
        current = {
            KEY_PREFIX + hashlib.sha256(repr(key).encode()).hexdigest()[:16]: f"{key[0]}: {text}"
            for key, text in self.find().items()
            if not self.repositories or any(matches_pattern(pattern, key[0]) for pattern in self.repositories)
        }
        self._since, self.checked_at = {key: self._since.get(key, now) for key in current}, now
        return {
            key: text for key, text in current.items() if key not in sent and now - self._since[key] >= PERSIST_S_MIN
        }

    def list_ended(self, sent: Iterable[str]) -> list[str]:
        """Return the keys of the sent alerts whose problems had ended at the last check."""
        return [key for key in sent if key.startswith(KEY_PREFIX) and key not in self._since]
