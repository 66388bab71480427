"""Predicts the large blobs that the jobs of a run will read, so that the machines that have them claim first."""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from coterie.actions.runner.caches import get_cache_scopes
from coterie.node.ports.blobs import Blobs
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import Cache, Submit
from coterie_protocols.clock.placement import (
    LARGE_INPUT_BYTES,
    LARGE_INPUTS_MAX,
    READ_PATTERN_CHARS_MAX,
    READS_MAX,
    ExpectedRead,
    LargeInput,
)
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.workflow.model import PlannedJob, Step, Submission
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction, read_reference

_CACHE_ACTIONS: Final = ("actions/cache", "actions/cache/restore", "actions/cache/save")
_EXPRESSION: Final = re.compile(r"\$\{\{.*?(?:\}\}|$)", re.DOTALL)


def attach_large_inputs(op: Submit, submission: Submission, blobs: Blobs, replica: ReplicaQueries) -> Submit:
    """Attach the large source tree and caches, and the expected reads, unless the op would exceed its limits."""
    inputs = [LargeInput(op.source, blobs.get_size(op.source))] if op.source and blobs.has(op.source) else []
    caches = predict_caches(replica.coterie.list_caches_with_tasks(), get_cache_scopes(submission), op)
    inputs += share_caches(list(caches), submission.plan.jobs)
    large = tuple(islice((item for item in inputs if item.size_bytes >= LARGE_INPUT_BYTES), LARGE_INPUTS_MAX))
    reads = tuple(dict.fromkeys(predict_reads(submission.plan.jobs)))[:READS_MAX]
    candidate = replace(op, large_inputs=large, reads=reads)
    return replace(op, large_inputs=(), reads=()) if (large or reads) and find_op_error(candidate) else candidate


def predict_caches(saved: Iterable[tuple[Cache, str]], scopes: tuple[str, ...], op: Submit) -> Iterator[LargeInput]:
    """Yield the caches that the jobs will probably restore. `saved` pairs caches with their tasks, newest first.

    A key is evaluated only when its step runs, so the prediction is what the same job saved last for the same paths.
    """
    jobs = {_get_job_key(task.id) for task in op.tasks}
    readable = [(cache, task) for cache, task in saved if cache.scope in scopes and _get_job_key(task) in jobs]
    seen = set[tuple[str, str]]()
    for cache, task in sorted(readable, key=lambda item: scopes.index(item[0].scope)):
        if (task, cache.version) not in seen:
            seen.add((task, cache.version))
            yield LargeInput(cache.blob, cache.size_bytes, task)


def share_caches(predicted: Sequence[LargeInput], jobs: Iterable[PlannedJob]) -> Iterator[LargeInput]:
    """Yield the predictions, and extend them to jobs with the same cache steps, since only one job saves a key."""
    yield from predicted
    steps = {job.id: _describe_cache_steps(job) for job in jobs} if predicted else {}
    savers = dict.fromkeys(item.task for item in predicted)
    saver_by_steps = {steps[task]: task for task in reversed(savers) if steps.get(task)}
    for task, description in steps.items():
        if task not in savers and (saver := saver_by_steps.get(description)):
            yield from (replace(item, task=task) for item in predicted if item.task == saver)


def _describe_cache_steps(job: PlannedJob) -> str:
    """Return a text that is equal for jobs that probably use the same caches, and empty for a job without any."""
    steps = set[str]()
    for step in job.steps:
        if _get_action(step) in _CACHE_ACTIONS:
            steps.add(repr((step.with_.get("path"), step.with_.get("key"))))
        elif any("cache" in name for name in (_get_action(step), *step.with_)):
            steps.add(repr((_get_action(step), sorted(step.with_.items()))))
    text = "".join(sorted(steps))
    return text + "".join(repr(value) for name, value in job.matrix.items() if f"matrix.{name}" in text)


def predict_reads(jobs: Iterable[PlannedJob]) -> Iterator[ExpectedRead]:
    """Yield the artifacts and caches that the steps may read from earlier jobs. An expression matches any text."""
    for job in {job.job: job for job in jobs if job.needs_jobs}.values():
        for step in job.steps:
            action, inputs = _get_action(step), step.with_
            if action == "actions/download-artifact" and "run-id" not in inputs:
                kind = "artifact" if inputs.get("name") or "artifact-ids" in inputs else "artifacts"
                template = inputs.get("name") or inputs.get("pattern") or "*"
            elif action in _CACHE_ACTIONS and not action.endswith("/save") and inputs.get("lookup-only") != "true":
                kind, template = "cache", inputs.get("key", "")
            else:
                continue
            yield ExpectedRead(job.job, kind, _EXPRESSION.sub("*", template)[:READ_PATTERN_CHARS_MAX])


def _get_action(step: Step) -> str:
    reference = read_reference(step.uses or "")
    return reference.key if isinstance(reference, RepositoryAction) else step.uses or ""


def _get_job_key(task: str) -> str:
    """Return the top-level job of a task id. The ids of matrix combinations and called jobs may not be known yet."""
    return re.split("[ /]", task, maxsplit=1)[0]
