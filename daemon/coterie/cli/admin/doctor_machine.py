"""The checks of `coterie doctor` for this machine: data, disk, isolation, containers."""

import os
import shutil
import stat
import tempfile
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from coterie.client.calls.client import Document
from coterie.settings.settings import Settings
from coterie.system.disk import can_be_written
from coterie_protocols.errors import UserError

FSYNCS = 20
FSYNC_WARN_MS = 5.0
FREE_WARN_BYTES = 2 * 1024**3
FREE_FAIL_BYTES = 100 * 1024**2
KEY_FILE, FOUNDING_FILE, STORE_FILE, REMOVAL_FILE = "identity.key", "founding.cbor", "coterie.db", "removal.txt"
ENTER = "coterie init, or coterie join TOKEN"


@dataclass(frozen=True, slots=True)
class Check:
    """A finding: the thing that was looked at, the measured value, and for all but `ok` a remedy."""

    name: str
    level: Literal["ok", "warn", "fail"]
    value: str
    fix: str = ""

    def as_document(self) -> Document:
        """The finding as it stands in coterie.doctor/1."""
        return asdict(self)


def data_checks(where: Path, running: bool) -> Iterator[Check]:
    """Checks the directory's owner, its contents, and its disk; `running` tells of a daemon that has it."""
    if can_be_written(where):
        if where.is_dir():
            yield from _data(where)
        else:
            yield Check("data directory", "warn", f"{where} does not exist", ENTER)
        yield from _disk(where)
    elif running:  # that this user may speak to, and no more
        yield Check("data directory", "ok", f"{where}, which is closed to this user")
    else:
        other = "set XDG_STATE_HOME or --data-dir to a folder that can"
        fix = f"{other}, or: chown -R {os.geteuid()} {where}" if os.path.isdir(where) else other
        yield Check("data directory", "fail", f"{where} can't be written by this user", fix)


def _data(where: Path) -> Iterator[Check]:
    yield private_check("data directory", where, 0o700)
    if (where / KEY_FILE).exists():
        yield private_check("key", where / KEY_FILE, 0o600)
    else:
        yield Check("key", "warn", "none yet", ENTER)
    if (where / REMOVAL_FILE).exists():
        yield Check("coterie", "warn", "belongs to none any more", "to come back: coterie join TOKEN")
    elif (where / FOUNDING_FILE).exists():
        yield Check("coterie", "ok", "belongs to one")
    else:
        yield Check("coterie", "warn", "belongs to none", ENTER)
    store = where / STORE_FILE
    size = f"{store.stat().st_size / 1024**2:.1f} MiB" if store.exists() else "none before the first start"
    yield Check("store", "ok", size)


def private_check(name: str, path: Path, widest: int) -> Check:
    """A file that no more people may use than those of the mode `widest`."""
    mode = stat.S_IMODE(path.stat().st_mode)
    if mode & ~widest:
        return Check(name, "fail", f"{path} has mode {mode:04o}", f"chmod {widest:o} {path}")
    return Check(name, "ok", f"{path} (mode {mode:04o})")


def _disk(where: Path) -> Iterator[Check]:
    place = next(folder for folder in (where, *where.parents) if folder.is_dir())
    free = shutil.disk_usage(place).free
    level: Literal["ok", "warn", "fail"] = "ok"
    if free < FREE_WARN_BYTES:
        level = "fail" if free < FREE_FAIL_BYTES else "warn"
    yield Check("disk free", level, f"{free / 1024**3:.1f} GiB", "" if level == "ok" else "coterie disk free 5GiB")
    try:
        latency_ms = _fsync_ms(place)
    except OSError as error:
        yield Check("fsync", "fail", f"{place}: {error.strerror}", "choose a writable place with --data-dir")
        return
    slow = latency_ms > FSYNC_WARN_MS
    fix = "every result waits that long: put the data directory on a faster disk" if slow else ""
    yield Check("fsync", "warn" if slow else "ok", f"{latency_ms:.2f} ms (median of {FSYNCS})", fix)


def _fsync_ms(folder: Path) -> float:
    taken: list[float] = []
    with tempfile.TemporaryFile(dir=folder) as file:
        for _ in range(FSYNCS):
            file.write(b"x" * 4096)
            file.flush()
            begin = time.perf_counter()
            os.fsync(file.fileno())
            taken.append(time.perf_counter() - begin)
    return sorted(taken)[FSYNCS // 2] * 1000


def isolation_check(settings: Settings) -> Check:
    """The level that jobs would get from a daemon, tried out."""
    from coterie.app.runner_settings import isolation_here, isolation_view
    from coterie.monitoring.health_checks import isolation_check as judged

    try:
        return Check(**asdict(judged(isolation_view(isolation_here(settings), settings.slots))))
    except UserError as error:
        return Check("isolation", "fail", error.message, error.hint)


def toolchains_check() -> Check:
    """The version managers below this user's home, whose tools jobs have."""
    from coterie.app.runner_settings import toolchains_here

    told = ", ".join(toolchains_here()) or "none below the home; jobs have the programs of the search path"
    return Check("toolchains", "ok", told)


def containers_check(settings: Settings) -> Check:
    """The engine that runs them here; without one all other jobs run as well."""
    from coterie.app.runner_settings import containers_here

    if settings.container_engine == "none":
        return Check("containers", "ok", "none, as container_engine says")
    try:
        return Check("containers", "ok", containers_here(settings))
    except UserError as error:
        return Check("containers", "warn", error.message, f"for jobs that need containers {error.hint}")


def runners_check(settings: Settings) -> Iterator[Check]:
    """Looks for the programs that runners of GitHub and others need."""
    from coterie.app.runner_settings import runner_programs_here

    folder = settings.github.runner_dir
    if folder is None:
        return
    programs = runner_programs_here(settings)
    fix = "" if programs else "unpack actions/runner there: github.com/actions/runner/releases"
    told = f"{folder} has that of {', '.join(programs)}" if programs else f"{folder} has none"
    if (folder / ".credentials").exists():
        told += ", and is a runner itself: jobs here can read its credentials"
        fix = "./config.sh remove, or unpack the program somewhere else"
    yield Check("runner program", "warn" if fix else "ok", told, fix)
