"""Gives `docker run --rm` the exit code of its container.

The client waits for the container's removal, and Podman 4.3 answers that request with the exit code 0.
"""

import threading
from collections.abc import Mapping
from typing import Any, Final

_NEVER_RAN: Final = 125


class RemovalWaits:
    """Follows the events of one engine."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._exit_codes: dict[str, int] = {}
        self._removed: set[str] = set()

    def record(self, event: Mapping[str, Any]) -> None:
        with self._changed:
            if event["Action"] == "died":
                self._exit_codes[event["id"]] = int(event["Actor"]["Attributes"]["containerExitCode"])
            elif event["Action"] == "remove":
                self._removed.add(event["id"])
                self._changed.notify_all()

    def wait(self, container: str) -> int:
        """Wait until a container has been removed, and return its exit code."""
        with self._changed:
            self._changed.wait_for(lambda: container in self._removed)
        return self._exit_codes.get(container, _NEVER_RAN)
