"""Predicts the large blobs that the jobs of a run will read, so that the machines that have them claim first."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import islice

from coterie.ports.blobs import Blobs
from coterie.runner.caches import get_cache_scopes
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import Cache, Submit
from coterie_protocols.clock.placement import LARGE_INPUT_BYTES, LARGE_INPUTS_MAX, LargeInput
from coterie_protocols.replica.replica import Replica
from coterie_protocols.workflow.model import Submission


def attach_large_inputs(op: Submit, submission: Submission, blobs: Blobs, replica: Replica) -> Submit:
    """Attach the source tree and the expected caches if they are large, unless the op would exceed its limits."""
    inputs = [LargeInput(op.source, blobs.get_size(op.source))] if op.source and blobs.has(op.source) else []
    inputs += predict_caches(replica.coterie.list_caches_with_tasks(), get_cache_scopes(submission), op)
    large = tuple(islice((item for item in inputs if item.size_bytes >= LARGE_INPUT_BYTES), LARGE_INPUTS_MAX))
    candidate = replace(op, large_inputs=large)
    return replace(op, large_inputs=()) if large and find_op_error(candidate) else candidate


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


def _get_job_key(task: str) -> str:
    """Return the top-level job of a task id. The ids of matrix combinations and called jobs may not be known yet."""
    return re.split("[ /]", task, maxsplit=1)[0]
