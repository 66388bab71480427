"""The checks of `coterie doctor` for this machine: data, disk, isolation and tools."""

import errno
import os
import shutil
import stat
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from coterie.app.data_checks import verify_identity, verify_journal, verify_membership, verify_store
from coterie.app.data_directory import IDENTITY_FILE, MEMBERSHIP_FILE, STORE_FILE, has_run_before
from coterie.client.calls.client import Document
from coterie.settings.settings import Settings
from coterie.system.disk import LOST_STORE_HINT, format_no_space_hint, is_writable_dir
from coterie_protocols.errors import UserError

FSYNC_SAMPLES = 20
FSYNC_WARN_MS = 50.0
FREE_WARN_BYTES = 2 * 1024**3
FREE_FAIL_BYTES = 100 * 1024**2
JOURNAL_FILE, REMOVAL_FILE = "engine.db", "removal.txt"
JOIN_HINT = "coterie up -d, or coterie join -d TOKEN"


@dataclass(frozen=True, slots=True)
class Check:
    """The result of a check: its name, level, measured value and, unless the level is `ok`, a fix."""

    name: str
    level: Literal["ok", "warn", "fail"]
    value: str
    fix: str = ""

    def as_document(self) -> Document:
        """Return the check in the coterie.doctor/1 format."""
        return asdict(self)


def check_data_dir(data_dir: Path, running: bool) -> Iterator[Check]:
    """Check the data directory's owner, contents and disk. `running` means that a daemon is using it."""
    if is_writable_dir(data_dir):
        if data_dir.is_dir():
            yield from _check_data_files(data_dir, running)
        else:
            yield Check("data directory", "ok", f"{data_dir} does not exist yet")
        yield from _check_disk(data_dir)
    elif running:  # This user can use the daemon but cannot access its files.
        yield Check("data directory", "ok", f"{data_dir} (not accessible to this user)")
    else:
        suggestion = "set XDG_STATE_HOME or --data-dir to a writable directory"
        fix = f"{suggestion}, or: chown -R {os.geteuid()} {data_dir}" if os.path.isdir(data_dir) else suggestion
        yield Check("data directory", "fail", f"{data_dir} is not writable by this user", fix)


def _check_data_files(data_dir: Path, running: bool) -> Iterator[Check]:
    yield check_permissions("data directory", data_dir, 0o700)
    yield (key := _report_errors("key", _check_key, data_dir / IDENTITY_FILE))
    if (data_dir / REMOVAL_FILE).exists():
        yield Check("coterie", "warn", "no longer a member", "to rejoin: coterie join TOKEN")
    elif not (data_dir / MEMBERSHIP_FILE).exists() and not (data_dir / STORE_FILE).exists():
        yield Check("coterie", "warn", "not a member", JOIN_HINT)
    elif key.level == "ok":
        yield _report_errors("coterie", _check_membership, data_dir)
    else:
        yield Check("coterie", "ok", "member")
    store, journal = data_dir / STORE_FILE, data_dir / JOURNAL_FILE
    if not store.exists() and has_run_before(data_dir):
        yield Check("store", "warn", f"{store} is missing, although the daemon has run before", LOST_STORE_HINT)
    elif not store.exists():
        yield Check("store", "ok", "created on first start")
    elif running:  # The daemon verified the events when it started, and no other process may lock its files.
        yield Check("store", "ok", _format_size(store))
    else:
        yield _report_errors("store", _check_store, store)
    if journal.exists() and not running:
        yield _report_errors("executions", _check_journal, journal)


def _report_errors(name: str, check: Callable[[Path], Check], path: Path) -> Check:
    try:
        return check(path)
    except UserError as error:
        return Check(name, "fail", error.message, error.hint)


def _check_key(path: Path) -> Check:
    if not path.exists() and not path.with_name(MEMBERSHIP_FILE).exists():
        return Check("key", "warn", "none yet", JOIN_HINT)
    if path.exists() and (permissions := check_permissions("key", path, 0o600)).level != "ok":
        return permissions
    verify_identity(path)
    return check_permissions("key", path, 0o600)


