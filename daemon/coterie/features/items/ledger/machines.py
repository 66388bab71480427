"""Sets aside a machine whose failures are its own fault, such as one that a site has blocked."""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from coterie_protocols.backoff import compute_backoff

OWN_FAILURES_MAX: Final = 5
ASIDE_S_MIN: Final = 60.0
ASIDE_S_MAX: Final = 1800.0


class Failure(NamedTuple):
    """A failed try. All failures of a machine between two of its successes have the same `streak`."""

    machine: str
    streak: int


@dataclass(slots=True)
class _Standing:
    streak: int = 0
    own_failures: int = 0
    """The failures of the current streak whose items have since succeeded elsewhere."""
    times_aside: int = 0
    """Since its last success."""
    aside_until: float = -inf

    def end_streak(self) -> None:
        self.streak += 1
        self.own_failures = 0


class Machines:
    def __init__(self) -> None:
        self._standings = defaultdict[str, _Standing](_Standing)
        self.ever_aside: list[str] = []

    def record_failure(self, machine: str) -> Failure:
        return Failure(machine, self._standings[machine].streak)

    def record_success(self, machine: str, earlier: Iterable[Failure], now: float) -> None:
        """`earlier` has the failures of the item that has now succeeded."""
        self._standings[machine].end_streak()
        self._standings[machine].times_aside = 0
        for failure in dict.fromkeys(earlier):
            standing = self._standings[failure.machine]
            if standing.streak == failure.streak:
                standing.own_failures += 1
                if standing.own_failures == OWN_FAILURES_MAX:
                    self._set_aside(failure.machine, now)

    def _set_aside(self, machine: str, now: float) -> None:
        standing = self._standings[machine]
        standing.aside_until = now + compute_backoff(standing.times_aside, ASIDE_S_MIN, ASIDE_S_MAX)
        standing.times_aside += 1
        standing.end_streak()
        if machine not in self.ever_aside:
            self.ever_aside.append(machine)

    def select_usable(self, machines: Iterable[str], now: float) -> set[str]:
        """Return those that are not set aside. If all are, waiting would not help, so all are tried again."""
        present = set(machines)
        return {machine for machine in present if self._standings[machine].aside_until <= now} or present

    def find_next_return(self, now: float) -> float:
        returns = (standing.aside_until for standing in self._standings.values())
        return min((time for time in returns if time > now), default=inf)
