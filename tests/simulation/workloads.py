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
from coterie_protocols.encoding import Cid

LABELS: Final = ("linux", "arm", "gpu")
PRIORITIES: Final = (1.0, 2.0, 3.0, 3.0, 3.0, 6.0)
JOBS_MAX: Final = 6
MATRIX_JOBS_MAX: Final = 6
DEFERRED: Final = " (...)"
"""The ID suffix of a task that expands into matrix jobs."""
GROUPS: Final = ("deploy", "test")
TICKS: Final = tuple(TriggerKey("nightly", f"0 5 * * */{tick}") for tick in range(3))


def random_submit(rng: Random, plan: Cid, source: Cid | None) -> Submit:
    """Generate a run of a few jobs with random needs, matrices, labels and options."""
    if rng.random() < 0.1:
        return _submit(rng, plan, source, (TaskSpec("workflow", "workflow", (), ("linux",)),), "run")
    tasks: list[TaskSpec] = []
    for number in range(rng.randint(1, JOBS_MAX)):
        tasks += _random_job(rng, f"job{number}", tasks)
    return _submit(rng, plan, source, tuple(tasks), "job")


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


def make_matrix_jobs(task: str, count: int) -> tuple[TaskSpec, ...]:
    """Return the matrix jobs that replace a deferred task."""
    job = task.removesuffix(DEFERRED)
    return tuple(TaskSpec(f"{job} ({index})", job, (), (), fail_fast=count > 3) for index in range(count))


def _random_job(rng: Random, job: str, earlier: list[TaskSpec]) -> list[TaskSpec]:
    jobs = list(dict.fromkeys(task.job for task in earlier))
    needed = set(rng.sample(jobs, min(len(jobs), rng.choice((0, 1, 1, 2)))))
    needs = tuple(sorted(needed)) if rng.random() < 0.5 else tuple(task.id for task in earlier if task.job in needed)
    labels = tuple(rng.sample(LABELS, rng.choice((0, 1, 1, 2))))
    combinations = rng.choice((1, 1, 1, rng.randint(2, MATRIX_JOBS_MAX)))
    deferred = combinations == 1 and rng.random() < 0.3
    spec = TaskSpec(
        id=job + DEFERRED * deferred,
        job=job,
        needs=needs,
        labels=labels,
        conditional=rng.random() < 0.2,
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
