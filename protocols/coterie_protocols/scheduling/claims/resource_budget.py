"""Decides which tasks fit into this machine's unreserved resources, without letting small tasks starve large ones."""

from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from typing import Final

from coterie_protocols.resources import Resources, parse_request
from coterie_protocols.scheduling.claims.open_tasks import OpenTask

OVERTAKING_S_MAX: Final = 600.0
"""How long after the oldest task opened a smaller task may still overtake it by having a higher priority."""


class ResourceBudget:
    """The resources that are available for new claims.

    `waiting` has the open tasks that this machine could claim. The request of the oldest one is set aside, so that
    resources accumulate for it as running jobs finish. Smaller tasks can use only the remainder.
    """

    def __init__(self, available: Resources, waiting: Iterable[OpenTask], explicit_labels: AbstractSet[str]) -> None:
        self._available = available
        self._explicit_labels = explicit_labels
        self._oldest = min(
            (task for task in waiting if self.get_request(task)),
            key=lambda task: (task.opens_at, task.lamport, task.key),
            default=None,
        )

    def get_request(self, task: OpenTask) -> Resources:
        """Return the resources that the task would reserve on this machine."""
        return parse_request(task.labels, self._explicit_labels)

    def admits(self, task: OpenTask) -> bool:
        """Return whether the task may be claimed now."""
        if not task.requests_resources:
            return True
        request, oldest = self.get_request(task), self._oldest
        if oldest is None:
            return request.fits_in(self._available)
        set_aside = self.get_request(oldest)
        is_more_urgent = task.priority < oldest.priority and task.opens_at < oldest.opens_at + OVERTAKING_S_MAX
        if is_more_urgent or set_aside.fits_in(request):
            return request.fits_in(self._available)
        return request.fits_in(self._available - set_aside)
