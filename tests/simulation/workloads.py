"""Generators of random submissions."""

from dataclasses import replace
from random import Random
from typing import Final, cast

from coterie_protocols.clock.ops import (
    EXECUTION_GUARANTEES,
    ConcurrencyGroup,
    ExecutionGuarantee,
    Submit,
    TaskSpec,
    TriggerKey,
)
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.workflow.planning import matrix_jobs
from coterie_protocols.workflow.planning.call_tasks import add_locks, qualify_tasks, split_call

LABELS: Final = ("linux", "arm", "gpu")
PRIORITIES: Final = (1.0, 2.0, 3.0, 3.0, 3.0, 6.0)
JOBS_MAX: Final = 6
MATRIX_JOBS_MAX: Final = 6
DEFERRED: Final = " (...)"
"""The ID suffix of a task that expands into matrix jobs."""
GROUPS: Final = ("deploy", "test")
CALL_GROUP: Final = "call"
"""The group of called workflows. Their jobs name no other group, so that deadlocks stay rare."""
CALL_DEPTH_MAX: Final = 2
TICKS: Final = tuple(TriggerKey("nightly", f"0 5 * * */{tick}") for tick in range(3))


def random_submit(rng: Random, plan: Cid, source: Cid | None, call_share: float = 0.1) -> Submit:
    """Generate a run of a few jobs with random needs, matrices, labels, calls, cleanup jobs and options."""
    if rng.random() < 0.1:
        return _submit(rng, plan, source, (TaskSpec("workflow", "workflow", (), ("linux",)),), "run")
    return _submit(rng, plan, source, _random_jobs(rng, JOBS_MAX, call_share), "job")


def _random_jobs(rng: Random, count_max: int, call_share: float) -> tuple[TaskSpec, ...]:
    tasks: list[TaskSpec] = []
    for number in range(rng.randint(1, count_max)):
        job = _random_job(rng, f"job{number}", tasks)
        tasks += [task for call in job[:2] for task in split_call(call)] if rng.random() < call_share else job
    return tuple(tasks)


def _submit(rng: Random, plan: Cid, source: Cid | None, tasks: tuple[TaskSpec, ...], placement: str) -> Submit:
    guarantee = rng.choice(("normal",) * 6 + tuple(sorted(EXECUTION_GUARANTEES)))
    return Submit(
        workflow=".github/workflows/random.yml",
        event="push",
        plan=plan,
        source=source,
        inputs={"level": str(rng.randint(1, 9))},
        priority=rng.choice(PRIORITIES),
        placement="run" if placement == "run" else "job",
        guarantee=cast(ExecutionGuarantee, guarantee),
        retries=rng.choice((0, 0, 1, 2)),
        tasks=tasks,
        group=_random_group(rng, 0.3),
        trigger_key=rng.choice(TICKS) if rng.random() < 0.25 else None,
    )


def _random_group(rng: Random, share: float) -> ConcurrencyGroup | None:
    if rng.random() >= share:
        return None
    return ConcurrencyGroup(rng.choice(GROUPS), rng.random() < 0.3, rng.choice((1, 1, 1, 100)))


def grouped_submit(plan: Cid, group: ConcurrencyGroup, *tasks: TaskSpec) -> Submit:
    """Return a submission in a concurrency group."""
    return replace(independent_submit(plan, 1), tasks=tasks or (TaskSpec("t", "t", (), ()),), group=group)


def expand_task(rng: Random, start: StartTask) -> tuple[TaskSpec, ...]:
    """Return the tasks that replace a deferred task: matrix jobs, calls or called jobs. Other tasks have none."""
    if start.role == "open":
        return qualify_tasks(
            start.task.removesuffix(matrix_jobs.DEFERRED), _random_called_jobs(rng, len(start.callers))
        )
    if start.role == "nested":
        return tuple(task for call in make_matrix_jobs(start.task, rng.randint(1, 2)) for task in split_call(call))
    is_matrix = not start.role and start.task.endswith(DEFERRED)
    return make_matrix_jobs(start.task, rng.randint(1, MATRIX_JOBS_MAX)) if is_matrix else ()


def _random_called_jobs(rng: Random, depth: int) -> tuple[TaskSpec, ...]:
    jobs = _random_jobs(rng, 3, call_share=0.2 if depth + 1 < CALL_DEPTH_MAX else 0.0)
    groups = [ConcurrencyGroup(CALL_GROUP, rng.random() < 0.3)] if not depth and rng.random() < 0.4 else []
    return add_locks((replace(job, group=None, protected=rng.random() < 0.3) for job in jobs), groups)


def make_matrix_jobs(task: str, count: int) -> tuple[TaskSpec, ...]:
    """Return the matrix jobs that replace a deferred task."""
    job = task.removesuffix(DEFERRED)
    return tuple(TaskSpec(f"{job} ({index})", job, (), (), fail_fast=count > 3) for index in range(count))


def _random_job(rng: Random, job: str, earlier: list[TaskSpec]) -> list[TaskSpec]:
    jobs = list(dict.fromkeys(task.job for task in earlier if task.role != "open"))
    needed = set(rng.sample(jobs, min(len(jobs), rng.choice((0, 1, 1, 2)))))
    needs = tuple(sorted(needed)) if rng.random() < 0.5 else tuple(task.id for task in earlier if task.job in needed)
    labels = tuple(rng.sample(LABELS, rng.choice((0, 1, 1, 2))))
    combinations = rng.choice((1, 1, 1, rng.randint(2, MATRIX_JOBS_MAX)))
    deferred = combinations == 1 and rng.random() < 0.3
    is_cleanup = rng.random() < 0.15
    spec = TaskSpec(
        id=job + DEFERRED * deferred,
        job=job,
        needs=needs,
        labels=labels,
        conditional=is_cleanup or rng.random() < 0.1,
        always=is_cleanup,
        after_failure=is_cleanup and rng.random() < 0.3,
        continue_on_error=rng.random() < 0.2,
        fail_fast=combinations > 1 and rng.random() < 0.5,
        max_parallel=rng.choice((0, 1, 2)) if combinations > 1 else 0,
        deferred=deferred,
        group=None if deferred else _random_group(rng, 0.1),
    )
    return [spec] if combinations == 1 else [replace(spec, id=f"{job} ({index})") for index in range(combinations)]


def independent_submit(plan: Cid, count: int) -> Submit:
    """Return a submission of `count` independent jobs."""
    tasks = tuple(TaskSpec(f"job{number}", f"job{number}", (), ()) for number in range(count))
    return Submit("many.yml", "push", plan, None, {}, 3.0, "job", "normal", 0, tasks)
