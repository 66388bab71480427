"""The names under which people see the jobs of a run. Commands and routes identify a job by its ID.

A job is shown by ID with `--placement run`. Only an ID has the suffix ` (...)` of a job that is yet to be expanded.
"""

from collections import Counter
from collections.abc import Sequence

from coterie.formats.short_names import hide_placeholder
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.names import CALL_SEPARATOR
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.planning.task_specs import GATE_SUFFIX, strip_placeholder


def name_task(run: Run, spec: TaskSpec) -> str:
    """Return the display name of a task's job, preceded by those of its callers."""
    return CALL_SEPARATOR.join(item.name or _derive_name(item) for item in _list_path(run, spec))


def name_tasks(run: Run, specs: Sequence[TaskSpec]) -> dict[str, str]:
    """Return the name to show for each task, by ID. A name that several tasks share is followed by the ID."""
    names = {
        spec.id: name_task(run, spec) if any(item.name for item in _list_path(run, spec)) else _format_id(spec)
        for spec in specs
    }
    counts = Counter(names.values())
    return {id_: name if counts[name] == 1 or name == id_ else f"{name} [{id_}]" for id_, name in names.items()}


def _format_id(spec: TaskSpec) -> str:
    """Return the ID of a task's job. The only placeholder that has matrix values is a gate, and its name says so."""
    job = strip_placeholder(spec.id)
    if job == spec.job:
        return job
    return job + GATE_SUFFIX if spec.deferred and job != spec.id else hide_placeholder(spec.id)


def _list_path(run: Run, spec: TaskSpec) -> tuple[TaskSpec, ...]:
    return (*(run.specs[caller] for caller in spec.callers), spec)


def _derive_name(spec: TaskSpec) -> str:
    """Return the key and the matrix values of a job, without its callers."""
    values = strip_placeholder(spec.id).removeprefix(spec.job) if spec.id.startswith(spec.job) else ""
    return spec.job.rpartition(CALL_SEPARATOR)[2] + values
