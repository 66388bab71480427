"""Shows the jobs of a distributed map as one row."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from coterie.formats.documents import JobDocument, MapDocument, RunDocument


def find_merged_jobs(run: "RunDocument") -> set[str]:
    """Return the IDs of the jobs that the rows of their maps stand for."""
    return {job for entry in run.get("maps", ()) for job in entry["parts"] if job not in entry["troubled_parts"]}


def merge_map_jobs(run: "RunDocument") -> list["JobDocument"]:
    maps = {entry["id"]: entry for entry in run.get("maps", ())}
    merged = find_merged_jobs(run)
    jobs = (job for job in run["jobs"] if job["id"] not in merged)
    return [_build_row(job, maps[job["id"]]) if job["id"] in maps else job for job in jobs]


def _build_row(job: "JobDocument", entry: "MapDocument") -> "JobDocument":
    reason = entry["summary"]
    if job["status"] in ("failure", "cancelled"):
        reason = job["reason"] if entry["total"] is None else f"{reason}; {job['reason']}"
    return {**job, "status": entry["status"], "started_at": entry["started_at"], "peer": None, "reason": reason}
