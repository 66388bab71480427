"""An audit log of the jobs that ran on this machine, the names of their secrets, and the shells in them."""

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Self, TypeVar

from coterie.system.disk import append_lines, translate_disk_errors, write_file_durably
from coterie.system.wall_clock import format_rfc3339

if TYPE_CHECKING:
    from coterie.actions.runner.jobs.job_request import JobRequest

FILE: Final = "served-jobs.jsonl"
BYTES_MAX: Final = 4 * 1024 * 1024
"""The maximum file size, enough for about 10,000 jobs. Above it, the older half of the records is deleted."""


@dataclass(frozen=True, slots=True)
class ServedJob:
    """A job that started on this machine. `at` is an RFC 3339 UTC time; `secrets` names the secrets it could read.

    `owners` are the submitter, and any member that registered the workflow or requested the run. `workflow`,
    `event`, `repository` and `ref` are reported by the owners and are not verified.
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


@dataclass(frozen=True, slots=True)
class ShellAccess:
    """A member's use of a paused job. `action` is a shell, a command, a retry or a skip."""

    at: str
    run: str
    job: str
    member: str
    action: str


Record = TypeVar("Record", ServedJob, ShellAccess)


class JobAuditLog:
    """A JSON Lines file with one record per line. The first line holds the time since which the log is complete."""

    def __init__(self, file: Path, wall_ms: Callable[[], int]) -> None:
        """Create the file if it does not exist. May raise DiskFailed."""
        self._file = file
        self._wall_ms = wall_ms
        with translate_disk_errors(file):
            if not file.exists():
                self._write(format_rfc3339(wall_ms()), b"")
            elif not file.read_bytes().endswith(b"\n"):
                self._append(b"\n")  # Terminate a line that was truncated by a power failure.

    @classmethod
    def in_directory(cls, data_dir: Path, wall_ms: Callable[[], int]) -> Self:
        """Open the audit log in a daemon's data directory."""
        return cls(data_dir / FILE, wall_ms)

    def record(self, work: "JobRequest") -> None:
        """Record a job before its first step. If this raises DiskFailed, the job must not run."""
        context, git = work.config, work.config.submission.git
        job = ServedJob(
            at=format_rfc3339(self._wall_ms()),
            run=context.task.run,
            job=context.task.task,
            attempt=context.task.attempt,
            owners=context.task.owners,
            workflow=context.submission.plan.name,
            event=context.submission.event,
            repository=git.repository_name,
            ref=git.ref,
            secrets=tuple(sorted(name for name, value in context.secrets.items() if value)),
        )
        self._add(job)

    def record_shell(self, run: str, job: str, member: str, action: str) -> None:
        """Record the use of a paused job. If this raises DiskFailed, the request must be refused."""
        self._add(ShellAccess(format_rfc3339(self._wall_ms()), run, job, member, action))

    def _add(self, record: ServedJob | ShellAccess) -> None:
        with translate_disk_errors(self._file):
            self._append(json.dumps(asdict(record)).encode() + b"\n")
            if self._file.stat().st_size > BYTES_MAX:
                self._drop_older_half()

    def list_recent(self, since: str, count_max: int) -> tuple[ServedJob, ...]:
        """Return up to `count_max` jobs that started at or after `since`, newest first."""
        return self._list_newest(ServedJob, since, count_max)

    def list_shells(self, since: str, count_max: int) -> tuple[ShellAccess, ...]:
        """Return up to `count_max` uses of paused jobs at or after `since`, newest first."""
        return self._list_newest(ShellAccess, since, count_max)

    def _list_newest(self, kind: type[Record], since: str, count_max: int) -> tuple[Record, ...]:
        with translate_disk_errors(self._file):
            records = [record for record in self._read_records() if isinstance(record, kind) and record.at >= since]
        return tuple(islice(reversed(records), count_max))

    def read_start_time(self) -> str:
        """Return the time since which the log is complete."""
        with translate_disk_errors(self._file), self._file.open("rb") as file:
            return str(json.loads(file.readline())["kept_since"])

    def _read_records(self) -> Iterator[ServedJob | ShellAccess]:
        for line in self._file.read_bytes().splitlines()[1:]:
            with suppress(ValueError, TypeError, KeyError):  # Skip truncated lines.
                record = json.loads(line)
                if "action" in record:
                    yield ShellAccess(**record)
                else:
                    yield ServedJob(**record | {"owners": tuple(record["owners"]), "secrets": tuple(record["secrets"])})

    def _append(self, data: bytes) -> None:
        append_lines(self._file, data)

    def _drop_older_half(self) -> None:
        data = self._file.read_bytes()
        newer_half = data[data.index(b"\n", len(data) // 2) + 1 :]
        self._write(json.loads(newer_half[: newer_half.index(b"\n")])["at"], newer_half)

    def _write(self, since: str, lines: bytes) -> None:
        write_file_durably(self._file, json.dumps({"kept_since": since}).encode() + b"\n" + lines)
