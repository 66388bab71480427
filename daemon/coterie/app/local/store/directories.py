"""The directories of local runs. Each run has its own, so that several can run concurrently.

<state directory>/local/<time>-<random>/
    execution                        three lines: the run ID, whether it finished, and a JSON summary
    run.jsonl, logs/, shelf/         for a GitHub Actions file, see `run_file`
    engine.db, logs/, work/          for a `coterie: 1` file
"""

import fcntl
import hashlib
import json
import os
import shutil
import stat
import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from threading import Thread
from typing import Any

from coterie.system.disk import is_writable_dir, make_private_parents, translate_disk_errors
from coterie.system.locations import NO_HOME, get_home_dir, get_user_data_dir
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import NotFound, UserError

FINISHED_RUNS_MAX = 20
"""The number of finished runs that are retained for inspection."""

UNFINISHED_RUNS_MAX = 200
"""The number of killed or resumable runs that are retained."""

RUN_FILE = "run.jsonl"
JOURNAL_FILE = "engine.db"
LOGS = "logs"
WORK = "work"

PREFIX_CHARS_MIN = 4
_NUMBER_FILE_CHARS = 32
_METADATA_FILE = "execution"
_FINISHED_MARKER = "ended"
_LOCK = "lock"
_LOCKS = (_LOCK, f"{JOURNAL_FILE}.lock")
"""The process that executes a run holds one of these locks."""


@dataclass(frozen=True, slots=True)
class LocalRun:
    """A local run. `summary` is the metadata that is available without reading the run's other files."""

    directory: Path
    id: str
    ended: bool
    summary: Mapping[str, Any]

    def is_running(self) -> bool:
        """Return whether a process is executing this run."""
        return not self.ended and any(_is_held(self.directory / name) for name in _LOCKS)

    def is_actions_run(self) -> bool:
        """Return whether this is a run of a GitHub Actions file, rather than of a `coterie: 1` file."""
        return (self.directory / RUN_FILE).is_file()

    def find_step_log(self, step: str, attempt: int | None) -> Path:
        """Return the log of a `coterie: 1` step's attempt, by default the last. Raise NotFound if there is no log."""
        logs = (self.directory / LOGS / self.id).glob("*.log")
        attempts = {int(path.name.split(".")[-2]): path for path in logs if path.name.startswith(f"{step}.")}
        path = attempts.get(attempt or max(attempts, default=0))
        if path is None:
            raise NotFound(f"{step} has no log", f"see: coterie status {self.id}")
        return path


@contextmanager
def lock_run(directory: Path, run_id: str) -> Generator[None]:
    """Prevent other processes from resuming a GitHub Actions run. Raise UserError if the run is already locked."""
    path = directory / _LOCK
    with translate_disk_errors(path):
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    except BlockingIOError:
        raise UserError(f"run {run_id} is still running", "wait for it, or press Ctrl-C in its terminal") from None
    finally:
        os.close(file)


def get_runs_dir() -> Path:
    """Return the parent of all run directories.

    It is in the state directory or, if the state directory is read-only, in a temporary directory.
    """
    default_dir = get_user_data_dir()
    use_default = os.environ.get("XDG_STATE_HOME") or (get_home_dir() != NO_HOME and is_writable_dir(default_dir))
    return (default_dir if use_default else _ensure_temporary_dir()) / "local"


def _ensure_temporary_dir() -> Path:
    """Return a stable per-user directory, so that runs can be resumed. Raise UserError if it is not private."""
    import tempfile

    try:
        directory = Path(tempfile.gettempdir()) / f"coterie-{os.geteuid()}"
    except FileNotFoundError:
        message = f"cannot save the run: neither {get_user_data_dir()} nor a temporary directory is writable"
        raise UserError(message, "set XDG_STATE_HOME to a writable directory") from None
    directory.mkdir(mode=0o700, exist_ok=True)
    dir_stat = directory.lstat()
    if dir_stat.st_uid != os.geteuid() or dir_stat.st_mode != stat.S_IFDIR | 0o700:
        raise UserError(f"{directory} is not private to this user", "set XDG_STATE_HOME to a writable directory")
    return directory


def create_run_dir() -> Path:
    """Create the directory for a new run. Raise DiskFailed on a disk error."""
    runs_root = get_runs_dir()
    import secrets  # imported lazily, like tempfile: loading it takes longer than listing all runs

    with translate_disk_errors(runs_root):
        make_private_parents(runs_root)
        runs_root.mkdir(exist_ok=True, mode=0o700)
        seconds, milliseconds = divmod(unix_ms(), 1000)  # milliseconds order runs that start in the same second
        timestamp = f"{time.strftime('%Y%m%dT%H%M%S', time.gmtime(seconds))}.{milliseconds:03}"
        directory = runs_root / f"{timestamp}-{secrets.token_hex(3)}"
        directory.mkdir(mode=0o700)
    return directory


