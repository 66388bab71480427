"""Reads line ranges from job logs of any size, and searches them."""

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import trio

from coterie.cluster.interface import Daemon
from coterie.cluster.overview.log_index import (
    LINE_BYTES_MAX,
    LogGroup,
    LogIndex,
    TitlePattern,
    build_groups,
    build_groups_from_titles,
    find_failure_line,
)
from coterie.cluster.overview.views import LogLinesView, LogMatchesView
from coterie.cluster.views import JobView, StepView
from coterie.formats.log_lines import TIMESTAMP_CHARS
from coterie.node.transfer.fetch_server import closing
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import NotFound, suggest_names

INDEXES_MAX: Final = 32
"""The maximum number of cached log indexes. The index of a 100 MB log takes a few hundred kilobytes."""
LINES_MAX: Final = 5_000
PART_BYTES_MAX: Final = 4 * 1024 * 1024
FOLDS_MAX: Final = 2_000
MATCHES_MAX: Final = 1_000
STEPS_WAIT_S: Final = 1.0
"""The timeout for fetching a job's step records from another machine.

When it expires, the log is returned without the records.
"""


class _LogKey(NamedTuple):
    """Identifies the log of an attempt.

    An `attempt` of None selects the effective attempt, whose number is `latest`. `displayed_job` is either `job` or a
    job of the reusable workflow that `job` calls. If the log is shared with other jobs, the displayed job's lines start
    with `prefix`.
    """

    run: str
    job: str
    displayed_job: str
    attempt: int | None
    latest: int
    prefix: str


@dataclass(slots=True)
class _CachedLog:
    index: LogIndex
    lock: trio.Lock = field(default_factory=trio.Lock)
    is_complete: bool = False
    groups: tuple[LogGroup, ...] | None = None
    """The groups according to the job's step records, which can themselves be too large to keep."""
    titles: Sequence[TitlePattern] = ()


