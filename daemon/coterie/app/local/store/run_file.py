"""Saves a run to disk, so that it can be inspected and resumed after a failure.

<directory>/run.jsonl     one line per attempt (with its request), job start, job result and final status
<directory>/logs/A-N.log  the timestamped output of the Nth job started in attempt A
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from itertools import chain, repeat
from pathlib import Path
from typing import Any, Final

from coterie.actions.runner.output.step_records import StepResult
from coterie.app.local.request import RunRequest, request_from_json, request_to_json
from coterie.app.local.store.directories import LOGS, RUN_FILE
from coterie.formats.failure_summary import (
    LINE_CHARS_MAX,
    explain_exit_code,
    explain_failed_tests,
    explain_step_failure,
    select_error,
)
from coterie.system.disk import append_lines, require_known_format, translate_disk_errors
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.names import Status
from coterie_protocols.results import get_conclusion
from coterie_protocols.scheduling.tasks.step_records import Annotation, FailedTest, JobTests, LineRange, encode_tests

SCHEMA: Final = "coterie.local-run/1"
_STEP_KEYS: Final = ("path", "stage", "title", "outcome", "conclusion", "seconds", "reason", "annotations", "summary")
"""The keys of a step's record. Its other fields are stored next to the job's record."""


@dataclass(frozen=True, slots=True)
class StartedJob:
    """The record of a job that has started. `log` is a file name in `logs`."""

    id: str
    log: str
    attempt: int


@dataclass(frozen=True, slots=True)
class JobDefinition:
    """The keys of the jobs that a job needs, its `runs-on` labels, its own key, and its place in the plan.

    Releases before 0.4.0 saved neither `key` nor `position`.
    """

    needs: tuple[str, ...] = ()
    labels: tuple[str, ...] = ()
    key: str = ""
    position: tuple[int, ...] = ()


@dataclass(slots=True)
class SavedJob:
    """The record of a finished job. `log` is a file name in `logs`, and `attempt` is the attempt in which it ran."""

    id: str
    name: str
    status: Status
    reason: str = ""
    outputs: Mapping[str, str] = field(default_factory=dict[str, str])
    tolerated: bool = False
    seconds: float = 0.0
    attempt: int = 1
    log: str | None = None
    steps: list[StepResult] = field(default_factory=list[StepResult])
    tests: JobTests | None = None

    def explain(self, *, names_step: bool = True) -> str:
        """Return the first line of the reason, with the output that explains a failure instead of the exit code."""
        failed = (step for step in self.steps if len(step.path) == 1 and step.conclusion == "failure")
        reason = self.reason
        if self.status == "failure" and (step := next(failed, None)):
            reason, cause = step.reason.partition("\n")[0], self._explain_step(step)
            if self.tests and self.tests.failures:
                reason, cause = explain_failed_tests(self.tests.failed, self.tests.failures[0]), ""
            reason = explain_step_failure(step.title, reason, cause) if names_step else explain_exit_code(reason, cause)
        return reason.partition("\n")[0]

    def describe_tests(self) -> Any:
        """Return the job's test results as the daemon's API has them, or None."""
        return self.tests and {key: value for key, value in encode_tests(self.tests).items() if key != "passed_ids"}

    def _explain_step(self, step: StepResult) -> str:
        error = select_error(step.annotations, step.reason)
        return self.get_cause(step) if error is None else " ".join(error.message.split())[:LINE_CHARS_MAX]

    def get_cause(self, step: StepResult) -> str:
        """Return the cause of a failed top-level step. In a composite action, it comes from a nested step."""
        return next((nested.cause for nested in self.steps if nested.cause and nested.path[0] == step.path[0]), "")


@dataclass(slots=True)
class SavedRun:
    """A run saved in its directory. `status` is None if the run is in progress or was killed.

    `jobs` has the latest result of each job, `results` all results by job and attempt, and `running` the jobs of the
    current attempt that have started but not finished. The `record_` methods raise DiskFailed on a disk error.
    """

    directory: Path
    id: str
    request: RunRequest
    attempt: int = 1
    status: Status | None = None
    jobs: dict[str, SavedJob] = field(default_factory=dict[str, SavedJob])
    results: dict[tuple[str, int], SavedJob] = field(default_factory=dict[tuple[str, int], SavedJob])
    running: dict[str, StartedJob] = field(default_factory=dict[str, StartedJob])
    definitions: dict[str, JobDefinition] = field(default_factory=dict[str, JobDefinition])
    is_debugged: bool = False
    """Whether a user has interacted with a paused job of the latest attempt."""

    def begin_next_attempt(self) -> None:
        """Prepare to resume the run. The results of a debugged run are dropped, so that all of its jobs run again."""
        self.attempt, self.status, self.running = self.attempt + 1, None, {}
        if self.is_debugged:
            self.jobs, self.is_debugged = {}, False

    def record_debugging(self) -> None:
        """Mark the current attempt as debugged."""
        self.is_debugged = True
        self._append({"debugged": True})

    def record_attempt(self) -> None:
        """Record the start of an attempt."""
        self._append(
            {"schema": SCHEMA, "run": self.id, "attempt": self.attempt, "request": request_to_json(self.request)}
        )

    def record_job_start(self, job: str, log: str) -> None:
        """Record a job's start and its log file, so that other processes can read the log while it runs."""
        self.running[job] = StartedJob(job, log, self.attempt)
        self._append({"began": asdict(self.running[job]), **self._describe_definition(job)})

    def record_job_result(self, job: SavedJob) -> None:
        """Record a job's result."""
        self.add_result(job)
        causes = [step.cause for step in job.steps]
        usage = [(step.cpu_ms, step.peak_memory) for step in job.steps]
        times = [(step.started_ms, step.ended_ms) for step in job.steps]
        line_ranges = [[(lines.first, lines.last) for lines in step.line_ranges] for step in job.steps]
        details = {"causes": causes, "usage": usage, "times": times, "line_ranges": line_ranges}
        numbers = [step.number for step in job.steps]
        tests = {"tests": encode_tests(job.tests)} if job.tests else {}
        definition = self._describe_definition(job.id)
        self._append({"job": _encode_job(job), **details, "numbers": numbers, **tests, **definition})

    def add_result(self, job: SavedJob) -> None:
        """Record a job's result in memory only."""
        self.jobs[job.id] = self.results[job.id, job.attempt] = job
        self.running.pop(job.id, None)

    def record_status(self, status: Status) -> None:
        """Record the run's final status."""
        self.status = status
        self._append({"status": status})

    def find_log(self, job: str, attempt: int | None) -> Path:
        """Return the log of one attempt of a job, by default the last. Raise NotFound if there is no log."""
        record: StartedJob | SavedJob | None = self.running.get(job)
        if record is None or attempt not in (None, record.attempt):
            record = self.jobs.get(job) if attempt is None else self.results.get((job, attempt))
        if record is None or not record.log:
            attempt_text = "" if attempt is None else f" in attempt {attempt}"
            raise NotFound(f"{job} has no log{attempt_text}: it did not run", f"see: coterie status {self.id}")
        return self.directory / LOGS / record.log

    @property
    def is_trial(self) -> bool:
        """Whether the work tree had uncommitted changes when the run started."""
        return self.request.git.has_uncommitted_changes

    def to_document(self) -> dict[str, Any]:
        """Return the run as a JSON document with stable keys."""
        return {
            "schema": SCHEMA,
            "run": self.id,
            "attempt": self.attempt,
            "status": self.status,
            "conclusion": self.status and get_conclusion(self.status, (job.status for job in self.jobs.values())),
            "file": self.request.file,
            "folder": str(self.directory),
            "is_trial": self.is_trial,
            "is_debug": self.is_debugged,
            "jobs": [{**_encode_job(job), "tests": job.describe_tests()} for job in self.jobs.values()],
        }

    def _describe_definition(self, job: str) -> dict[str, Any]:
        """Return the keys to add next to a job's record."""
        return {"defined": job, **asdict(self.definitions[job])} if job in self.definitions else {}

    def _append(self, line: Mapping[str, Any]) -> None:
        path = self.directory / RUN_FILE
        with translate_disk_errors(path):
            append_lines(path, json.dumps(line, ensure_ascii=False).encode() + b"\n")


