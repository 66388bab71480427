"""Runs of GitHub Actions files in local folders, in the documents with which a daemon tells of its runs."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

from coterie.cli.local.local_runs import LocalRun
from coterie.client.calls.client import Document
from coterie.local import RUN_FILE
from coterie_protocols.errors import NotFound, UserError

LOGS: Final = "logs"
TIME_CHARS: Final = len("2026-11-21T14:31:00.123Z")


@dataclass(slots=True)
class RunFile:
    """The contents of a run file: the request, the last end of each job, and all tries by (job, attempt).

    `running` has the jobs that have begun and not ended.
    """

    request: Mapping[str, Any] = field(default_factory=dict[str, Any])
    attempt: int = 0
    status: str | None = None
    jobs: dict[str, Document] = field(default_factory=dict[str, Document])
    tries: dict[tuple[str, int], Document] = field(default_factory=dict[tuple[str, int], Document])
    running: dict[str, Document] = field(default_factory=dict[str, Document])


def read_run_file(run: LocalRun) -> RunFile:
    """Reads the file of the run's folder. Raises UserError."""
    kept, path = RunFile(), run.folder / RUN_FILE
    try:
        for line in path.read_text(encoding="utf-8").split("\n")[:-1]:  # a killed run may end inside one
            entry: Document = json.loads(line)
            if "request" in entry:
                kept.request, kept.attempt, kept.status = entry["request"], entry["attempt"], None
                kept.running.clear()
            elif "began" in entry:
                kept.running[entry["began"]["id"]] = entry["began"]
            elif "job" in entry:
                job: Document = entry["job"]
                kept.jobs[job["id"]] = kept.tries[job["id"], job["attempt"]] = job
                kept.running.pop(job["id"], None)
            else:
                kept.status = entry["status"]
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise UserError(f"{path}: the run cannot be read: {error}", "start it anew") from None
    return kept


def run_document(run: LocalRun) -> Document:
    """The run (coterie.run/1), with its `folder`. What a killed run left has the status `cancelled`."""
    kept = read_run_file(run)
    changed = _changed(run)
    begun = _log_time(run, f"{kept.attempt}-1.log") or rfc3339(datetime.fromtimestamp(int(run.id) / 1000, UTC))
    status = kept.status or ("running" if run.is_under_way() else "cancelled")
    return {
        **unreadable_document(run),
        "status": status,
        "workflow": run.told.get("workflow") or Path(kept.request["file"]).name,
        "event": run.told.get("event") or kept.request["event"] or "push",
        "submitted_at": begun,
        "ended_at": None if status == "running" else changed,
        "jobs": _jobs(run, kept, status, changed),
    }


def unreadable_document(run: LocalRun) -> Document:
    """Describes a run whose file is damaged, by what is known of any run."""
    changed = _changed(run)
    return {
        "run": run.id,
        "status": "unreadable",
        "workflow": run.told.get("workflow", ""),
        "event": run.told.get("event", ""),
        "submitter": "",
        "priority": 0.0,
        "placement": "run",
        "submitted_at": changed,
        "ended_at": changed,
        "jobs": [],
        "occasion": None,
        "folder": str(run.folder),
        "schema": "coterie.run/1",
    }


def _changed(run: LocalRun) -> str:
    """The time of the run's last note."""
    path = run.folder / RUN_FILE
    seconds = path.stat().st_mtime if path.exists() else run.folder.stat().st_mtime
    return rfc3339(datetime.fromtimestamp(seconds, UTC))


def steps_document(run: LocalRun, summaries: bool) -> Document:
    """The outcomes of its steps (coterie.run-steps/1), without those inside of composite actions."""
    jobs = [
        {"id": job["id"], "steps": list(_steps(run, job, summaries)), "missing": ""}
        for job in read_run_file(run).jobs.values()
        if job["steps"]
    ]
    return {"jobs": jobs, "schema": "coterie.run-steps/1"}


def log_path(run: LocalRun, job: str, attempt: int | None) -> Path:
    """The output of one try of a job. Raises NotFound."""
    kept = read_run_file(run)
    running = kept.running.get(job)
    if running is not None and attempt in (None, running["attempt"]):
        return run.folder / LOGS / str(running["log"])
    found = kept.jobs.get(job) if attempt is None else kept.tries.get((job, attempt))
    if found is None or not found["log"]:
        which = "" if attempt is None else f" in try {attempt}"
        raise NotFound(f"{job} printed nothing{which}: it did not run", f"see: coterie status {run.id}")
    return run.folder / LOGS / str(found["log"])


def rfc3339(time: datetime) -> str:
    """A time in UTC, as daemons write it."""
    return f"{time:%Y-%m-%dT%H:%M:%S}.{time.microsecond // 1000:03}Z"


def _jobs(run: LocalRun, kept: RunFile, status: str, changed: str) -> list[Document]:
    """Describes the jobs. A new try takes the place of earlier ones; a killed run leaves its jobs cancelled."""
    jobs = dict(kept.jobs)
    for name, began in kept.running.items():
        now = "running" if status == "running" else "cancelled"
        jobs[name] = {**began, "status": now, "seconds": None, "reason": "", "outputs": {}}
    return [_job_document(run, job, changed) for job in jobs.values()]


def _job_document(run: LocalRun, job: Document, changed: str) -> Document:
    begun = _log_time(run, job["log"]) if job["log"] else None
    return {
        "id": job["id"],
        "job": job["id"].partition(" (")[0],
        "status": job["status"],
        "peer": None,
        "attempt": job["attempt"] if job["log"] else 0,
        "started_at": begun,
        "ended_at": _ended(job, begun, changed),
        "needs": [],
        "labels": [],
        "step": None,
        "reason": job["reason"],
        "log": None,
        "outputs": job["outputs"],
    }


def _ended(job: Document, begun: str | None, changed: str) -> str | None:
    if job["status"] == "running":
        return None
    return changed if begun is None or job["seconds"] is None else _later(begun, job["seconds"])


def _steps(run: LocalRun, job: Document, summaries: bool) -> Iterator[Document]:
    begun = (_log_time(run, job["log"]) if job["log"] else None) or ""
    for number, step in enumerate((step for step in job["steps"] if len(step["path"]) == 1), 1):
        ended = _later(begun, step["seconds"]) if begun else ""
        yield {
            "number": number,
            "name": step["title"],
            "outcome": step["outcome"],
            "conclusion": step["conclusion"],
            "started_at": begun,
            "ended_at": ended,
            "reason": step["reason"],
            "annotations": step["annotations"],
            "summary": step["summary"] if summaries or not step["summary"] else None,
        }
        begun = ended


def _log_time(run: LocalRun, log: str) -> str | None:
    """The time at which a log begins: each of its lines has its time."""
    try:
        with (run.folder / LOGS / log).open("rb") as file:
            return file.read(TIME_CHARS).decode() or None
    except OSError:
        return None


def _later(time: str, seconds: float) -> str:
    return rfc3339(datetime.fromisoformat(time) + timedelta(seconds=seconds))
