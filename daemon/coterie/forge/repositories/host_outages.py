"""Limits how long the changes of a repository wait for the host of a called workflow."""

from dataclasses import dataclass, field
from typing import Final

import trio

RETRY_S_MAX: Final = 120.0
"""How long polls try again after a host's first failure. The other workflows of the same change wait as well."""
OUTAGE_MEMORY_S: Final = 3600.0
"""How long after its last failure a longer outage counts as ongoing, so that not every push waits for it again."""


@dataclass(slots=True)
class HostOutages:
    """By host, the time of the first failure of a short outage, and of the last failure of a long one."""

    _short: dict[str, float] = field(default_factory=dict[str, float])
    _long: dict[str, float] = field(default_factory=dict[str, float])

    def record(self, host: str) -> bool:
        """Record a temporary failure, and return whether the next poll should try again."""
        now = trio.current_time()
        self._long = {name: at for name, at in self._long.items() if now - at < OUTAGE_MEMORY_S}
        if host not in self._long and now - self._short.setdefault(host, now) < RETRY_S_MAX:
            return True
        self._short.pop(host, None)
        self._long[host] = now
        return False

    def forget_short(self) -> None:
        """Record that no change waits for a host any more."""
        self._short.clear()
