"""Reads parts of a job's log by the numbers of their lines, and finds text in it, however long it is."""

from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import trio

from coterie.cluster.interface import Daemon
from coterie.cluster.overview.log_index import (
    LINE_BYTES_MAX,
    LogIndex,
    Title,
    groups_in,
    groups_so_far,
    line_of_failure,
)
from coterie.cluster.overview.views import LogLinesView, LogMatchesView
from coterie.cluster.views import JobView, StepView
from coterie.formats.log_lines import TIMESTAMP_CHARS
from coterie.peer.serving import closing
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import NotFound, names_like

INDEXES_MAX: Final = 32
"""The logs that are known at a time; one of 100 MB takes some hundred kilobytes."""
LINES_MAX: Final = 5_000
PART_BYTES_MAX: Final = 4 * 1024 * 1024
FOLDS_MAX: Final = 2_000
MATCHES_MAX: Final = 1_000
STEPS_WAIT_S: Final = 1.0
"""Another machine may have the record of a job's steps: its log is shown without them rather than late."""


class _Wanted(NamedTuple):
    """The log of an attempt; `attempt` None is the one that counts, which `latest` tells from others.

    `shown` is the job, or one of the workflow that it calls. Where others share the log its lines have a `prefix`.
    """

    run: str
    job: str
    shown: str
    attempt: int | None
    latest: int
    prefix: str


@dataclass(slots=True)
class _Known:
    index: LogIndex
    turn: trio.Lock = field(default_factory=trio.Lock)
    is_whole: bool = False
    steps: tuple[StepView, ...] = ()
    titles: Sequence[Title] = ()


class LogPages:
    """The logs of the jobs that `daemon` knows.

    `is_here` tells whether this machine has that of a job of a run, `titles_of` which steps the job will have.
    """

    def __init__(
        self,
        daemon: Daemon,
        is_here: Callable[[str, str], bool],
        titles_of: Callable[[str, str], Sequence[Title]] = lambda *_: (),
    ) -> None:
        self._daemon = daemon
        self._is_here = is_here
        self._titles_of = titles_of
        self._known = BoundedCache[_Wanted, _Known](INDEXES_MAX, lru=False)

    async def lines(self, run: str, job: str, attempt: int | None, first: int, count: int) -> LogLinesView:
        """`count` lines from `first` on, or from so many before the end. Raises NotFound, TryLater."""
        wanted, view = self._find(run, job, attempt)
        known = await self._indexed(wanted, view)
        index = known.index
        if known.is_whole and not known.steps and wanted.attempt in (None, wanted.latest):
            known.steps = await self._steps(wanted)
        start = max(first if first > 0 else index.total + 1 + first, 1)
        if known.steps:
            groups = groups_in(index, known.steps, FOLDS_MAX)
        else:
            known.titles = known.titles or self._titles_of(wanted.run, view.job)
            groups = groups_so_far(index, known.titles, FOLDS_MAX)
        return LogLinesView(
            first=start,
            total=index.total,
            complete=known.is_whole,
            lines=tuple(await self._read(wanted, index, start, min(count, LINES_MAX))),
            groups=tuple(
                {"name": each.name, "from": each.start, "to": each.end, "step": each.step, "status": each.status}
                for each in groups
            ),
            prefix=wanted.prefix,
        )

    async def search(self, run: str, job: str, attempt: int | None, text: str, after: int) -> LogMatchesView:
        """The lines after that one that contain a text, in upper or lower case. Raises NotFound, TryLater."""
        wanted, view = self._find(run, job, attempt)
        index = (await self._indexed(wanted, view)).index
        matches: list[int] = []
        sought, prefix = text.casefold(), wanted.prefix.encode()
        async with aclosing(self._blocks(wanted, index, after + 1)) as blocks:
            async for number, block in blocks:
                if sought not in block.decode(errors="replace").casefold():
                    continue
                for line, content in enumerate(block.split(b"\n"), number):
                    if line <= after or not content.startswith(prefix, TIMESTAMP_CHARS):
                        continue
                    if sought in content[TIMESTAMP_CHARS + len(prefix) :].decode(errors="replace").casefold():
                        matches.append(line)
                if len(matches) > MATCHES_MAX:
                    break
        return LogMatchesView(tuple(matches[:MATCHES_MAX]), len(matches) > MATCHES_MAX)

    async def line_of_failure(self, run: str, job: str, step: StepView) -> int | None:
        """The line on which a step failed; None if it is not known, or the log is on another machine."""
        if not self._is_here(run, job):
            return None
        wanted, view = self._find(run, job, None)
        return line_of_failure((await self._indexed(wanted, view)).index, step)

    def _find(self, run: str, job: str, attempt: int | None) -> tuple[_Wanted, JobView]:
        view = self._daemon.run(run)
        jobs = {each.id: each for each in view.jobs}
        found = jobs.get(job) or next((each for each in view.jobs if job.startswith(f"{each.id} / ")), None)
        if found is None:
            raise NotFound(f"the run has no job {job!r}", names_like(job, jobs))
        prefix = f"{job} | " if view.placement == "run" or found.id != job else ""
        return _Wanted(view.run, found.id, job, attempt, found.attempt, prefix), found

    async def _steps(self, wanted: _Wanted) -> tuple[StepView, ...]:
        with trio.move_on_after(STEPS_WAIT_S):
            jobs = await self._daemon.steps(wanted.run, False)
            return next((job.steps for job in jobs if job.id == wanted.shown), ())
        return ()

    async def _indexed(self, wanted: _Wanted, view: JobView) -> _Known:
        """Brings the index of a log up to all that is there by now."""
        known = self._known.get(wanted) or self._known.put(wanted, _Known(LogIndex(wanted.prefix)))
        async with known.turn:
            if not known.is_whole:
                is_over = view.ended_at is not None or (wanted.attempt or wanted.latest) < wanted.latest
                async with aclosing(self._bytes(wanted, known.index.size_bytes)) as chunks:
                    async for chunk in chunks:
                        known.index.feed(chunk)
                known.is_whole = is_over
        return known

    async def _read(self, wanted: _Wanted, index: LogIndex, start: int, count: int) -> list[str]:
        """Fewer than `count` where they are long, or the log ends."""
        lines: list[bytes] = []
        size = 0
        async with aclosing(self._blocks(wanted, index, start)) as blocks:
            async for number, block in blocks:
                size += len(block)
                lines += block.split(b"\n")[max(start - number, 0) :]
                if len(lines) >= count or size > PART_BYTES_MAX:
                    break
        return [line.decode(errors="replace") for line in lines[:count]]

    async def _blocks(self, wanted: _Wanted, index: LogIndex, line: int) -> AsyncGenerator[tuple[int, bytes]]:
        """Whole lines from a place before `line` on, as many at a time as there are; each with its first number."""
        number, offset = index.place_before(line)
        rest = b""
        async with aclosing(self._bytes(wanted, offset)) as chunks:
            async for chunk in chunks:
                lines, newline, end = chunk.rpartition(b"\n")
                if not newline:
                    rest += chunk[: LINE_BYTES_MAX - len(rest)]
                    continue
                block = rest + lines
                yield number, block
                number += block.count(b"\n") + 1
                rest = end
        if rest:
            yield number, rest

    async def _bytes(self, wanted: _Wanted, offset: int) -> AsyncGenerator[bytes]:
        async with self._daemon.logs(wanted.run, wanted.job, wanted.attempt, offset, False) as source:
            async with closing(source) as chunks:
                async for chunk in chunks:
                    yield chunk
