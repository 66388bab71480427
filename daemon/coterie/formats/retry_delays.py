"""The delay between the tries of a command."""

from typing import Final

from coterie_protocols.backoff import compute_backoff

RETRY_S_MIN: Final = 0.5
RETRY_S_MAX: Final = 30.0


def compute_retry_delay(failures: int) -> float:
    return compute_backoff(failures - 1, RETRY_S_MIN, RETRY_S_MAX)
