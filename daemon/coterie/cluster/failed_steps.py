"""Finds why a job failed: the step, and the error that it pointed out. Has both in few words."""

from collections.abc import Iterable

from coterie.cluster.views import JobStepsView, StepView
from coterie_protocols.scheduling.step_records import Annotation


def failed_step(job: str, records: Iterable[JobStepsView]) -> StepView | None:
    """The first step of a job that failed; None where no record says so."""
    steps = (step for each in records if each.id == job for step in each.steps)
    return next((step for step in steps if step.conclusion == "failure"), None)


def error_in(step: StepView) -> Annotation | None:
    """The first error that names a file, or else one that says more than why the step failed."""
    errors = [each for each in step.annotations if each.level == "error" and each.message]
    named = [each for each in errors if each.file]
    return next(iter(named or [each for each in errors if each.message != step.reason]), None)


def shortened(text: str, chars_max: int) -> str:
    """The text, cut where it is longer."""
    return text if len(text) <= chars_max else f"{text[: chars_max - 1]}…"


def one_line(text: str, chars_max: int) -> str:
    """The text on one line, cut where it is longer."""
    return shortened(" ".join(text.split()), chars_max)
