"""Weighs the time to download a job's large inputs against the wait for a machine that has them.

Nobody knows when a busy machine will have a free slot, so two rules take the place of a prediction:

- While a download is running, the job could not start here anyway. Leaving it unclaimed costs nothing, and it goes to
  whichever comes first: a slot elsewhere, or the end of the download.
- A download that only the job itself would start is postponed for as long as it would take, if a candidate has the
  blob. The job then starts at most twice as late as with the better choice.

Only the time of a claim depends on the estimates, so members need not agree on them.
"""

from collections.abc import Collection, Container
from dataclasses import dataclass
from typing import Final

from coterie_protocols.identity import PeerId

TRANSFER_DELAY_S_MAX: Final = 120.0
"""The longest delay of a claim because of downloads."""
TURN_DELAY_S_MAX: Final = 5.0
"""The longest wait for candidates with a free slot, which may or may not have the inputs."""
SHORT_TRANSFER_S_MAX: Final = 5.0
"""A download of at most this duration costs less than sharing a machine with another job of the run."""
FIRST_ESTIMATE_S: Final = 1.0
"""The delay until the shell has reported an estimate, which normally takes no time."""


@dataclass(frozen=True, slots=True)
class MissingInput:
    """A large input that this peer lacks. `holder` produced it.

    `delay_s` is the expected duration of its download or, while that is running, the time from the opening of the task
    to the download's expected end.
    """

    holder: PeerId
    delay_s: float = FIRST_ESTIMATE_S
    is_running: bool = True
    is_estimated: bool = False


def is_short_transfer(missing: Collection[MissingInput]) -> bool:
    """Return whether the inputs are known to arrive soon."""
    return all(item.is_estimated for item in missing) and sum(item.delay_s for item in missing) <= SHORT_TRANSFER_S_MAX


def compute_transfer_delay(
    missing: Collection[MissingInput], rank_delay_s: float, turn_s: float, others: Container[PeerId]
) -> float:
    """Return the claim delay of a peer that lacks inputs, given that other candidates exist.

    `rank_delay_s` is its delay without downloads, and `turn_s` the time in which all free candidates have had a turn.
    """
    transfer_s = sum(item.delay_s for item in missing)
    avoidable_s = sum(item.delay_s for item in missing if item.is_running or item.holder in others)
    return rank_delay_s + max(min(transfer_s, turn_s, TURN_DELAY_S_MAX), min(avoidable_s, TRANSFER_DELAY_S_MAX))
