"""Fetches and caches the first failure of each run for the dashboard, with its line in the log."""

from collections.abc import Iterable
from typing import Final, NamedTuple

import trio

from coterie.cluster.diagnosis.failures import JobFailure, diagnose_failure, find_failed_jobs
from coterie.cluster.interface import Daemon
from coterie.cluster.overview.log_pages import LogPages
from coterie.cluster.overview.views import FailureView
from coterie.cluster.views import JobView, RunView, StepView
from coterie.formats.humanize import one_line
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import UserError

REMEMBERED_MAX: Final = 1024
MESSAGE_CHARS_MAX: Final = 300
WAIT_S: Final = 0.5
"""The time for what only other machines know: a list is shown without it rather than late."""
AGAIN_S: Final = 2.0
AGAIN_S_MAX: Final = 16.0
"""The longest pause before they are asked again; each try in vain doubles it."""


class _Search(NamedTuple):
    """A search in vain: when it is time for the next one, and how long that is after the last."""

    next_at: float
    pause_s: float


class Failures:
    """The first failure of each run; those that were found are remembered."""

    def __init__(self, daemon: Daemon, logs: LogPages) -> None:
        self._daemon = daemon
        self._logs = logs
        self._found = BoundedCache[str, FailureView](REMEMBERED_MAX, lru=False)
        self._open: dict[str, _Search] = {}

    async def look_into(self, runs: Iterable[RunView]) -> None:
        """Finds the steps and lines at which runs failed, as far as they can be had soon."""
        now = trio.current_time()
        wanted = [run for run in runs if not self.is_known(run) and self._is_due(run.run, now)]
        for run in wanted:
            last = self._open.pop(run.run, None)
            pause_s = increase_backoff(last.pause_s if last else 0.0, AGAIN_S, AGAIN_S_MAX)
            self._open[run.run] = _Search(now + pause_s, pause_s)
        with trio.move_on_after(WAIT_S):
            async with trio.open_nursery() as nursery:
                for run in wanted:
                    nursery.start_soon(self._find, run)
        for old in list(self._open)[:-REMEMBERED_MAX]:
            del self._open[old]

    def _is_due(self, run: str, now: float) -> bool:
        return run not in self._open or self._open[run].next_at <= now

    def again_s(self, runs: Iterable[str]) -> float | None:
        """After how many seconds more may be known of one of these runs; None where all is."""
        times = [self._open[run].next_at for run in runs if run in self._open]
        return max(min(times) - trio.current_time(), 0.0) if times else None

    def is_known(self, run: RunView) -> bool:
        """Is there no more to find?"""
        return run.run in self._found or not find_failed_jobs(run)

    def of(self, run: RunView) -> FailureView | None:
        """Tells what is known of the first failure of a run."""
        failed = find_failed_jobs(run)
        if not failed:
            return None
        return self._found.get(run.run) or _to_view(JobFailure(failed[0]))

    async def _find(self, run: RunView) -> None:
        records = await self._daemon.steps(run.run, False)
        failure = diagnose_failure(find_failed_jobs(run)[0], records)
        if failure.step is not None:
            self._found.put(run.run, _to_view(failure, await self._log_line(run, failure.job, failure.step)))
        elif run.ended_at is not None and not any(record.missing for record in records):
            self._found.put(run.run, _to_view(failure))  # it failed before its first step
        else:
            return
        self._open.pop(run.run, None)

    async def _log_line(self, run: RunView, job: JobView, step: StepView) -> int | None:
        try:
            return await self._logs.line_of_failure(run.run, job.id, step)
        except UserError:  # it is not at hand: the row does without
            return None


def _to_view(failure: JobFailure, log_line: int | None = None) -> FailureView:
    message = one_line(failure.message, MESSAGE_CHARS_MAX)
    return FailureView(failure.job.id, failure.step_name, message, failure.file, failure.line, log_line)
