"""The directories that commands and Python tasks find as `~/.cache`. They stay on this machine between jobs.

Whoever can write to a cache can run code in every job that uses it. Jobs therefore share one only if the same machines
are behind their runs, their project is the same, and they reach the same networks.
"""

import hashlib
import json
import os
import tempfile
from collections import Counter
from collections.abc import Collection, Generator, Iterable
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

import trio

from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.formats.generated_steps import PROJECT_VARIABLE
from coterie.sandbox.processes.limits import measure_tree
from coterie.sandbox.workspace import remove_or_warn
from coterie.system.disk import translate_disk_errors
from coterie_protocols.names import INTERNET_ONLY_LABEL
from coterie_protocols.workflow.authority.job_authority import get_planned_authority

HOME_CACHES_DIR: Final = "home-caches"


class HomeCache(NamedTuple):
    name: str
    bytes: int
    used_ms: int


def name_home_cache(request: JobRequest, machines: Collection[str]) -> str | None:
    """Return None if the job gets none. `machines` are those behind its run."""
    project = request.job.env.get(PROJECT_VARIABLE)
    authority = get_planned_authority(request.config.submission)
    if not project or not machines or authority.is_fetched or not authority.gets_credentials:
        return None
    key = [sorted(machines), project, INTERNET_ONLY_LABEL in request.job.labels]
    return hashlib.sha256(json.dumps(key).encode()).hexdigest()[:16]


class HomeCaches:
    """A cache is deleted whole, because only its programs know which of its files belong together."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._users = Counter[str]()

    @contextmanager
    def use(self, name: str) -> Generator[Path]:
        """Yield the cache's real path, and protect it from `remove`. Raise DiskFailed."""
        path = self._directory.resolve() / name
        with translate_disk_errors(path):
            self._directory.mkdir(mode=0o700, exist_ok=True)
            path.mkdir(mode=0o700, exist_ok=True)
        self._users[name] += 1
        try:
            yield path
        finally:
            self._users -= Counter([name])
            with suppress(FileNotFoundError):  # a job without a sandbox can remove it
                os.utime(path)

    async def scan(self) -> list[HomeCache]:
        """Return those that no job is using."""
        return await trio.to_thread.run_sync(self._measure, set(self._users))

    def _measure(self, used: Collection[str]) -> list[HomeCache]:
        caches: list[HomeCache] = []
        for path in self._directory.glob("*"):
            if path.name not in used:
                with suppress(FileNotFoundError):  # it is being removed
                    caches.append(HomeCache(path.name, measure_tree(str(path)), path.stat().st_mtime_ns // 1_000_000))
        return caches

    async def remove(self, caches: Iterable[HomeCache]) -> None:
        """Skip those that a job has taken since the scan. No job gets a partly deleted one. Raise DiskFailed."""
        for cache in caches:
            path = self._directory / cache.name
            if cache.name not in self._users and path.is_dir():
                with translate_disk_errors(path):
                    trash = path.rename(tempfile.mkdtemp(dir=self._directory, prefix="removed-"))
                await remove_or_warn(trash)
