"""Measures how long workflows and their jobs wait for a machine, and how long they run."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from statistics import median
from typing import Final, NamedTuple

import trio

from coterie.cluster.overview.insights.sources import Sources
from coterie.cluster.overview.insights.views import SampleView, TimingsView, TrendView, WorkflowTimingsView
from coterie.cluster.overview.run_index import IndexEntry
from coterie.cluster.runs.job_names import name_tasks
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.authority.approval import get_gate, is_fork_request
from coterie_protocols.scheduling.tasks.task_inputs import iterate_with_placeholders

SAMPLES_MAX: Final = 20
WORKFLOWS_MAX: Final = 20
JOBS_SHOWN: Final = 30


class JobTimes(NamedTuple):
    """When a job's dependencies and approvals were complete, when it started, and when it ended."""

    job: str
    ready_ms: int
    started_ms: int
    ended_ms: int


async def measure_timings(sources: Sources, repository: str) -> TimingsView:
    """Return the trends of the most recently used workflows. Reruns and cancelled runs are partial, and left out."""
    selected = defaultdict[str, list[IndexEntry]](list)
    for entry in sources.iter_repository(repository):
        is_whole = entry.status in ("success", "failure") and entry.origin.rerun is None
        if is_whole and not entry.origin.is_trial and not is_fork_request(entry.run):
            selected[entry.workflow_key].append(entry)
    workflows: list[WorkflowTimingsView] = []
    for name, entries in list(selected.items())[:WORKFLOWS_MAX]:
        totals, jobs = list[SampleView](), defaultdict[str, list[SampleView]](list)
        names: dict[str, str] = {}
        for entry in reversed(entries[:SAMPLES_MAX]):
            await trio.lowlevel.checkpoint()
            if times := list(_iter_job_times(entry, sources.runs)):
                totals.append(build_sample(entry.run.id, times))
            names |= name_tasks(entry.run, [entry.run.specs[item.job] for item in times])
            for item in times:
                jobs[item.job].append(build_sample(entry.run.id, [item]))
        if totals:
            trends = sorted((build_trend(names[job], jobs[job]) for job in jobs), key=_get_total_s, reverse=True)
            workflows.append(WorkflowTimingsView(build_trend(name, totals), tuple(trends[:JOBS_SHOWN])))
    return TimingsView(repository, tuple(sorted(workflows, key=lambda view: _get_total_s(view.total), reverse=True)))


def measure_duration_s(entry: IndexEntry, runs: RunQueries, ended_ms: int) -> float:
    """Return how long a finished run took, without the time in which it only waited for approval."""
    if any(map(get_gate, entry.run.deferred.values())) and (times := list(_iter_job_times(entry, runs))):
        sample = build_sample(entry.run.id, times)
        return sample.queue_s + sample.run_s
    return max(ended_ms - entry.origin.submitted_ms, 0) / 1000


def _iter_job_times(entry: IndexEntry, runs: RunQueries) -> Iterator[JobTimes]:
    """Yield the jobs that ran steps in this run. An approval is the result of the placeholder that a job replaces."""
    run, submitted_ms = entry.run, entry.origin.submitted_ms
    for spec in run.specs.values():
        done = None if spec.deferred else runs.get_result(run, spec.id)
        if done is None or done.op.steps is None or done.op.ended_ms < submitted_ms:
            continue
        predecessors = (*run.get_ancestor_tasks(spec.id), spec.id)
        awaited = {task for other in predecessors for task in iterate_with_placeholders(run, other)} - {spec.id}
        ends = (result.op.ended_ms for task in awaited if (result := runs.get_result(run, task)))
        started_ms = done.op.started_ms  # the times come from the clocks of several machines
        yield JobTimes(spec.id, min(max([submitted_ms, *ends]), started_ms), started_ms, done.op.ended_ms)


def build_sample(run: str, jobs: Sequence[JobTimes]) -> SampleView:
    """A run is running while any of its jobs is, and queued while none is running but one is ready."""
    running_ms = _measure_union((job.started_ms, job.ended_ms) for job in jobs)
    active_ms = _measure_union((job.ready_ms, job.ended_ms) for job in jobs)
    return SampleView(run, (active_ms - running_ms) / 1000, running_ms / 1000)


def _measure_union(intervals: Iterable[tuple[int, int]]) -> int:
    total = covered = 0
    for start, end in sorted(intervals):
        total += max(0, end - max(start, covered))
        covered = max(covered, end)
    return total


def build_trend(name: str, samples: Sequence[SampleView]) -> TrendView:
    earlier, newer = samples[: len(samples) // 2], samples[len(samples) // 2 :]
    return TrendView(
        name,
        median(sample.queue_s for sample in newer),
        median(sample.run_s for sample in newer),
        median(sample.queue_s for sample in earlier) if earlier else None,
        median(sample.run_s for sample in earlier) if earlier else None,
        tuple(samples),
    )


def _get_total_s(trend: TrendView) -> float:
    return trend.queue_s + trend.run_s