class LogPages:
    """Provides paged access to job logs.

    Both callbacks take a run and a job. `has_local_log` returns whether the log is stored on this machine, and
    `get_titles` returns the titles of the job's planned steps.
    """

    def __init__(
        self,
        daemon: Daemon,
        has_local_log: Callable[[str, str], bool],
        get_titles: Callable[[str, str], Sequence[TitlePattern]] = lambda *_: (),
    ) -> None:
        self._daemon = daemon
        self._has_local_log = has_local_log
        self._get_titles = get_titles
        self._cache = BoundedCache[_LogKey, _CachedLog](INDEXES_MAX, lru=False)

    async def read_lines(self, run: str, job: str, attempt: int | None, first: int, count: int) -> LogLinesView:
        """Return `count` lines, starting at line `first`. A negative `first` counts from the end of the log.

        May raise NotFound or TryLater.
        """
        key, view = self._resolve(run, job, attempt)
        cached = await self._update_index(key, view)
        index = cached.index
        if cached.is_complete and cached.groups is None and key.attempt in (None, key.latest):
            steps = await self._fetch_steps(key)
            cached.groups = build_groups(index, steps, FOLDS_MAX) if steps else None
        start = max(first if first > 0 else index.total + 1 + first, 1)
        if (groups := cached.groups) is None:
            cached.titles = cached.titles or self._get_titles(key.run, view.job)
            groups = build_groups_from_titles(index, cached.titles, FOLDS_MAX)
        return LogLinesView(
            first=start,
            total=index.total,
            complete=cached.is_complete,
            lines=tuple(await self._read(key, index, start, min(count, LINES_MAX))),
            groups=tuple(
                {"name": group.name, "from": group.start, "to": group.end, "step": group.step, "status": group.status}
                for group in groups
            ),
            prefix=key.prefix,
        )

    async def search(self, run: str, job: str, attempt: int | None, text: str, after: int) -> LogMatchesView:
        """Find the lines after line `after` that contain `text`, ignoring case. May raise NotFound or TryLater."""
        key, view = self._resolve(run, job, attempt)
        index = (await self._update_index(key, view)).index
        matches: list[int] = []
        needle, prefix = text.casefold(), key.prefix.encode()
        async with aclosing(self._read_blocks(key, index, after + 1)) as blocks:
            async for number, block in blocks:
                if needle not in block.decode(errors="replace").casefold():
                    continue
                for line, content in enumerate(block.split(b"\n"), number):
                    if line <= after or not content.startswith(prefix, TIMESTAMP_CHARS):
                        continue
                    if needle in content[TIMESTAMP_CHARS + len(prefix) :].decode(errors="replace").casefold():
                        matches.append(line)
                if len(matches) > MATCHES_MAX:
                    break
        return LogMatchesView(tuple(matches[:MATCHES_MAX]), len(matches) > MATCHES_MAX)

    async def locate_failure(self, run: str, job: str, step: StepView) -> int | None:
        """Return the line on which a step failed, or None if it is unknown or the log is on another machine."""
        if not self._has_local_log(run, job):
            return None
        key, view = self._resolve(run, job, None)
        return find_failure_line((await self._update_index(key, view)).index, step)

    def _resolve(self, run: str, job: str, attempt: int | None) -> tuple[_LogKey, JobView]:
        view = self._daemon.run(run)
        jobs = {candidate.id: candidate for candidate in view.jobs}
        job_view = jobs.get(job) or next(
            (candidate for candidate in view.jobs if job.startswith(f"{candidate.id} / ")), None
        )
        if job_view is None:
            raise NotFound(f"the run has no job {job!r}", suggest_names(job, jobs))
        prefix = f"{job} | " if view.placement == "run" or job_view.id != job else ""
        return _LogKey(view.run, job_view.id, job, attempt, job_view.attempt, prefix), job_view

    async def _fetch_steps(self, key: _LogKey) -> tuple[StepView, ...]:
        with trio.move_on_after(STEPS_WAIT_S):
            jobs = await self._daemon.fetch_steps(key.run, False)
            return next((job.steps for job in jobs if job.id == key.displayed_job), ())
        return ()

    async def _update_index(self, key: _LogKey, view: JobView) -> _CachedLog:
        """Extend the index of a log to the log's current end."""
        cached = self._cache.get(key) or self._cache.put(key, _CachedLog(LogIndex(key.prefix)))
        async with cached.lock:
            if not cached.is_complete:
                has_finished = _has_finished(view, key.attempt)
                async with aclosing(self._read_bytes(key, cached.index.size_bytes)) as chunks:
                    async for chunk in chunks:
                        cached.index.feed(chunk)
                cached.is_complete = has_finished
        return cached

    async def _read(self, key: _LogKey, index: LogIndex, start: int, count: int) -> list[str]:
        """Read up to `count` lines from line `start`, stopping early at PART_BYTES_MAX or the end of the log."""
        lines: list[bytes] = []
        size = 0
        async with aclosing(self._read_blocks(key, index, start)) as blocks:
            async for number, block in blocks:
                size += len(block)
                lines += block.split(b"\n")[max(start - number, 0) :]
                if len(lines) >= count or size > PART_BYTES_MAX:
                    break
        return [line.decode(errors="replace") for line in lines[:count]]

    async def _read_blocks(self, key: _LogKey, index: LogIndex, line: int) -> AsyncGenerator[tuple[int, bytes]]:
        """Yield blocks of whole lines, each with the number of its first line, starting at or before `line`."""
        number, offset = index.find_checkpoint(line)
        partial_line = b""
        async with aclosing(self._read_bytes(key, offset)) as chunks:
            async for chunk in chunks:
                lines, newline, end = chunk.rpartition(b"\n")
                if not newline:
                    partial_line += chunk[: LINE_BYTES_MAX - len(partial_line)]
                    continue
                block = partial_line + lines
                yield number, block
                number += block.count(b"\n") + 1
                partial_line = end
        if partial_line:
            yield number, partial_line

    async def _read_bytes(self, key: _LogKey, offset: int) -> AsyncGenerator[bytes]:
        async with self._daemon.open_log(key.run, key.job, key.attempt, offset, False) as source:
            async with closing(source) as chunks:
                async for chunk in chunks:
                    yield chunk


def _has_finished(job: JobView, attempt: int | None) -> bool:
    if job.ended_at is not None:
        return True
    if job.attempt:
        return attempt is not None and attempt < job.attempt
    return any(item.attempt == attempt and item.superseded for item in job.attempts)
