"""Predicts the log headings of a job's steps from its plan, before step records exist."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from coterie.actions.runner.plans import RunPlanCache
from coterie.actions.runner.steps.step_context import format_raw_title
from coterie.actions.runner.steps.step_use import StepInstance
from coterie.cluster.overview.log_index import TitlePattern
from coterie.node.ports.blobs import Blobs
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
    _plans: RunPlanCache = field(init=False)

    def __post_init__(self) -> None:
        self._plans = RunPlanCache(self.blobs)

    def get_titles(self, run: str, job: str) -> Sequence[TitlePattern]:
        """Return the titles of a job's steps in order, or an empty sequence if the plan is not stored locally."""
        submitted = self.runs.get(RunId(run))
        if submitted is None or submitted.submission is None or not self.blobs.has(submitted.submission.op.plan):
            return ()
        try:
            plan = self._plans.read(submitted.submission.op.plan).submission.plan
        except BadMessage:
            return ()
        return next(
            (tuple(map(_build_title_pattern, planned.steps)) for planned in plan.jobs if planned.job == job), ()
        )


def _build_title_pattern(step: Step) -> TitlePattern:
    return TitlePattern(_EXPRESSION.sub("*", format_raw_title(StepInstance(step), "main")))
