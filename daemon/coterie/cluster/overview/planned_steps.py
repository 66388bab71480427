"""Predicts the log headings of a job's steps from its plan, before step records exist."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from coterie.cluster.overview.log_index import Title
from coterie.ports.blobs import Blobs
from coterie.runner.plans import Plans
from coterie.runner.steps.step_context import written_title
from coterie.runner.steps.step_use import StepUse
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import BadMessage
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.workflow.model import Step

_EXPRESSION: Final = re.compile(r"\$\{\{.*?(?:\}\}|$)", re.DOTALL)


@dataclass
class PlannedSteps:
    """Reads step titles from the run plans that are stored in `blobs`."""

    runs: RunQueries
    blobs: Blobs
    _plans: Plans = field(init=False)

    def __post_init__(self) -> None:
        self._plans = Plans(self.blobs)

    def titles(self, run: str, job: str) -> Sequence[Title]:
        """Return the titles of a job's steps in order, or an empty sequence if the plan is not stored locally."""
        submitted = self.runs.get(RunId(run))
        if submitted is None or submitted.submission is None or not self.blobs.has(submitted.submission.op.plan):
            return ()
        try:
            plan = self._plans.read(submitted.submission.op.plan).submission.plan
        except BadMessage:
            return ()
        return next((tuple(map(_title, planned.steps)) for planned in plan.jobs if planned.job == job), ())


def _title(step: Step) -> Title:
    return Title(_EXPRESSION.sub("*", written_title(StepUse(step), "main")))
