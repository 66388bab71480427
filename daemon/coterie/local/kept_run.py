"""Keeps a run on disk, so that it can be looked at, and resumed where it failed.

<folder>/run.jsonl     a line for each attempt with its request, for each job that began or ended, and for the end
<folder>/logs/N.log    the output of the N-th job that began, each line with its time
"""

import fcntl
import json
import os
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from coterie.local import RUN_FILE
from coterie.local.request import RunRequest, request_from_json, request_to_json
from coterie.runner.jobs.job import JobOutcome
from coterie.runner.output.step_records import StepEnd
from coterie.runner.runs.workflow_instance import MatrixJob, WorkflowInstance
from coterie.system.disk import disk_errors, require_known_format
from coterie_protocols.errors import UserError
from coterie_protocols.names import Status
from coterie_protocols.results import with_dependents

LOGS: Final = "logs"
SCHEMA: Final = "coterie.local-run/1"


@dataclass(slots=True)
class KeptJob:
    """The record of a job that ended. `log` names a file below `logs`; `attempt` is the one in which it ran."""

    id: str
    name: str
    status: Status
    reason: str = ""
    outputs: Mapping[str, str] = field(default_factory=dict[str, str])
    tolerated: bool = False
    seconds: float = 0.0
    attempt: int = 1
    log: str | None = None
    steps: list[StepEnd] = field(default_factory=list[StepEnd])


@dataclass(slots=True)
class KeptRun:
    """A run in its folder. `status` None: it has not ended, or was killed."""

    folder: Path
    id: str
    request: RunRequest
    attempt: int = 1
    status: Status | None = None
    jobs: dict[str, KeptJob] = field(default_factory=dict[str, KeptJob])

    @contextmanager
    def held(self) -> Generator[None]:
        """Keeps others from going on with the run meanwhile. Raises UserError where somebody does."""
        path = self.folder / "lock"
        with disk_errors(path):
            file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            yield
        except BlockingIOError:
            raise UserError(
                f"the run {self.id} is still running", "wait for it, or stop it with Ctrl-C there"
            ) from None
        finally:
            os.close(file)

    def begin(self) -> None:
        """Notes a new attempt. Raises DiskFailed, as all that follow."""
        self._add({"schema": SCHEMA, "run": self.id, "attempt": self.attempt, "request": request_to_json(self.request)})

    def job_began(self, job: str, log: str) -> None:
        """Notes where its output goes, for those who look while the run goes on."""
        self._add({"began": {"id": job, "log": log, "attempt": self.attempt}})

    def job_ended(self, job: KeptJob) -> None:
        """Notes how a job ended."""
        self.jobs[job.id] = job
        self._add({"job": asdict(job)})

    def end(self, status: Status) -> None:
        """Notes what the run has come to."""
        self.status = status
        self._add({"status": status})

    def document(self) -> dict[str, Any]:
        """The run as a JSON document with stable keys."""
        return {
            "schema": SCHEMA,
            "run": self.id,
            "attempt": self.attempt,
            "status": self.status,
            "file": self.request.file,
            "folder": str(self.folder),
            "jobs": [asdict(job) for job in self.jobs.values()],
        }

    def succeeded(self) -> dict[str, JobOutcome]:
        """The outcomes of the jobs that need not run again."""
        return {
            job.id: JobOutcome("success", "", dict(job.outputs))
            for job in self.jobs.values()
            if job.status == "success"
        }

    def _add(self, line: Mapping[str, Any]) -> None:
        path = self.folder / RUN_FILE
        with disk_errors(path), path.open("a", encoding="utf-8") as file:
            file.write(json.dumps(line, ensure_ascii=False) + "\n")


def load_run(folder: Path) -> KeptRun:
    """The run that the folder holds. Raises UserError."""
    run: KeptRun | None = None
    try:
        for line in (folder / RUN_FILE).read_text(encoding="utf-8").split("\n")[:-1]:  # a killed run may end inside one
            entry: dict[str, Any] = json.loads(line)
            if "request" in entry:
                require_known_format(folder / RUN_FILE, entry.get("schema"), SCHEMA)
                jobs = {} if run is None else run.jobs
                run = KeptRun(folder, entry["run"], request_from_json(entry["request"]), entry["attempt"], None, jobs)
            elif run is not None and "job" in entry:
                job = KeptJob(**entry["job"])
                job.steps = [_step(step) for step in entry["job"]["steps"]]
                run.jobs[job.id] = job
            elif run is not None and "status" in entry:
                run.status = entry["status"]
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise UserError(f"{folder}: the run cannot be read: {error}", "start it anew") from None
    if run is None:
        raise UserError(f"{folder}: the run was stopped before its first job", "start it anew")
    return run


def _step(values: dict[str, Any]) -> StepEnd:
    return StepEnd(path=tuple(values.pop("path")), **values)


class KeptOutcomes:
    """The outcomes that the attempt which is about to begin takes over."""

    def __init__(self, run: KeptRun) -> None:
        self._jobs = list(run.jobs.values())
        self._succeeded = run.succeeded()
        self._stale: dict[str, set[str]] = {}

    def of(self, job: MatrixJob) -> JobOutcome | None:
        """The outcome of a job that need not run again; None for one that must."""
        return None if any(map(self._is_stale, (job, *job.callers()))) else self._succeeded.get(job.id)

    def has_all_of(self, workflow: WorkflowInstance, key: str) -> bool:
        """Is everything kept of a job, whatever its matrix?"""
        return key not in self._stale_in(workflow) and self._is_done(workflow, key)

    def _is_stale(self, job: MatrixJob) -> bool:
        return job.planned.job in self._stale_in(job.workflow)

    def _stale_in(self, workflow: WorkflowInstance) -> set[str]:
        """The jobs of a workflow whose needs run again, or ran after them."""
        if workflow.prefix not in self._stale:
            after = [
                dependent
                for key, dependents in workflow.dependents.items()
                for dependent in dependents
                if not self._is_done(workflow, key) or self._ran_later(workflow, key, dependent)
            ]
            self._stale[workflow.prefix] = with_dependents(after, lambda key: workflow.dependents.get(key, ()))
        return self._stale[workflow.prefix]

    def _is_done(self, workflow: WorkflowInstance, key: str) -> bool:
        ended = self._ended(workflow, key)
        return bool(ended) and all(job.status in ("success", "skipped") for job in ended)

    def _ran_later(self, workflow: WorkflowInstance, key: str, dependent: str) -> bool:
        """Did a job run again, and the attempt end before what depends on it did too?"""
        first, second = (
            [job.attempt for job in self._ended(workflow, each) if job.status == "success"] for each in (key, dependent)
        )
        return bool(first and second) and max(first) > min(second)

    def _ended(self, workflow: WorkflowInstance, key: str) -> list[KeptJob]:
        """The jobs of a matrix, and the jobs of the workflow that it calls: their ids begin with its key."""
        own = workflow.prefix + key
        return [job for job in self._jobs if job.id == own or job.id.startswith(f"{own} ")]
