"""Determines why a job is waiting or was skipped.

Functions that the CLI shares with the daemon take JSON documents, because `cluster.views` is slow to import.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from coterie.formats.humanize import format_names
from coterie.formats.short_names import hide_placeholder

if TYPE_CHECKING:
    from coterie.cluster.views import JobView
    from coterie.formats.documents import JobDocument, RunDocument

NOT_STARTED: Final = frozenset({"queued", "waiting"})
UNSUCCESSFUL: Final = frozenset({"failure", "cancelled", "skipped"})


def find_blocked_jobs(jobs: "Sequence[JobView]") -> "list[JobView]":
    """Return the jobs that are waiting for something other than another job of the same run. Spares are not."""
    jobs = [job for job in jobs if not job.is_spare]
    unfinished = {name for job in jobs if job.status in ("running", *NOT_STARTED) for name in (job.id, job.job)}
    return [job for job in jobs if job.status in NOT_STARTED and unfinished.isdisjoint(job.needs)]


def is_waiting_for_approval(run: "RunDocument") -> bool:
    """Return whether the run cannot make progress until someone approves a job."""
    is_active = any(job["status"] in ("queued", "running") for job in run["jobs"])
    return not is_active and any(job.get("approvers") for job in run["jobs"])


def explain_waiting(job: "JobDocument", jobs: "Sequence[JobDocument]", names: Mapping[str, str]) -> str:
    """Explain why a job has not started. `jobs` are all jobs of its run; `names` maps peer IDs to member names."""
    if rejections := describe_rejections(job, names):
        return "\n".join(("no machine may run it:", *rejections))
    if job["status"] != "waiting":
        return job["reason"] or "about to be claimed"
    if unfinished := [other for other in _find_dependencies(job, jobs) if other["ended_at"] is None]:
        return f"waiting for {_format_jobs(unfinished)}"
    return job["reason"] or "waiting for its dependencies"


def explain_skipped(job: "JobDocument", jobs: "Sequence[JobDocument]") -> str:
    """Explain why a job was skipped. `jobs` are all jobs of its run."""
    if job["reason"]:
        return job["reason"]
    unsuccessful = [other for other in _find_dependencies(job, jobs) if other["status"] in UNSUCCESSFUL]
    return (
        f"its dependencies did not succeed: {_format_jobs(unsuccessful)}"
        if unsuccessful
        else "its `if` condition was false"
    )


def describe_rejections(job: "JobDocument", names: Mapping[str, str]) -> list[str]:
    """Return one line for each reason why members cannot run the job, with the names of those members."""
    return [
        f"{format_names([names.get(peer, peer) for peer in obstacle['peers']], obstacle['count'])}: {obstacle['why']}"
        for obstacle in job.get("refused_by", ())
    ]


def _find_dependencies(job: "JobDocument", jobs: "Sequence[JobDocument]") -> "list[JobDocument]":
    """Return the jobs in the job's `needs`. The key of a matrix job matches all of its combinations."""
    needs = set(job["needs"])
    return [other for other in jobs if other["id"] in needs or other["job"] in needs]


def _format_jobs(jobs: "Iterable[JobDocument]") -> str:
    return format_names([f"{hide_placeholder(job.get('name') or job['id'])} ({job['status']})" for job in jobs])
