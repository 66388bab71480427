"""The dependency graph of a run's tasks, and the expansion of deferred tasks into matrix combinations."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Final

from coterie_protocols.clock.ops import TASKS_MAX, TaskSpec

EXPANSION_DEPTH_MAX: Final = 32
"""Each of the 10 levels of reusable workflows takes up to two nested expansions."""


class TaskGraph:
    """Tasks in topological order. `combinations` maps the id of each expanded task to the ids that replace it."""

    __slots__ = ("_dependents", "combinations", "has_calls", "jobs", "locks", "needs", "opened_calls", "specs")

    def __init__(self, tasks: Sequence[TaskSpec], combinations: Mapping[str, tuple[str, ...]]) -> None:
        self.specs = {spec.id: spec for spec in tasks}
        self.combinations = combinations
        self.has_calls = any(spec.role for spec in tasks)
        self.opened_calls = {opening: call.id for opening, call in _pair_calls(tasks).items()}
        self.locks: dict[tuple[str, ...], list[str]] = {}
        """The `lock` tasks of each call, by the `callers` of its tasks."""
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
                if task in self.needs  # a malicious expansion may have removed the job
            )
            if spec.role == "lock":
                self.locks.setdefault(spec.callers, []).append(spec.id)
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


def _pair_calls(tasks: Sequence[TaskSpec]) -> dict[str, TaskSpec]:
    """Map each `open` task to its `close` task."""
    return {first.id: second for first, second in pairwise(tasks) if (first.role, second.role) == ("open", "close")}


NO_TASKS = TaskGraph((), {})


@dataclass(slots=True)
class ExpandedTasks:
    """The tasks of a run after expansion.

    `placeholders` has every task that could be expanded, and `replaced` the placeholder that produced each new task.
    `combinations` has the tasks that finally replace each placeholder, and `errors` the reason for each placeholder
    that could not be expanded.
    """

    tasks: list[TaskSpec] = field(default_factory=list[TaskSpec])
    placeholders: dict[str, TaskSpec] = field(default_factory=dict[str, TaskSpec])
    replaced: dict[str, TaskSpec] = field(default_factory=dict[str, TaskSpec])
    combinations: dict[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])
    errors: dict[str, str] = field(default_factory=dict[str, str])


def expand_tasks(tasks: Sequence[TaskSpec], get_expansion: Callable[[str], tuple[TaskSpec, ...]]) -> ExpandedTasks:
    """Replace each deferred task with its expansion, if the new ids are unique and the task limit allows."""
    expanded, ids, count = ExpandedTasks(), {task.id for task in tasks}, len(tasks)

    def add_tasks(siblings: Sequence[TaskSpec], depth: int) -> None:
        nonlocal count
        calls = _pair_calls(siblings)
        for task in siblings:
            children: tuple[TaskSpec, ...] = ()
            if task.is_expandable and depth < EXPANSION_DEPTH_MAX:
                expanded.placeholders[task.id] = task
                children = tuple(_adopt(child, task, calls.get(task.id)) for child in get_expansion(task.id))
            new_ids = {child.id for child in children}
            if children and (error := _check_expansion(children, new_ids, ids, count - 1)):
                expanded.errors[task.id], children = error, ()
            if not children:
                expanded.tasks.append(task)
                continue
            ids.update(new_ids)
            count += len(children) - 1
            expanded.replaced |= dict.fromkeys(new_ids, task)
            start = len(expanded.tasks)
            add_tasks(children, depth + 1)
            expanded.combinations[task.id] = tuple(leaf.id for leaf in expanded.tasks[start:])

    add_tasks(tasks, 0)
    return expanded


def _adopt(child: TaskSpec, placeholder: TaskSpec, call: TaskSpec | None) -> TaskSpec:
    """Place a task of an expansion in the graph. It also needs everything that its placeholder needed."""
    if not placeholder.role:
        return _inherit_from_job(child, placeholder)
    child = replace(child, needs=tuple(dict.fromkeys((*placeholder.needs, *child.needs))))
    if call is None:
        return replace(
            child, callers=placeholder.callers, protected=placeholder.protected, unprotected=placeholder.unprotected
        )
    protected = child.protected and call.protected and child.environment not in call.unprotected
    return replace(child, callers=(*placeholder.callers, call.id), protected=protected, unprotected=call.unprotected)


def _inherit_from_job(combination: TaskSpec, deferred_task: TaskSpec) -> TaskSpec:
    """Return the combination with the fields that it inherits from its deferred task."""
    conditional = deferred_task.conditional or combination.conditional
    return replace(
        combination,
        job=deferred_task.job,
        needs=deferred_task.needs,
        conditional=conditional,
        deferred=False,
        always=deferred_task.always,
        after_failure=deferred_task.after_failure,
        role="",
        callers=deferred_task.callers,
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
