"""Presents a stored GitHub Actions run as the documents that the daemon serves for its own runs.

The document types are generated from the daemon's view dataclasses, which are too slow to import in a command.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypedDict, cast

from coterie.app.local.store.directories import LOGS, RUN_FILE, LocalRun
from coterie.app.local.store.run_file import JobDefinition, SavedJob, SavedRun, StartedJob, load_run
from coterie.formats.log_lines import GROUP, TIMESTAMP_CHARS, format_heading
from coterie.formats.short_names import parse_run_number
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.results import get_conclusion, is_failed_job, select_culprits

if TYPE_CHECKING:
    from coterie.actions.runner.output.step_records import StepResult
    from coterie.formats.documents import AnnotationDocument, JobDocument, RunDocument, RunStepsDocument, StepDocument
    from coterie_protocols.scheduling.runs.run import RunStatus

    class LocalSource(TypedDict):
        """The work tree of a local run, and its commit. Each value is empty if it is unknown."""

        directory: str
        repository: str
        branch: str
        commit: str
        title: str
        actor: str

    class LocalRunDocument(RunDocument):
        """A run that is stored in `folder` on this machine. `failure` explains its first failed job.

        `brief_failure` omits the step, as the table of `coterie list` does.
        """

        folder: str
        source: LocalSource
        failure: str
        brief_failure: str
        run_number: int


_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_ROUNDING_S: Final = 0.001
"""Timestamps are rounded down, so a step's last line can be this much later than its start plus its duration."""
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
    definitions = {job: stored.definitions.get(job, JobDefinition()) for job in jobs}
    jobs = {job: jobs[job] for job in _sort_jobs(stored, jobs)}
    finished = (job for job in jobs.values() if isinstance(job, SavedJob) and not job.tolerated)
    culprit = next(iter(select_culprits(finished, attrgetter("status", "reason"))), None)
    described = [
        _describe_job(run, job, definitions[job.id], status == "running", modified_at) for job in jobs.values()
    ]
    return {
        **document,
        "status": status,
        "conclusion": get_conclusion(status, (job["status"] for job in described)),
        "is_trial": stored.is_trial,
        "is_debug": stored.is_debugged,
        "run_number": parse_run_number(stored.request.git.run_number or "1"),  # what its jobs saw
        "source": {**document["source"], "directory": stored.request.tree},
        "failure": f"{culprit.id}: {culprit.explain()}" if culprit else "",
        "brief_failure": f"{culprit.id}: {culprit.explain(names_step=False)}" if culprit else "",
        "workflow": document["workflow"] or Path(stored.request.file).name,
        "event": document["event"] or stored.request.event or "push",
        "submitted_at": _read_start_time(run, f"{stored.attempt}-1.log") or format_rfc3339(int(run.id)),
        "ended_at": None if status == "running" else modified_at,
        "jobs": described,
    }