def load_run(directory: Path) -> SavedRun:
    """Load the run in `directory`. Raise UserError if it is unreadable or never started."""
    run: SavedRun | None = None
    try:
        # A killed run may leave a partial line.
        for line in (directory / RUN_FILE).read_bytes().split(b"\n")[:-1]:
            entry = _parse_line(line)
            if run is not None and "defined" in entry:
                run.definitions[entry["defined"]] = JobDefinition(
                    tuple(entry["needs"]),
                    tuple(entry["labels"]),
                    entry.get("key", ""),
                    tuple(entry.get("position", ())),
                )
            if "request" in entry:
                require_known_format(directory / RUN_FILE, entry.get("schema"), SCHEMA)
                request = request_from_json(entry["request"])
                run = run or SavedRun(directory, entry["run"], request)
                run.begin_next_attempt()
                run = replace(run, request=request, attempt=entry["attempt"])
            elif run is not None and "debugged" in entry:
                run.is_debugged = True
            elif run is not None and "began" in entry:
                run.running[entry["began"]["id"]] = StartedJob(**entry["began"])
            elif run is not None and "job" in entry:
                run.add_result(_parse_job(entry))
            elif run is not None and "status" in entry:
                run.status = entry["status"]
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise UserError(f"cannot read the run in {directory}: {error}", "start a new run") from None
    if run is None:
        raise UserError(f"{directory}: the run was stopped before its first job", "start a new run")
    return run


