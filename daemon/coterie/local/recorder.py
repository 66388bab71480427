"""Keeps what happens in a run, and tells whoever shows it (`workflow_run.Follower`)."""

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
    """Shows a run while it goes on. Jobs are named by their ids."""

    def job_began(self, job: str) -> None:
        """A job began."""
        ...

    def step_began(self, job: str, title: str, depth: int) -> None:
        """A step began; its output follows. `depth` counts the composite actions around it."""
        ...

    def line(self, job: str, text: str) -> None:
        """A line of a job's log, without secrets."""
        ...

    def step_ended(self, job: str, end: StepEnd) -> None:
        """A step ended, or was skipped."""
        ...

    def job_ended(self, job: KeptJob) -> None:
        """A job is over: also one that never began."""
        ...


class Recorder:
    """Follows one attempt of a run; `wall_ms` gives Unix milliseconds."""

    def __init__(self, run: KeptRun, show: Show, wall_ms: Callable[[], int]) -> None:
        self._run = run
        self._show = show
        self._wall_ms = wall_ms
        self._logs: dict[MatrixJob, _JobLog] = {}
        self._began_ms: dict[MatrixJob, int] = {}
        self._steps: dict[MatrixJob, list[StepEnd]] = {}
        self._folder = run.folder / LOGS

    def began(self, job: MatrixJob) -> None:
        """Opens the job's log. Raises DiskFailed."""
        self._began_ms[job] = self._wall_ms()
        self._steps[job] = []
        log = self._logs[job] = self._open(job)
        self._run.job_began(job.id, log.name)
        self._show.job_began(job.id)

    def log(self, job: MatrixJob) -> LogWriter:
        """Opens the log of a job."""
        return self._logs[job]

    def step_began(self, job: MatrixJob, title: str, depth: int) -> None:
        """Tells it."""
        self._show.step_began(job.id, title, depth)

    def step_ended(self, job: MatrixJob, end: StepEnd) -> None:
        """Keeps it, and tells it."""
        self._steps[job].append(end)
        self._show.step_ended(job.id, end)

    def settled(self, job: MatrixJob) -> None:
        """Keeps how the job ended, unless it did so in an earlier attempt. Raises DiskFailed."""
        log, outcome = self._logs.pop(job, None), job.outcome
        if log is not None:
            log.close()
        kept = self._run.jobs.get(job.id)
        if kept is None or kept.status != "success" or log is not None:
            seconds = (self._wall_ms() - self._began_ms[job]) / 1000 if log is not None else 0.0
            kept = KeptJob(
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
            self._run.job_ended(kept)
        self._show.job_ended(kept)

    def _open(self, job: MatrixJob) -> "_JobLog":
        name = f"{self._run.attempt}-{len(self._began_ms)}.log"
        path = self._folder / name
        with disk_errors(path):
            file = open_log(path, LOCAL_LOG_BYTES_MAX, self._wall_ms)
        return _JobLog(path, file, lambda text: self._show.line(job.id, text))


class _JobLog:
    """The log of one job, in its file and before our eyes."""

    def __init__(self, path: Path, file: LogFile, show: Callable[[str], None]) -> None:
        self.name = path.name
        self._path = path
        self._file = file
        self._show = show

    def line(self, text: str) -> None:
        """Adds a line with the present time."""
        self._file.line(text)
        for part in text.split("\n"):
            self._show(part)

    def close(self) -> None:
        """Raises DiskFailed where a line could not be written."""
        with disk_errors(self._path):
            self._file.close()