def describe_unreadable_run(run: LocalRun) -> LocalRunDocument:
    """Describe a run using only its directory's metadata."""
    path = run.directory / RUN_FILE
    modified_at = format_rfc3339((path if path.exists() else run.directory).stat().st_mtime_ns // 1_000_000)
    return {
        "run": run.id,
        "status": _UNREADABLE,
        "conclusion": _UNREADABLE,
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
        "brief_failure": "",
        "run_number": 0,
        "schema": "coterie.run/1",
    }


def describe_steps(run: LocalRun, summaries: bool) -> RunStepsDocument:
    """Describe the steps of finished jobs, except steps inside composite actions.

    Raise UserError if the run is unreadable.
    """
    stored = load_run(run.directory)
    jobs = (stored.jobs[job] for job in _sort_jobs(stored, stored.jobs) if stored.jobs[job].steps)
    return {
        "jobs": [
            {
                "id": job.id,
                "steps": list(_describe_steps(run, job, summaries)),
                "missing": "",
                "tests": job.describe_tests(),
            }
            for job in jobs
        ],
        "schema": "coterie.run-steps/1",
    }


def _sort_jobs(stored: SavedRun, jobs: Iterable[str]) -> list[str]:
    """As in a coterie, the jobs are in the order of the plan, and a calling job follows the jobs that it calls."""
    return sorted(jobs, key=lambda job: (*stored.definitions.get(job, JobDefinition()).position, math.inf))


def _describe_job(
    run: LocalRun, job: SavedJob | StartedJob, definition: JobDefinition, is_run_active: bool, modified_at: str
) -> JobDocument:
    started_at = _read_start_time(run, job.log)
    result = job if isinstance(job, SavedJob) else None
    ended_at = _add_seconds(started_at, result.seconds) if result and started_at else modified_at
    return {
        "id": job.id,
        "job": definition.key or job.id.partition(" (")[0],
        "name": result.name if result and result.name not in ("", definition.key) else job.id,
        "status": result.status if result else "running" if is_run_active else "cancelled",
        "peer": None,
        "attempt": job.attempt if job.log else 0,
        "started_at": started_at,
        "ended_at": None if is_run_active and not result else ended_at,
        "needs": list(definition.needs),
        "labels": list(definition.labels),
        "step": None,
        "reason": result.reason if result else "",
        "has_failed": result is not None and is_failed_job(result.status, result.reason),
        "is_tolerated": result is not None and result.tolerated,
        "log": None,
        "outputs": dict(result.outputs) if result else {},
    }


def _describe_steps(run: LocalRun, job: SavedJob, summaries: bool) -> Iterator[StepDocument]:
    steps = [step for step in job.steps if len(step.path) == 1]
    times = [(format_rfc3339(step.started_ms), format_rfc3339(step.ended_ms)) for step in steps]
    if not all(step.ended_ms for step in steps):
        times = list(_recover_step_times(run, job, steps))
    for number, (step, (started_at, ended_at)) in enumerate(zip(steps, times, strict=True), 1):
        parts = [part for part in job.steps if part.path[0] == step.path[0]]  # the step and its nested steps
        measured = [part for part in parts if part.peak_memory and part.stage == step.stage]
        yield {
            "number": step.number or number,
            "name": step.title,
            "outcome": step.outcome,
            "conclusion": step.conclusion,
            "started_at": started_at,
            "ended_at": ended_at,
            "reason": step.reason,
            "cause": job.get_cause(step) if step.conclusion == "failure" else "",
            "line_ranges": [{"first": lines.first, "last": lines.last} for lines in step.line_ranges],
            "annotations": [cast("AnnotationDocument", asdict(annotation)) for annotation in step.annotations],
            "summary": step.summary if summaries or not step.summary else None,
            "cpu_s": sum(part.cpu_ms for part in measured) / 1000 if measured else None,
            "peak_memory": max((part.peak_memory for part in measured), default=None),
        }


def _recover_step_times(run: LocalRun, job: SavedJob, steps: Iterable[StepResult]) -> Iterator[tuple[str, str]]:
    """Yield the start and end of each step of a run that a release before 0.4.0 saved with only their durations.

    A step started when it wrote its heading. A step without one is assumed to start when the previous step ends.
    """
    headings = defaultdict[str, deque[str]](deque)
    with (
        suppress(OSError),
        (run.directory / LOGS / (job.log or "")).open(encoding="utf-8", errors="replace", newline="\n") as log,
    ):
        for line in log:
            if line.startswith(GROUP, TIMESTAMP_CHARS):
                headings[line[TIMESTAMP_CHARS + len(GROUP) : -1]].append(line[: TIMESTAMP_CHARS - 1])
    ended_at = _read_start_time(run, job.log) or ""
    for step in steps:
        times = headings[format_heading(step.title)]
        started_at = times.popleft() if times and step.outcome != "skipped" else ended_at
        ended_at = started_at and _add_seconds(started_at, step.seconds + _ROUNDING_S)
        yield started_at, ended_at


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
