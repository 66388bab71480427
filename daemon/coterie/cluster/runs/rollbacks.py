"""Recognizes the reruns that return an environment to an earlier state."""

from itertools import islice
from typing import Final

from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.runs.run import Run

NEWER_INSPECTED_MAX: Final = 50
"""How many runs of the workflow before a rerun are searched for a deployment. Each has to be loaded."""


def is_rollback(run: Run, runs: RunQueries) -> bool:
    """Return whether a rerun repeats a deployment that a newer run of its workflow had replaced."""
    origin = run.origin
    if origin is None or origin.is_trial or origin.rerun is None or (previous := runs.get(origin.rerun.run)) is None:
        return False
    tasks = runs.select_tasks_to_rerun(previous, origin.rerun)
    names = {
        name for attempt in (previous, run) for task, name in _map_deployed(attempt, runs).items() if task in tasks
    }
    first = runs.get_original(run).origin
    newer = (
        other
        for other in reversed(runs.all if names else ())
        if other.origin and other.origin.file == origin.file and other.origin.submitted_ms < origin.submitted_ms
        if first and (other_first := runs.get_original(other).origin) and other_first.submitted_ms > first.submitted_ms
    )
    return any(names.intersection(_map_deployed(other, runs).values()) for other in islice(newer, NEWER_INSPECTED_MAX))


def _map_deployed(run: Run, runs: RunQueries) -> dict[str, str]:
    """Return the environment of each task that has deployed successfully."""
    specs = (spec for spec in run.specs.values() if spec.environment)
    return {spec.id: spec.environment for spec in specs if runs.get_task(run, spec.id).status == "success"}
