"""Presents a stored GitHub Actions run as the documents that the daemon serves for its own runs.

The document types are generated from the daemon's view dataclasses, which are too slow to import in a command.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypedDict, cast

from coterie.formats.log_lines import TIMESTAMP_CHARS
from coterie.local.store.directories import LOGS, RUN_FILE, LocalRun
from coterie.local.store.run_file import JobDefinition, SavedJob, StartedJob, load_run
from coterie.system.wall_clock import format_rfc3339

if TYPE_CHECKING:
    from coterie.formats.documents import AnnotationDocument, JobDocument, RunDocument, RunStepsDocument, StepDocument
    from coterie_protocols.scheduling.run import RunStatus

    class LocalSource(TypedDict):
        """The work tree of a local run, and its commit. Each value is empty if it is unknown."""

        directory: str
        repository: str
        branch: str
        commit: str
        title: str
        actor: str

    class LocalRunDocument(RunDocument):
        """A run that is stored in `folder` on this machine. `failure` explains its first failed job."""

        folder: str
        source: LocalSource
        failure: str


_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_SOURCE_KEYS: Final = ("directory", "repository", "branch", "commit", "title", "actor")
_UNREADABLE: Final = cast("RunStatus", "unreadable")
"""The status of a corrupt run. It appears only in the list of local runs; the daemon never reports it."""


def describe_run(run: LocalRun) -> LocalRunDocument:
    """Describe a run. Raise UserError if the run is unreadable.

    A killed run and its unfinished jobs are reported as `cancelled`.
    """
    stored, document = load_run(run.directory), describe_unreadable_run(run)
    modified_at = document["submitted_at"]
    status = cast("RunStatus | None", stored.status) or ("running" if run.is_running() else "cancelled")
    jobs: dict[str, SavedJob | StartedJob] = {**stored.jobs, **stored.running}  # a new attempt replaces the earlier one
    failed = (job for job in jobs.values() if isinstance(job, SavedJob) and job.status == "failure")
    return {
        **document,
        "status": status,
        "is_trial": stored.is_trial,
        "is_debug": stored.is_debugged,
        "source": {**document["source"], "directory": stored.request.tree},
        "failure": next((f"{job.id}: {job.explain()}" for job in failed if not job.tolerated), ""),
        "workflow": document["workflow"] or Path(stored.request.file).name,
        "event": document["event"] or stored.request.event or "push",
        "submitted_at": _read_start_time(run, f"{stored.attempt}-1.log") or format_rfc3339(int(run.id)),
        "ended_at": None if status == "running" else modified_at,
        "jobs": [
            _describe_job(run, job, stored.definitions.get(job.id, JobDefinition()), status == "running", modified_at)
            for job in jobs.values()
        ],
    }


def describe_unreadable_run(run: LocalRun) -> LocalRunDocument:
    """Describe a run using only its directory's metadata."""
    path = run.directory / RUN_FILE
    modified_at = format_rfc3339((path if path.exists() else run.directory).stat().st_mtime_ns // 1_000_000)
    return {
        "run": run.id,
        "status": _UNREADABLE,
        "workflow": run.summary.get("workflow", ""),
        "event": run.summary.get("event", ""),
        "submitter": "",
        "priority": 0.0,
        "placement": "run",
        "submitted_at": modified_at,
        "ended_at": modified_at,
        "jobs": [],
        "occasion": None,
        "is_trial": False,
        "folder": str(run.directory),
        "source": cast("LocalSource", {key: run.summary.get(key, "") for key in _SOURCE_KEYS}),
        "failure": "",
        "schema": "coterie.run/1",
    }


def describe_steps(run: LocalRun, summaries: bool) -> RunStepsDocument:
    """Describe the steps of finished jobs, except steps inside composite actions.

    Raise UserError if the run is unreadable.
    """
    jobs = (job for job in load_run(run.directory).jobs.values() if job.steps)
    return {
        "jobs": [{"id": job.id, "steps": list(_describe_steps(run, job, summaries)), "missing": ""} for job in jobs],
        "schema": "coterie.run-steps/1",
    }


def _describe_job(
    run: LocalRun, job: SavedJob | StartedJob, definition: JobDefinition, is_run_active: bool, modified_at: str
) -> JobDocument:
    started_at = _read_start_time(run, job.log)
    result = job if isinstance(job, SavedJob) else None
    ended_at = _add_seconds(started_at, result.seconds) if result and started_at else modified_at
    return {
        "id": job.id,
        "job": job.id.partition(" (")[0],
        "status": result.status if result else "running" if is_run_active else "cancelled",
        "peer": None,
        "attempt": job.attempt if job.log else 0,
        "started_at": started_at,
        "ended_at": None if is_run_active and not result else ended_at,
        "needs": list(definition.needs),
        "labels": list(definition.labels),
        "step": None,
        "reason": result.reason if result else "",
        "log": None,
        "outputs": dict(result.outputs) if result else {},
    }


def _describe_steps(run: LocalRun, job: SavedJob, summaries: bool) -> Iterator[StepDocument]:
    """Describe a job's steps.

    Only durations are stored, so each step is assumed to start when the previous one ends.
    """
    started_at = _read_start_time(run, job.log) or ""
    for number, step in enumerate((step for step in job.steps if len(step.path) == 1), 1):
        ended_at = _add_seconds(started_at, step.seconds) if started_at else ""
        parts = [part for part in job.steps if part.path[0] == step.path[0]]  # the step and its nested steps
        measured = [part for part in parts if part.peak_memory and part.stage == step.stage]
        yield {
            "number": number,
            "name": step.title,
            "outcome": step.outcome,
            "conclusion": step.conclusion,
            "started_at": started_at,
            "ended_at": ended_at,
            "reason": step.reason,
            "cause": job.get_cause(step) if step.conclusion == "failure" else "",
            "annotations": [cast("AnnotationDocument", asdict(annotation)) for annotation in step.annotations],
            "summary": step.summary if summaries or not step.summary else None,
            "cpu_s": sum(part.cpu_ms for part in measured) / 1000 if measured else None,
            "peak_memory": max((part.peak_memory for part in measured), default=None),
        }
        started_at = ended_at


def _read_start_time(run: LocalRun, log: str | None) -> str | None:
    """Return the timestamp of a log's first line, or None if the log is missing or empty."""
    if not log:
        return None
    try:
        with (run.directory / LOGS / log).open("rb") as file:
            return file.read(TIMESTAMP_CHARS).decode().rstrip() or None
    except OSError:
        return None


def _add_seconds(time: str, seconds: float) -> str:
    return format_rfc3339(
        (datetime.fromisoformat(time) + timedelta(seconds=seconds) - _EPOCH) // timedelta(milliseconds=1)
    )
