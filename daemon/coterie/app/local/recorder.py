"""A run observer that saves a local run's progress and forwards it to a reporter."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Protocol

from coterie.actions.runner.output.step_records import StepResult, StepTimer
from coterie.actions.runner.runs.workflow_instance import MatrixJob
from coterie.app.local.store.directories import LOGS
from coterie.app.local.store.run_file import JobDefinition, SavedJob, SavedRun
from coterie.formats.log_file import LOCAL_LOG_BYTES_MAX, LogFile, open_log
from coterie.node.ports.tasks import LogWriter
from coterie.system.disk import translate_disk_errors


class RunReporter(Protocol):
    """Displays a run's progress. Jobs are identified by ID."""

    def on_job_started(self, job: str) -> None:
        """Report that a job has started."""
        ...

    def on_step_started(self, job: str, title: str, depth: int) -> None:
        """Report that a step has started. `depth` is the number of enclosing composite actions."""
        ...

    def on_line(self, job: str, text: str) -> None:
        """Report a log line, with secrets masked."""
        ...

    def on_step_finished(self, job: str, end: StepResult) -> None:
        """Report that a step has finished or was skipped."""
        ...

    def on_job_finished(self, job: SavedJob) -> None:
        """Report that a job has finished, even if it never started."""
        ...


class LocalRunRecorder:
    """Records one attempt of a run. `wall_ms` returns Unix time in milliseconds."""

    def __init__(self, run: SavedRun, reporter: RunReporter, wall_ms: Callable[[], int]) -> None:
        self._run = run
        self._reporter = reporter
        self._wall_ms = wall_ms
        self._logs: dict[MatrixJob, _JobLog] = {}
        self._started_ms: dict[MatrixJob, int] = {}
        self._steps: dict[MatrixJob, list[StepResult]] = {}
        self._timer = StepTimer(wall_ms)
        self._logs_dir = run.directory / LOGS

    def on_job_started(self, job: MatrixJob) -> None:
        """Open the job's log and record its start. Raise DiskFailed on a disk error."""
        self._started_ms[job] = self._wall_ms()
        self._steps[job] = []
        log = self._logs[job] = self._open(job)
        self._record_definition(job)
        self._run.record_job_start(job.id, log.name)
        self._reporter.on_job_started(job.id)

    def open_log(self, job: MatrixJob) -> LogWriter:
        """Return the job's log writer."""
        return self._logs[job]

    def on_step_started(self, job: MatrixJob, title: str, depth: int) -> None:
        """Record and report that a step has started."""
        if not depth:
            self._timer.start(job.id, title)
        self._reporter.on_step_started(job.id, title, depth)

    def on_step_finished(self, job: MatrixJob, end: StepResult) -> None:
        """Record and report a step's result."""
        self._steps[job].append(self._timer.finish(job.id, end) if len(end.path) == 1 else end)
        self._reporter.on_step_finished(job.id, end)

    def on_job_finished(self, job: MatrixJob) -> None:
        """Record and report a job's result, unless it is reused from an earlier attempt. May raise DiskFailed."""
        log, outcome = self._logs.pop(job, None), job.outcome
        if log is not None:
            log.close()
        result = self._run.jobs.get(job.id)
        if result is None or result.status != "success" or log is not None:
            seconds = (self._wall_ms() - self._started_ms[job]) / 1000 if log is not None else 0.0
            result = SavedJob(
                id=job.id,
                name=job.name,
                status=outcome.status,
                reason=outcome.reason,
                outputs=outcome.outputs,
                tolerated=outcome.tolerated,
                seconds=seconds,
                attempt=self._run.attempt,
                log=None if log is None else log.name,
                steps=self._steps.pop(job, []),
                tests=outcome.tests and replace(outcome.tests, passed_ids=""),
            )
            self._record_definition(job)
            self._run.record_job_result(result)
        self._reporter.on_job_finished(result)

    def _record_definition(self, job: MatrixJob) -> None:
        needs = (*job.list_needs(), *job.list_called_keys())
        labels = job.planned.labels if job.planned.call is None else ()  # the called jobs have their own
        self._run.definitions[job.id] = JobDefinition(needs, labels, job.key, job.position)

    def _open(self, job: MatrixJob) -> "_JobLog":
        name = f"{self._run.attempt}-{len(self._started_ms)}.log"
        path = self._logs_dir / name
        with translate_disk_errors(path):
            file = open_log(path, LOCAL_LOG_BYTES_MAX, self._wall_ms)
        return _JobLog(path, file, lambda text: self._reporter.on_line(job.id, text))


class _JobLog:
    """A job's log, written to its file and to the reporter."""

    def __init__(self, path: Path, file: LogFile, on_line: Callable[[str], None]) -> None:
        self.name = path.name
        self._path = path
        self._file = file
        self._on_line = on_line

    def handle_line(self, text: str) -> None:
        """Append a timestamped line."""
        self._file.handle_line(text)
        for part in text.split("\n"):
            self._on_line(part)

    def close(self) -> None:
        """Close the file. Raise DiskFailed if any line could not be written."""
        with translate_disk_errors(self._path):
            self._file.close()
