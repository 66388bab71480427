"""Tells people and agents why a job waits. Jobs are as the API tells them, in JSON."""

from collections.abc import Mapping, Sequence
from typing import Final

from coterie.formats.documents import JobDocument
from coterie.formats.humanize import listed

UNSUCCESSFUL: Final = ("failure", "cancelled", "skipped")


def why_waiting(job: JobDocument, jobs: Sequence[JobDocument], names: Mapping[str, str]) -> str:
    """Says why a job has not begun, one of `jobs`, those of its run. `names` are those of the members."""
    if refused := refusals(job, names):
        return "\n".join(("no member may run it:", *refused))
    return _waits_for(job, jobs) if job["status"] == "waiting" else job["reason"] or "is about to be claimed"


def _waits_for(job: JobDocument, jobs: Sequence[JobDocument]) -> str:
    open_ = [f"{other['id']} ({other['status']})" for other in _needed(job, jobs) if other["ended_at"] is None]
    return f"waits for {listed(open_)}" if open_ else job["reason"] or "waits for the jobs that it needs"


def why_skipped(job: JobDocument, jobs: Sequence[JobDocument]) -> str:
    """Tells why a job was skipped that has no reason of its own."""
    bad = [f"{other['id']} ({other['status']})" for other in _needed(job, jobs) if other["status"] in UNSUCCESSFUL]
    return f"its needs did not succeed: {listed(bad)}" if bad else "its `if` was false"


def _needed(job: JobDocument, jobs: Sequence[JobDocument]) -> list[JobDocument]:
    """The jobs that it needs: each cell of a matrix has the id of the job before its bracket."""
    needs = set(job["needs"])
    return [other for other in jobs if other["id"] in needs or other["job"] in needs]


def refusals(job: JobDocument, names: Mapping[str, str]) -> list[str]:
    """Tells what keeps members from running a job, with the names of these, a line each."""
    return [
        f"{listed([names.get(peer, peer) for peer in each['peers']], each['count'])}: {each['why']}"
        for each in job.get("refused_by", ())
    ]
