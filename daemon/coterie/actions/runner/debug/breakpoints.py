"""Matches the names that users give for breakpoints against the steps of a workflow."""

from coterie.actions.runner.steps.step_context import format_raw_title
from coterie.actions.runner.steps.step_use import StepInstance
from coterie_protocols.workflow.model import Step


def matches_step(name: str, step: Step, title: str) -> bool:
    """Return whether `name` is the step's ID, or its title before or after evaluation. Case is ignored.

    The `Run` that starts the title of an unnamed step is optional.
    """
    titles = (title, get_title(step))
    commands = () if step.name else (title.removeprefix("Run ") for title in titles)
    return normalize_name(name) in map(normalize_name, (step.id, *titles, *commands))


def get_title(step: Step) -> str:
    return format_raw_title(StepInstance(step), "main")


def normalize_name(name: str) -> str:

    return " ".join(name.casefold().split())