def _parse_line(line: bytes) -> dict[str, Any]:
    """Parse a line. Earlier releases appended the first line of a new attempt directly to a partial line."""
    try:
        entry: dict[str, Any] = json.loads(line)
    except ValueError:
        entry = json.loads(line[max(0, line.rfind(b'{"schema": "coterie.local-run/')) :])
    return entry


def _encode_job(job: SavedJob) -> dict[str, Any]:
    """Return a job's record as JSON values."""
    steps = [
        {**{key: getattr(step, key) for key in _STEP_KEYS}, "annotations": list(map(asdict, step.annotations))}
        for step in job.steps
    ]
    record = asdict(replace(job, steps=[], tests=None))
    del record["tests"]  # they are stored next to the record
    return {**record, "steps": steps}


def _parse_job(entry: Mapping[str, Any]) -> SavedJob:
    """Parse a job's record and the details of its steps, which earlier releases did not save."""
    defaults = {"causes": "", "usage": (0, 0), "times": (0, 0), "line_ranges": (), "numbers": 0}
    details = (chain(entry.get(key, ()), repeat(default)) for key, default in defaults.items())
    steps = zip(entry["job"]["steps"], *details, strict=False)
    job = replace(SavedJob(**entry["job"]), steps=[_parse_step(*step) for step in steps])
    if tests := entry.get("tests"):
        job.tests = replace(JobTests(**tests), failures=tuple(FailedTest(**test) for test in tests["failures"]))
    return job


def _parse_step(
    values: Mapping[str, Any],
    cause: str,
    usage: Sequence[int],
    times: Sequence[int],
    ranges: Sequence[Sequence[int]],
    number: int,
) -> StepResult:
    (cpu_ms, peak_memory), (started_ms, ended_ms) = usage, times
    annotations = tuple(Annotation(**annotation) for annotation in values.get("annotations", ()))
    line_ranges = tuple(LineRange(*lines) for lines in ranges)
    step = replace(StepResult(**values), path=tuple(values["path"]), annotations=annotations, line_ranges=line_ranges)
    step = replace(step, number=number)
    return replace(step, cause=cause, cpu_ms=cpu_ms, peak_memory=peak_memory, started_ms=started_ms, ended_ms=ended_ms)
