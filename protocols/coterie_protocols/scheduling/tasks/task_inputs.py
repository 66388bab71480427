"""Keeps the record of a run consistent: each task's recorded inputs must be the recorded results of its needs.

A result that arrives late can replace one that other tasks have already consumed. Each `done` therefore carries a hash
of its task's inputs, and a result whose hash no longer matches is discarded before the run is sealed. A late expansion
can also give needs to a task that ran without any, and therefore has no hash. Its `done` says so in `without_needs`,
because release 0.3.0 would discard it for any hash.
"""

import hashlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.decisions import Discard
from coterie_protocols.encoding import Value, encode
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.runs.run import Run

INPUTS_HASH_BYTES: Final = 16


@dataclass(frozen=True, slots=True)
class StartInputs:
    """What a `done` records about the inputs of its attempt."""

    digest: str = ""
    without_needs: bool = False


UNCHECKED: Final = StartInputs()
"""For a result that no change of its inputs can outdate, such as one that a rerun carries over."""


class InputHasher:
    """Hashes the current inputs of a run's tasks. It must not be used after the run has changed."""

    def __init__(self, run: Run, authority: Authority) -> None:
        self._run = run
        self._authority = authority
        self._hashes: dict[tuple[str, ...], str] = {(): ""}  # by needs, which the tasks of a matrix share

    def hash_inputs(self, task: str) -> str:
        """Return the hash of the statuses, outputs and artifacts that a task would receive. "" if it has no needs."""
        run, pending = self._run, [task]
        while pending:  # no recursion, because a chain of skipped tasks can be long
            needs = run.get_needs(pending[-1])
            if needs in self._hashes:
                pending.pop()
            elif skipped := [need for need in needs if self._is_bypassed(need) and self._lacks_hash(need)]:
                pending += skipped
            else:
                self._hashes[needs] = self._compute_hash(pending.pop())
        return self._hashes[run.get_needs(task)]

    def _lacks_hash(self, task: str) -> bool:
        return self._run.get_needs(task) not in self._hashes

    def _is_bypassed(self, task: str) -> bool:
        view = self._run.get_view(task, self._authority)
        return view.status == "skipped" and view.done is None

    def _compute_hash(self, task: str) -> str:
        results = self._run.get_need_results(self._run.specs[task], self._authority)
        jobs: dict[str, Value] = {
            job: [need.result, {name: text for name, text in need.outputs.items() if text}]
            for job, need in results.items()
        }
        indirect = [self._describe_indirect_inputs(need) for need in self._run.get_needs(task)]
        return hashlib.sha256(encode([jobs, indirect])).digest()[:INPUTS_HASH_BYTES].hex()

    def _describe_indirect_inputs(self, need: str) -> Value:
        view = self._run.get_view(need, self._authority)
        if self._is_bypassed(need):
            return self._hashes[self._run.get_needs(need)]
        if view.done is None or view.status == "cancelled":
            return None  # a cancelled task may or may not have been claimed, which changes nothing for its dependents
        return [view.done.op.inputs, [[artifact.name, artifact.blob] for artifact in view.done.op.artifacts]]


def describe_inputs(run: Run, task: str, authority: Authority) -> StartInputs:
    """Return the inputs of an attempt that starts now."""
    if run.sequence is None:
        return UNCHECKED
    digest = InputHasher(run, authority).hash_inputs(task)
    return StartInputs(digest, without_needs=not digest and task in run.replaced_tasks)


def find_stale_results(run: Run, tasks: Collection[str], authority: Authority) -> list[Discard]:
    """Return the discards for those of `tasks`, and of the deferred tasks that they replace, whose inputs changed."""
    hasher, discards = InputHasher(run, authority), dict[str, Discard]()
    for task in tasks:
        for source in iterate_with_placeholders(run, task):
            done = run.get_task_state(source, authority).done
            if done is None or not (done.op.inputs or done.op.without_needs) or run.is_decided(source, authority):
                continue
            if _shares_needs(run, task, source) and done.op.inputs != hasher.hash_inputs(task):
                discards[source] = Discard(run.id, source, done.op.claim)
    return list(discards.values())


def _shares_needs(run: Run, task: str, source: str) -> bool:
    """Return whether `source` is the task, or a deferred task with the same needs that it replaces at any depth."""
    placeholders = filter(None, map(run.replaced_tasks.get, iterate_with_placeholders(run, task)))
    return source == task or any(item.id == source and item.needs == run.specs[task].needs for item in placeholders)


def iterate_with_placeholders(run: Run, task: str) -> Iterator[str]:
    """Yield a task, and the deferred tasks that it replaces."""
    yield task
    while (placeholder := run.replaced_tasks.get(task)) is not None:
        task = placeholder.id
        yield task
