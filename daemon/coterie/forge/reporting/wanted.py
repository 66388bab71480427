"""The statuses that a commit should have, as a function of the clock."""

import hashlib
from collections.abc import Hashable
from dataclasses import dataclass, replace
from math import inf

from coterie.cluster.interface import RunViews
from coterie.cluster.runs.fork_requests import is_withdrawn
from coterie.cluster.runs.job_names import name_task
from coterie.cluster.views import JobView, RunView
from coterie.forge.check_names import format_check_name
from coterie.forge.reporting.commit_runs import Commit, list_commit_runs
from coterie.forge.reporting.reports import STATES, JobReport, build_reports, merge_reports
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.results import OMISSIONS
from coterie_protocols.scheduling.authority.approval import APPROVAL_JOB, is_fork_request
from coterie_protocols.scheduling.runs.run import Run


@dataclass(frozen=True, slots=True)
class WantedStatuses:
    """The statuses of a workflow on a commit. `fingerprint` changes whenever the forge may need an update."""

    runs: tuple[Run, ...]
    reports: tuple[JobReport, ...]
    has_duplicate: bool
    ended_ms: float
    fingerprint: Hashable

    def compute_digest(self, commit: Commit) -> str:
        """Return a digest that is stable across restarts, or an empty string if the results are not final."""
        if self.ended_ms == inf or any(report.run.finality == "provisional" for report in self.reports):
            return ""
        return hashlib.sha256(ascii((commit, self.fingerprint)).encode()).hexdigest()[:32]


def get_ended_ms(run: Run, runs: RunQueries) -> float:
    """Return the Unix time at which a run ended, or infinity if it has not."""
    ended_ms = runs.get_ended_ms(run)
    return inf if ended_ms is None else ended_ms


def compute_wanted(commit: Commit, replica: ReplicaQueries, views: RunViews) -> WantedStatuses:
    """Combine all runs of a workflow for a commit, so that the order of reporting does not matter.

    Invalidated runs count only if there is no other run, and then only to end the statuses that they left pending.
    A withdrawn request to approve a fork's commit counts only until there is another request.
    """
    queries = replica.runs
    every_run = list_commit_runs(commit, queries, replica.coterie.repositories)
    valid = tuple(run for run in every_run if not run.invalidation)
    current = [run for run in valid if not (is_fork_request(run) and is_withdrawn(run, queries))]
    by_run = [
        (
            _describe_trigger(run, replica),
            [item if valid else item.as_unannounced() for item in _build_run_reports(run, commit, replica, views)],
        )
        for run in current or valid or every_run
    ]
    has_duplicate = 0 < len(valid) < len(every_run)
    fingerprint = tuple(
        (report.run.run, report.run.status, report.context, report.status, report.description, report.is_announced)
        for _, reports in by_run
        for report in reports
    )
    ended_ms = max((get_ended_ms(run, queries) for run in every_run), default=0)
    return WantedStatuses(valid, merge_reports(by_run), has_duplicate, ended_ms, (fingerprint, has_duplicate))


def _describe_trigger(run: Run, replica: ReplicaQueries) -> Hashable:
    """Return what a later run must share with this one to replace its results."""
    original = replica.runs.get_original(run)
    origin, provenance = original.origin, replica.coterie.repositories.get_provenance(original)
    assert origin is not None, "only submitted runs have a commit"
    # All pull requests share the ref of `pull_request_target`.
    number = provenance.pull_request if provenance and origin.event == "pull_request_target" else 0
    return origin.file, origin.event, origin.ref, number


def _build_run_reports(run: Run, commit: Commit, replica: ReplicaQueries, views: RunViews) -> tuple[JobReport, ...]:
    queries, view = replica.runs, _build_view(run, replica.runs, views)
    provenance, contexts = replica.coterie.repositories.get_provenance(queries.get_original(run)), None
    if provenance is not None and provenance.moved_as:
        contexts = {
            job.id: format_check_name(provenance.host_type, provenance.moved_as, view.event, _name_job(run, job))
            for job in view.jobs
            if not _awaits_expansion(run, job)
        }
    omitted = {job.job for job in view.jobs if job.reason in OMISSIONS}
    incomplete = {
        job.id
        for job in (view.jobs if omitted else ())
        if job.status in ("success", "skipped")
        and (job.reason in OMISSIONS or job.id not in run.specs or omitted & {*queries.get_ancestor_jobs(run, job.id)})
    }
    return build_reports(view, commit, replica.members.get_names(), contexts, incomplete)


def _name_job(run: Run, job: JobView) -> str:
    spec = run.specs.get(job.id)
    return job.id if spec is None else name_task(run, spec)


def _awaits_expansion(run: Run, job: JobView) -> bool:
    """Return whether a task stands for jobs whose names are not known yet. Nothing would ever end its status."""
    spec = run.specs.get(job.id)
    return spec is not None and spec.is_expandable and job.status not in STATES and not job.environments


def _build_view(run: Run, runs: RunQueries, views: RunViews) -> RunView:
    """Return a run as it is reported. A fork's approval holds even if the request is cancelled before its job ends."""
    view = views.run(run.id)
    if view.status == "success" or run.invalidation or not is_fork_request(run):
        return view
    if not runs.get_approval(run, APPROVAL_JOB):
        return view
    jobs = tuple(replace(job, status="success", reason=job.approval) for job in view.jobs)
    return replace(view, status="success", jobs=jobs)
