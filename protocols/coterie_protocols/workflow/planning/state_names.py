"""Finds the name of a job's state. Its writers queue before they start, so the plan must have it."""

import re
from collections.abc import Iterable

from coterie_protocols.names import STATE_ACTION, STATE_NAME_PATTERN, STATE_NAME_RULE
from coterie_protocols.workflow.expressions.values import to_text
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.planning.static_values import EvaluationFailed, StaticEvaluator
from coterie_protocols.workflow.syntax.parser import JobFile


def find_name_template(steps: Iterable[Step]) -> str | None:
    for step in steps:
        if step.uses and step.uses.lower().startswith(f"{STATE_ACTION}@"):
            return next((text for key, text in step.with_.items() if key.lower() == "name"), None)
    return None


def evaluate_state_name(static: StaticEvaluator, job: JobFile) -> str:
    """Return "" if the job has no named state. Raise EvaluationFailed or NeedsUnavailable."""
    template = find_name_template(job.steps)
    if template is None:
        return ""
    location = job.nodes["steps"]
    try:
        name = to_text(static.evaluate_template(template, location))
    except EvaluationFailed:
        problem = "the state's name must be known before the job starts: use github, inputs, vars, needs or matrix"
        raise static.report_error(location, problem) from None
    if not re.fullmatch(STATE_NAME_PATTERN, name):
        raise static.report_error(location, f"{name!r} is not a valid name for a state: {STATE_NAME_RULE}")
    return name
