"""Keeps the parallel jobs of a run that was claimed as one task within the resources that the claim reserved."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Self

from coterie_protocols.resources import Resources, parse_request
from coterie_protocols.workflow.model import PlannedJob, Submission
from coterie_protocols.workflow.planning.run_options import will_run


@dataclass(frozen=True, slots=True)
class Reservation:
    """The resources that the jobs of a run share. The machine's `explicit_labels` request nothing."""

    total: Resources
    explicit_labels: frozenset[str] = frozenset()

    @classmethod
    def for_run(cls, submission: Submission, explicit_labels: frozenset[str]) -> Self:
        """Return what the claim reserved: the largest amount of each resource that any job requests."""
        labels = (label for job in submission.plan.jobs if will_run(job, submission.options) for label in job.labels)
        return cls(parse_request(labels, explicit_labels), explicit_labels)

    def admits(self, job: PlannedJob, running: Iterable[PlannedJob]) -> bool:
        """Return whether a job may start beside the running ones.

        A job whose labels were unknown at submission may request more than the total. It then uses all of it.
        """
        request = parse_request(job.labels, self.explicit_labels)
        if not request:
            return True
        used = sum((parse_request(other.labels, self.explicit_labels) for other in running), Resources())
        return not used or request.fits_in(self.total - used)
