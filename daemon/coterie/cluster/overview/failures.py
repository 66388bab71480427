"""Fetches and caches the first failure of each run for the dashboard, with its line in the log."""

from collections.abc import Iterable
from typing import Final, NamedTuple

import trio

from coterie.cluster.diagnosis.failures import JobFailure, diagnose_failure, find_culprits
from coterie.cluster.interface import Daemon
from coterie.cluster.overview.log_pages import LogPages
from coterie.cluster.overview.views import FailureView
from coterie.cluster.views import JobView, RunView, StepView
from coterie.formats.humanize import truncate_to_line
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import UserError

CACHED_MAX: Final = 1024
MESSAGE_CHARS_MAX: Final = 300
WAIT_S: Final = 0.5
"""The timeout for data from other machines. When it expires, the run list is returned without that data."""
RETRY_S: Final = 2.0
RETRY_S_MAX: Final = 16.0
"""The maximum delay between lookups. The delay doubles after each unsuccessful lookup."""


class _Retry(NamedTuple):
    """The backoff state of an unsuccessful lookup: the time of the next attempt, and the current delay."""

    next_at: float
    pause_s: float


class FailureCache:
    """Looks up and caches the first failure of each run."""

    def __init__(self, daemon: Daemon, logs: LogPages) -> None:
        self._daemon = daemon
        self._logs = logs
        self._cache = BoundedCache[str, FailureView](CACHED_MAX, lru=False)
        self._retries: dict[str, _Retry] = {}

    async def fetch(self, runs: Iterable[RunView]) -> None:
        """Look up the failed step and log line of each run, waiting at most WAIT_S."""
        now = trio.current_time()
        due_runs = [run for run in runs if not self.is_resolved(run) and self._is_due(run.run, now)]
        for run in due_runs:
            last = self._retries.pop(run.run, None)
            pause_s = increase_backoff(last.pause_s if last else 0.0, RETRY_S, RETRY_S_MAX)
            self._retries[run.run] = _Retry(now + pause_s, pause_s)
        with trio.move_on_after(WAIT_S):
            async with trio.open_nursery() as nursery:
                for run in due_runs:
                    nursery.start_soon(self._fetch_failure, run)
        for evicted in list(self._retries)[:-CACHED_MAX]:
            del self._retries[evicted]

    def _is_due(self, run: str, now: float) -> bool:
        return run not in self._retries or self._retries[run].next_at <= now

    def get_retry_delay(self, runs: Iterable[str]) -> float | None:
        """Return the seconds until the next lookup for any of these runs, or None if no lookup is pending."""
        times = [self._retries[run].next_at for run in runs if run in self._retries]
        return max(min(times) - trio.current_time(), 0.0) if times else None

    def is_resolved(self, run: RunView) -> bool:
        """Return whether the run's failure is cached or the run has no failed job."""
        return run.run in self._cache or not find_culprits(run)

    def get(self, run: RunView) -> FailureView | None:
        """Return the available information about the run's first failure, or None if no job failed."""
        failed = find_culprits(run)
        if not failed:
            return None
        return self._cache.get(run.run) or _to_view(JobFailure(failed[0]))

    async def _fetch_failure(self, run: RunView) -> None:
        records = await self._daemon.fetch_steps(run.run, False)
        failure = diagnose_failure(find_culprits(run)[0], records)
        if failure.step is not None:
            self._cache.put(run.run, _to_view(failure, await self._find_log_line(run, failure.job, failure.step)))
        elif run.ended_at is not None and not any(record.missing for record in records):
            self._cache.put(run.run, _to_view(failure))  # The job failed before its first step.
        else:
            return
        self._retries.pop(run.run, None)

    async def _find_log_line(self, run: RunView, job: JobView, step: StepView) -> int | None:
        try:
            return await self._logs.locate_failure(run.run, job.id, step)
        except UserError:  # The log is unavailable, so the row has no line number.
            return None


def _to_view(failure: JobFailure, log_line: int | None = None) -> FailureView:
    message = truncate_to_line(failure.cause, MESSAGE_CHARS_MAX)
    return FailureView(
        failure.job.id, failure.step_name, message, failure.file, failure.line, log_line, failure.job.name
    )
