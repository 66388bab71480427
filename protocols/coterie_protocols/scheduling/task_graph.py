"""The dependency graph of a run's tasks, and the expansion of deferred tasks into matrix combinations."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from coterie_protocols.clock.ops import TASKS_MAX, TaskSpec


class TaskGraph:
    """Tasks in topological order. `combinations` maps the id of each expanded task to the ids that replace it."""

    __slots__ = ("_dependents", "has_combinations", "jobs", "needs", "specs")

    def __init__(self, tasks: Iterable[TaskSpec], combinations: Mapping[str, tuple[str, ...]]) -> None:
        self.specs = {spec.id: spec for spec in tasks}
        self.has_combinations = bool(combinations)
        self.needs: dict[str, tuple[str, ...]] = {}
        jobs: dict[str, list[str]] = {}
        dependents: dict[str, list[str]] = {}
        shared: dict[tuple[str, ...], tuple[str, ...]] = {}
        for spec in self.specs.values():
            needs = tuple(
                task
                for need in spec.needs
                # A job never depends on itself, but one of its tasks may have the job's name as its id.
                for task in (need != spec.job and jobs.get(need)) or combinations.get(need) or (need,)
            )
            self.needs[spec.id] = shared.setdefault(needs, needs)  # share one tuple among the tasks of a matrix
            for need in needs:
                dependents.setdefault(need, []).append(spec.id)
            jobs.setdefault(spec.job, []).append(spec.id)
        self.jobs = {job: tuple(ids) for job, ids in jobs.items()}
        self._dependents = {need: tuple(ids) for need, ids in dependents.items()}

    def get_dependents(self, task: str) -> tuple[str, ...]:
        """Return the tasks that depend on `task`."""
        return self._dependents.get(task, ())

    def get_ancestors(self, task: str) -> Iterable[str]:
        """Return the jobs that a task depends on, directly or indirectly."""
        jobs: dict[str, None] = {}
        seen: set[int] = set()
        stack = [self.needs[task]]
        while stack:
            needs = stack.pop()
            if id(needs) not in seen:
                seen.add(id(needs))
                jobs |= dict.fromkeys(self.specs[need].job for need in needs)
                stack += [self.needs[need] for need in needs]
        return jobs


NO_TASKS = TaskGraph((), {})


@dataclass(slots=True)
class ExpandedTasks:
    """The tasks of a run after matrix expansion. `errors` has the reason for each task that could not be expanded."""

    tasks: list[TaskSpec] = field(default_factory=list[TaskSpec])
    combinations: dict[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])
    errors: dict[str, str] = field(default_factory=dict[str, str])


def expand_tasks(tasks: Iterable[TaskSpec], expansions: Mapping[str, tuple[TaskSpec, ...]]) -> ExpandedTasks:
    """Replace each task in `expansions` with its combinations, if their ids are unique and the task limit allows."""
    tasks = tuple(tasks)
    expanded, ids, count = ExpandedTasks(), {task.id for task in tasks}, len(tasks)
    for task in tasks:
        combinations = tuple(_inherit_from_job(combination, task) for combination in expansions.get(task.id, ()))
        new_ids = {combination.id for combination in combinations}
        if not combinations:
            expanded.tasks.append(task)
        elif error := _check_expansion(combinations, new_ids, ids, count - 1):
            expanded.tasks.append(task)
            expanded.errors[task.id] = error
        else:
            expanded.tasks += combinations
            expanded.combinations[task.id] = tuple(combination.id for combination in combinations)
            ids |= new_ids
            count += len(combinations) - 1
    return expanded


def _inherit_from_job(combination: TaskSpec, deferred_task: TaskSpec) -> TaskSpec:
    """Return the combination with the fields that it inherits from its deferred task."""
    conditional = deferred_task.conditional or combination.conditional
    return replace(
        combination,
        job=deferred_task.job,
        needs=deferred_task.needs,
        conditional=conditional,
        deferred=False,
        protected=deferred_task.protected or combination.protected,
    )


def _check_expansion(combinations: tuple[TaskSpec, ...], new_ids: set[str], ids: set[str], count: int) -> str:
    # A combination that reused the id of a replaced task, even its own deferred task, would inherit that task's ops.
    if len(new_ids) < len(combinations) or new_ids & ids:
        return "two tasks in the run would have the same name"
    if count + len(combinations) > TASKS_MAX:
        return (
            f"expanding it into {len(combinations)} jobs would exceed the limit of {TASKS_MAX} per run; submit the run "
            "with --placement run"
        )
    return ""
