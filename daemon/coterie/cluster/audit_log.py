"""Keeps whose jobs ran on this machine, when, and which secrets they had. The clock does not know the latter."""

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self

from coterie.system.disk import disk_errors, write_file_durably
from coterie.system.wall_clock import rfc3339
from coterie_protocols.workflow.known_contexts import ORIGIN

if TYPE_CHECKING:
    from coterie.runner.jobs.job_runner import JobWork

FILE: Final = "served-jobs.jsonl"
BYTES_MAX: Final = 4 * 1024 * 1024
"""Some 10,000 jobs. Beyond it the older half is forgotten."""


@dataclass(frozen=True, slots=True)
class ServedJob:
    """A job whose steps began here, at an RFC 3339 time in UTC. `secrets` are the names of those that it could read.

    `owners` are the submitter and, where a workflow started by itself, who registered that. Workflow, event, repository
    and ref are by their word.
    """

    at: str
    run: str
    job: str
    attempt: int
    owners: tuple[str, ...]
    workflow: str
    event: str
    repository: str
    ref: str
    secrets: tuple[str, ...]


class ServedJobs:
    """A file with one job a line. Its first line says from when on none is missing."""

    def __init__(self, file: Path, wall_ms: Callable[[], int]) -> None:
        """Begins the file if there is none. Raises DiskFailed."""
        self._file = file
        self._wall_ms = wall_ms
        with disk_errors(file):
            if not file.exists():
                self._write(rfc3339(wall_ms()), b"")
            elif not file.read_bytes().endswith(b"\n"):
                self._append(b"\n")  # a power cut tore the last line

    @classmethod
    def below(cls, data_dir: Path, wall_ms: Callable[[], int]) -> Self:
        """The jobs that a daemon has served, in its data directory."""
        return cls(data_dir / FILE, wall_ms)

    def begin(self, work: "JobWork") -> None:
        """Notes a job before its first step. Raises DiskFailed: then it must not run."""
        setting, git = work.setting, work.setting.submission.git
        job = ServedJob(
            at=rfc3339(self._wall_ms()),
            run=setting.task.run,
            job=setting.task.task,
            attempt=setting.task.attempt,
            owners=setting.task.owners,
            workflow=setting.submission.plan.name,
            event=setting.submission.event,
            repository=git.get(ORIGIN) or git.get("repository", ""),
            ref=git.get("ref", ""),
            secrets=tuple(sorted(name for name, value in setting.secrets.items() if value)),
        )
        with disk_errors(self._file):
            self._append(json.dumps(asdict(job)).encode() + b"\n")
            if self._file.stat().st_size > BYTES_MAX:
                self._forget_half()

    def newest(self, since: str, count_max: int) -> tuple[ServedJob, ...]:
        """The newest jobs that began at the time `since` or later, the last one first."""
        with disk_errors(self._file):
            jobs = [job for job in self._jobs() if job.at >= since]
        return tuple(islice(reversed(jobs), count_max))

    def kept_since(self) -> str:
        """The time from which on no job is missing."""
        with disk_errors(self._file), self._file.open("rb") as file:
            return str(json.loads(file.readline())["kept_since"])

    def _jobs(self) -> Iterator[ServedJob]:
        for line in self._file.read_bytes().splitlines()[1:]:
            with suppress(ValueError, TypeError, KeyError):  # a torn line
                told = json.loads(line)
                yield ServedJob(**{**told, "owners": tuple(told["owners"]), "secrets": tuple(told["secrets"])})

    def _append(self, data: bytes) -> None:
        with self._file.open("ab") as file:
            file.write(data)

    def _forget_half(self) -> None:
        data = self._file.read_bytes()
        kept = data[data.index(b"\n", len(data) // 2) + 1 :]
        self._write(json.loads(kept[: kept.index(b"\n")])["at"], kept)

    def _write(self, since: str, lines: bytes) -> None:
        write_file_durably(self._file, json.dumps({"kept_since": since}).encode() + b"\n" + lines)