@contextmanager
def prune_in_background() -> Generator[None]:
    """Prune old runs in a thread while the context is active."""
    thread = Thread(target=prune_runs, name="prune runs")
    thread.start()
    try:
        yield
    finally:
        thread.join()


def prune_runs() -> None:
    """Delete the oldest runs that exceed the retention limits."""
    runs = list(iter_local_runs())
    finished = [run.directory for run in runs if run.ended]
    unfinished = [run.directory for run in runs if not run.ended]
    for directory in (*finished[FINISHED_RUNS_MAX:], *unfinished[UNFINISHED_RUNS_MAX:]):
        shutil.rmtree(directory, ignore_errors=True)  # another process may be deleting it too


def write_run_metadata(directory: Path, execution: str, ended: bool, summary: Mapping[str, Any] | None = None) -> None:
    """Record the run's ID, whether it finished successfully, and its summary.

    If `summary` is None, the existing summary is kept.
    """
    if summary is None:
        existing = _read_metadata(directory)
        summary = {} if existing is None else existing.summary
    with translate_disk_errors(directory):
        (directory / _METADATA_FILE).write_text(
            f"{execution}\n{_FINISHED_MARKER if ended else ''}\n{json.dumps(summary)}\n"
        )


def get_next_run_number(workflow: str) -> int:
    """Return the next `github.run_number` for the workflow file at this path."""
    try:
        return int(_get_number_file(workflow).read_text()) + 1
    except (OSError, ValueError):
        return 1


def save_run_number(workflow: str, number: int) -> None:
    """Save a workflow's latest run number, which survives pruning. Raise DiskFailed on a disk error."""
    path = _get_number_file(workflow)
    with translate_disk_errors(path):
        path.parent.mkdir(exist_ok=True, mode=0o700)
        path.write_text(str(number))


def _get_number_file(workflow: str) -> Path:
    return (
        get_runs_dir().parent / "run-numbers" / hashlib.sha256(os.fsencode(workflow)).hexdigest()[:_NUMBER_FILE_CHARS]
    )


def iter_local_runs() -> Iterator[LocalRun]:
    """Yield the local runs, newest first."""
    return (run for directory in _iter_run_dirs(get_runs_dir()) if (run := _read_metadata(directory)) is not None)


def find_local_run(name: str) -> LocalRun:
    """Return a run by ID, unique ID prefix or `last`. Raise NotFound if there is no single match."""
    matches = find_matching_runs(name)
    if not matches and name == "last":
        raise NotFound(f"no local runs in {get_runs_dir()} yet", "run a file: coterie run FILE")
    if not matches:
        raise NotFound(
            f"no run ID in {get_runs_dir()} starts with {name!r}",
            "use `last` for the latest local run; the daemon's runs are not stored here",
        )
    if len(matches) > 1 and matches[0].id != name:
        raise NotFound(
            f"{name!r} is ambiguous; it matches {', '.join(run.id for run in matches)}", "use a longer prefix"
        )
    return matches[0]


def find_matching_runs(name: str) -> list[LocalRun]:
    """Return the latest run for `last`, otherwise the runs whose IDs start with `name`."""
    if name == "last":
        return list(islice(iter_local_runs(), 1))
    return [run for run in iter_local_runs() if run.id.startswith(name)] if len(name) >= PREFIX_CHARS_MIN else []


def _iter_run_dirs(runs_root: Path) -> Iterator[Path]:
    """Return the run directories, newest first."""
    return iter(sorted(runs_root.iterdir(), reverse=True)) if runs_root.is_dir() else iter(())


def _read_metadata(directory: Path) -> LocalRun | None:
    """Read a run's metadata, or return None if the run has not started."""
    try:
        execution, ended, *rest = (directory / _METADATA_FILE).read_text().split("\n")
    except (OSError, ValueError):
        return None
    summary: Mapping[str, Any] = {}
    with suppress(ValueError):  # earlier versions wrote no summary
        summary = json.loads(rest[0])
    return LocalRun(directory, execution, ended == _FINISHED_MARKER, summary) if execution else None


def _is_held(lock: Path) -> bool:
    try:
        file = os.open(lock, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(file)
    return False