def _check_membership(data_dir: Path) -> Check:
    verify_membership(data_dir)
    return Check("coterie", "ok", "member")


def _check_store(path: Path) -> Check:
    note = "" if verify_store(path) else ", partly checked; with a running daemon: coterie store verify"
    return Check("store", "ok", _format_size(path) + note)


def _check_journal(path: Path) -> Check:
    verify_journal(path)
    return Check("executions", "ok", _format_size(path))


def _format_size(path: Path) -> str:
    return f"{path.stat().st_size / 1024**2:.1f} MiB"


def check_permissions(name: str, path: Path, max_mode: int) -> Check:
    """Check that the file grants no permissions beyond `max_mode`."""
    mode = stat.S_IMODE(path.stat().st_mode)
    if mode & ~max_mode:
        return Check(name, "fail", f"{path} has mode {mode:04o}", f"chmod {max_mode:o} {path}")
    return Check(name, "ok", f"{path} (mode {mode:04o})")


def _check_disk(data_dir: Path) -> Iterator[Check]:
    existing_dir = next(directory for directory in (data_dir, *data_dir.parents) if directory.is_dir())
    free = shutil.disk_usage(existing_dir).free
    level: Literal["ok", "warn", "fail"] = "ok"
    if free < FREE_WARN_BYTES:
        level = "fail" if free < FREE_FAIL_BYTES else "warn"
    fix = "coterie disk free 5GiB" if os.path.exists(data_dir / STORE_FILE) else format_no_space_hint(data_dir)
    yield Check("disk free", level, f"{free / 1024**3:.1f} GiB", "" if level == "ok" else fix)
    try:
        latency_ms = _measure_fsync_ms(existing_dir)
    except OSError as error:
        fix = fix if error.errno == errno.ENOSPC else "choose a writable directory with --data-dir"
        yield Check("fsync", "fail", f"{existing_dir}: {error.strerror}", fix)
        return
    slow = latency_ms > FSYNC_WARN_MS
    fix = "every job result waits for an fsync: move the data directory to a faster disk" if slow else ""
    yield Check("fsync", "warn" if slow else "ok", f"{latency_ms:.2f} ms (median of {FSYNC_SAMPLES})", fix)


def _measure_fsync_ms(directory: Path) -> float:
    durations: list[float] = []
    with tempfile.TemporaryFile(dir=directory) as file:
        for _ in range(FSYNC_SAMPLES):
            file.write(b"x" * 4096)
            file.flush()
            start = time.perf_counter()
            os.fsync(file.fileno())
            durations.append(time.perf_counter() - start)
    return sorted(durations)[FSYNC_SAMPLES // 2] * 1000


def check_job_isolation(settings: Settings) -> Check:
    """Probe the isolation level that a daemon would give its jobs."""
    from coterie.app.runner_settings import probe_isolation
    from coterie.cluster.health_checks import check_isolation as rate_isolation

    try:
        return Check(**asdict(rate_isolation(probe_isolation(settings))))
    except UserError as error:
        return Check("isolation", "fail", error.message, error.hint)


def check_toolchains() -> Check:
    """List the version managers in this user's home directory whose tools are available to jobs."""
    from coterie.app.runner_settings import list_local_toolchains

    summary = ", ".join(list_local_toolchains()) or "none in the home directory; jobs use the programs on PATH"
    return Check("toolchains", "ok", summary)


def check_runner_programs(settings: Settings) -> Iterator[Check]:
    """Check for the self-hosted runner programs of GitHub and other forges."""
    from coterie.app.runner_settings import list_runner_kinds

    directory = settings.github.runner_dir
    if directory is None:
        return
    programs = list_runner_kinds(settings)
    fix = "" if programs else "extract actions/runner into that directory: github.com/actions/runner/releases"
    summary = f"{directory} has runners for {', '.join(programs)}" if programs else f"{directory} has none"
    if (directory / ".credentials").exists():
        summary += ", and is itself a registered runner: jobs can read its credentials"
        fix = "run ./config.sh remove, or extract the program into another directory"
    yield Check("runner program", "warn" if fix else "ok", summary, fix)
