"""A run observer that saves a local run's progress and forwards it to a reporter."""

from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from coterie.formats.log_file import LOCAL_LOG_BYTES_MAX, LogFile, open_log
from coterie.local.store.directories import LOGS
from coterie.local.store.run_file import KeptJob, KeptRun
from coterie.ports.tasks import LogWriter
from coterie.runner.output.step_records import StepEnd
from coterie.runner.runs.workflow_instance import MatrixJob
from coterie.system.disk import disk_errors


class Show(Protocol):
    """Displays a run's progress. Jobs are identified by ID."""

    def job_began(self, job: str) -> None:
        """Report that a job has started."""
        ...

    def step_began(self, job: str, title: str, depth: int) -> None:
        """Report that a step has started. `depth` is the number of enclosing composite actions."""
        ...

    def line(self, job: str, text: str) -> None:
        """Report a log line, with secrets masked."""
        ...

    def step_ended(self, job: str, end: StepEnd) -> None:
        """Report that a step has finished or was skipped."""
        ...

    def job_ended(self, job: KeptJob) -> None:
        """Report that a job has finished, even if it never started."""
        ...


class Recorder:
    """Records one attempt of a run. `wall_ms` returns Unix time in milliseconds."""

    def __init__(self, run: KeptRun, reporter: Show, wall_ms: Callable[[], int]) -> None:
        self._run = run
        self._show = reporter
        self._wall_ms = wall_ms
        self._logs: dict[MatrixJob, _JobLog] = {}
        self._began_ms: dict[MatrixJob, int] = {}
        self._steps: dict[MatrixJob, list[StepEnd]] = {}
        self._folder = run.folder / LOGS

    def began(self, job: MatrixJob) -> None:
        """Open the job's log and record its start. Raise DiskFailed on a disk error."""
        self._began_ms[job] = self._wall_ms()
        self._steps[job] = []
        log = self._logs[job] = self._open(job)
        self._run.job_began(job.id, log.name)
        self._show.job_began(job.id)

    def log(self, job: MatrixJob) -> LogWriter:
        """Return the job's log writer."""
        return self._logs[job]

    def step_began(self, job: MatrixJob, title: str, depth: int) -> None:
        """Report that a step has started."""
        self._show.step_began(job.id, title, depth)

    def step_ended(self, job: MatrixJob, end: StepEnd) -> None:
        """Record and report a step's result."""
        self._steps[job].append(end)
        self._show.step_ended(job.id, end)

    def settled(self, job: MatrixJob) -> None:
        """Record and report a job's result, unless it is reused from an earlier attempt. May raise DiskFailed."""
        log, outcome = self._logs.pop(job, None), job.outcome
        if log is not None:
            log.close()
        result = self._run.jobs.get(job.id)
        if result is None or result.status != "success" or log is not None:
            seconds = (self._wall_ms() - self._began_ms[job]) / 1000 if log is not None else 0.0
            result = KeptJob(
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
            )
            self._run.job_ended(result)
        self._show.job_ended(result)

    def _open(self, job: MatrixJob) -> "_JobLog":
        name = f"{self._run.attempt}-{len(self._began_ms)}.log"
        path = self._folder / name
        with disk_errors(path):
            file = open_log(path, LOCAL_LOG_BYTES_MAX, self._wall_ms)
        return _JobLog(path, file, lambda text: self._show.line(job.id, text))


class _JobLog:
    """A job's log, written to its file and to the reporter."""

    def __init__(self, path: Path, file: LogFile, on_line: Callable[[str], None]) -> None:
        self.name = path.name
        self._path = path
        self._file = file
        self._show = on_line

    def line(self, text: str) -> None:
        """Append a timestamped line."""
        self._file.line(text)
        for part in text.split("\n"):
            self._show(part)

    def close(self) -> None:
        """Close the file. Raise DiskFailed if any line could not be written."""
        with disk_errors(self._path):
            self._file.close()
