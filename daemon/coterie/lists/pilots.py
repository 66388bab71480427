"""Decides how many pilots a list gets."""

from dataclasses import dataclass
from typing import Any, Final

from coterie.lists.plan import Plan

SPARE_PILOTS: Final = 16
"""For machines that join, or that have been offline."""
PILOTS_MAX: Final = 256
DISPATCHER_STEP: Final = {"run": "echo 'this machine cannot dispatch items'; exit 1"}
"""A job must have a step, but the dispatcher runs in the daemon, which ignores it."""


@dataclass(frozen=True, slots=True)
class Fleet:
    """The machines that could run a list at its submission, and their slots for its items."""

    machines: int
    slots: int
    reserves: bool
    """Whether the list's labels ask for resources, so that each slot needs its own pilot."""

    @property
    def reservations(self) -> int:
        return self.slots if self.reserves else 0


def build_strategy(plan: Plan, items: int, fleet: Fleet, pilots_max: int = PILOTS_MAX) -> dict[str, Any]:
    """Return the `strategy` of the pilots' job.

    Even a single item needs a pilot for each machine, in case the others cannot start it. But a machine should not be
    set up, or reserve a GPU, unless it may get a try.
    """
    present = fleet.reservations or fleet.machines
    window = items * (1 + plan.retries)
    count = min(PILOTS_MAX, pilots_max, max(present, min(window, present + SPARE_PILOTS)))
    if fleet.reserves and plan.jobs:
        window = min(window, plan.jobs)
    strategy = {"fail-fast": False, "matrix": {"pilot": [f"{number + 1:03}" for number in range(count)]}}
    return {**strategy, "max-parallel": window} if window < count else strategy
