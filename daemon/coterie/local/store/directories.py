"""The folders of `coterie workflow run`: one for each run, so that several can be under way.

<state directory>/local/<time>-<chance>/
    execution                        three lines: its id, whether it ended, and what is told of it, as JSON
    run.jsonl, logs/, shelf/         of a GitHub Actions file, see `run_file`
    engine.db, logs/, work/          of a `coterie: 1` file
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

from coterie.system.disk import can_be_written, disk_errors
from coterie.system.locations import NO_HOME, home_dir, user_data_dir
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import NotFound, UserError

ENDED_KEPT_MAX = 20
"""The number of ended runs that are kept, to be looked at."""

UNENDED_KEPT_MAX = 200
"""The number of kept runs that were killed, or can be resumed."""

RUN_FILE = "run.jsonl"
JOURNAL_FILE = "engine.db"
LOGS = "logs"
WORK = "work"

PREFIX_CHARS_MIN = 4
_NUMBER_FILE_CHARS = 32
_NAME = "execution"
_ENDED = "ended"
_LOCK = "lock"
_LOCKS = (_LOCK, f"{JOURNAL_FILE}.lock")
"""Whoever performs the run holds one of them."""


@dataclass(frozen=True, slots=True)
class LocalRun:
    """A run in its folder. `told` is what is known of it without a look at the rest."""

    folder: Path
    id: str
    ended: bool
    told: Mapping[str, Any]

    def is_under_way(self) -> bool:
        """Does a process perform it now?"""
        return not self.ended and any(_is_held(self.folder / name) for name in _LOCKS)

    def is_actions_run(self) -> bool:
        """Return whether this is a run of a GitHub Actions file, rather than of a `coterie: 1` file."""
        return (self.folder / RUN_FILE).is_file()

    def find_step_log(self, step: str, attempt: int | None) -> Path:
        """Return the log of one attempt of a `coterie: 1` step, by default the last. Raises NotFound."""
        logs = (self.folder / LOGS / self.id).glob("*.log")
        attempts = {int(path.name.split(".")[-2]): path for path in logs if path.name.startswith(f"{step}.")}
        path = attempts.get(attempt or max(attempts, default=0))
        if path is None:
            raise NotFound(f"{step} has no log", f"see: coterie status {self.id}")
        return path


@contextmanager
def lock_run(directory: Path, run_id: str) -> Generator[None]:
    """Prevent other processes from resuming a GitHub Actions run. Raises UserError if one is running it."""
    path = directory / _LOCK
    with disk_errors(path):
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    except BlockingIOError:
        raise UserError(f"the run {run_id} is still running", "wait for it, or stop it with Ctrl-C there") from None
    finally:
        os.close(file)


def runs_dir() -> Path:
    """The folder of all of them: in the state directory or, where that cannot be written, in a temporary one."""
    usual = user_data_dir()
    chosen = os.environ.get("XDG_STATE_HOME") or (home_dir() != NO_HOME and can_be_written(usual))
    return (usual if chosen else _temporary_dir()) / "local"


def _temporary_dir() -> Path:
    """A folder for all runs of this user, so that one can be resumed. Raises UserError where others could read it."""
    import tempfile

    try:
        folder = Path(tempfile.gettempdir()) / f"coterie-{os.geteuid()}"
    except FileNotFoundError:
        message = f"there is no place to keep the run: neither {user_data_dir()} nor a temporary folder can be written"
        raise UserError(message, "set XDG_STATE_HOME to a folder that can") from None
    folder.mkdir(mode=0o700, exist_ok=True)
    found = folder.lstat()
    if found.st_uid != os.geteuid() or found.st_mode != stat.S_IFDIR | 0o700:
        raise UserError(f"{folder} is not this user's alone", "set XDG_STATE_HOME to a folder that can be written")
    return folder


def new_folder() -> Path:
    """A folder for a new run. Raises DiskFailed."""
    top = runs_dir()
    import secrets  # this and tempfile take longer to load than it takes to look at all runs

    with disk_errors(top):
        for path in (
            top.parent,
            top,
        ):  # the daemon's key may come to lie in the first: `mode` is for the last folder alone
            path.mkdir(parents=True, exist_ok=True, mode=0o700)
        seconds, milliseconds = divmod(unix_ms(), 1000)  # `last` is the last also of two that began in one second
        began = f"{time.strftime('%Y%m%dT%H%M%S', time.gmtime(seconds))}.{milliseconds:03}"
        folder = top / f"{began}-{secrets.token_hex(3)}"
        folder.mkdir(mode=0o700)
    return folder


@contextmanager
def making_room() -> Generator[None]:
    """Removes the oldest runs while something else goes on."""
    thread = Thread(target=make_room, name="make room")
    thread.start()
    try:
        yield
    finally:
        thread.join()


def make_room() -> None:
    """Removes the oldest runs, those that have ended first."""
    runs = list(local_runs())
    ended = [run.folder for run in runs if run.ended]
    others = [run.folder for run in runs if not run.ended]
    for folder in (*ended[ENDED_KEPT_MAX:], *others[UNENDED_KEPT_MAX:]):
        shutil.rmtree(folder, ignore_errors=True)  # somebody else may be removing it too


def mark(folder: Path, execution: str, ended: bool, told: Mapping[str, Any] | None = None) -> None:
    """Notes which execution the folder holds, whether it has ended well, and what lists tell of it, if that is new."""
    if told is None:
        earlier = _marked(folder)
        told = {} if earlier is None else earlier.told
    with disk_errors(folder):
        (folder / _NAME).write_text(f"{execution}\n{_ENDED if ended else ''}\n{json.dumps(told)}\n")


def next_number(workflow: str) -> int:
    """The number of the next run of a workflow, by the path of its file: `github.run_number`."""
    try:
        return int(_number_file(workflow).read_text()) + 1
    except (OSError, ValueError):
        return 1


def keep_number(workflow: str, number: int) -> None:
    """Notes that a run has that number; it outlives the run. Raises DiskFailed."""
    path = _number_file(workflow)
    with disk_errors(path):
        path.parent.mkdir(exist_ok=True, mode=0o700)
        path.write_text(str(number))


def _number_file(workflow: str) -> Path:
    return runs_dir().parent / "run-numbers" / hashlib.sha256(os.fsencode(workflow)).hexdigest()[:_NUMBER_FILE_CHARS]


def local_runs() -> Iterator[LocalRun]:
    """Lists the runs, the newest first."""
    return (run for folder in _folders(runs_dir()) if (run := _marked(folder)) is not None)


def find_local(name: str) -> LocalRun:
    """A run: `last`, or an id or its unique beginning. Raises NotFound."""
    found = matching(name)
    if not found and name == "last":
        raise NotFound(f"nothing has been run from {runs_dir()} yet", "run a file: coterie workflow run FILE")
    if not found:
        raise NotFound(
            f"no run in {runs_dir()} begins with {name!r}", "the newest is `last`; runs of the daemon are not here"
        )
    if len(found) > 1 and found[0].id != name:
        raise NotFound(f"{name!r} may be any of {', '.join(run.id for run in found)}", "give more of the id")
    return found[0]


def matching(name: str) -> list[LocalRun]:
    """The newest run for `last`, else those whose ids begin so."""
    if name == "last":
        return list(islice(local_runs(), 1))
    return [run for run in local_runs() if run.id.startswith(name)] if len(name) >= PREFIX_CHARS_MIN else []


def _folders(top: Path) -> Iterator[Path]:
    """The newest first."""
    return iter(sorted(top.iterdir(), reverse=True)) if top.is_dir() else iter(())


def _marked(folder: Path) -> LocalRun | None:
    """None for a run that has not begun."""
    try:
        execution, ended, *rest = (folder / _NAME).read_text().split("\n")
    except (OSError, ValueError):
        return None
    told: Mapping[str, Any] = {}
    with suppress(ValueError):  # earlier versions told nothing
        told = json.loads(rest[0])
    return LocalRun(folder, execution, ended == _ENDED, told) if execution else None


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
