"""Benchmark of how soon required checks reach GitHub when an organization needs more writes than one account has."""

import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import trio
import trio.testing

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.busy_account import MATRIX, REQUIRED, BusyAccount, Push
from bench.figures import Effort, Figure, main, percentile
from coterie.app.log import configure_log

REPOSITORIES: Final = 100
RUN_INTERVAL_S: Final = 8 * 3600 / 1000
RUNS: Final = {Effort.QUICK: 160, Effort.NORMAL: 1000, Effort.LONG: 3000}
MATRIX_INTERVAL_RUNS: Final = 500
"""The first matrix finds the budget unused, which tempts most. Later ones find it nearly spent."""
DELAY_S_MAX: Final = 60.0
DRAIN_S: Final = 600.0


async def play_day(account: BusyAccount, repositories: int, runs: int) -> None:
    """Push to the repositories in turn. The first one also runs a matrix of 256 that is not required."""
    names = [f"acme/app{number}" for number in range(repositories)]
    for name in names:
        await account.add(name)
    start = trio.current_time()
    for number in range(runs):
        await trio.sleep_until(start + number * RUN_INTERVAL_S)
        if number % MATRIX_INTERVAL_RUNS == 0:
            await account.push(names[0], MATRIX)
        await account.push(names[number % repositories])
    await trio.sleep(DRAIN_S)


def list_required_delays(account: BusyAccount) -> list[float]:
    return [account.get_delay_s(push, job) for push in account.pushes.values() for job in REQUIRED if job in push.jobs]


def _get_verdict_delay_s(account: BusyAccount, push: Push) -> float:
    """Return how long after its end a run had either all its results or its summary."""
    jobs: Sequence[str] = [""] if "" in account.get_states(push) else list(push.jobs)
    return max(account.get_delay_s(push, job) for job in jobs)


async def _measure(runs: int) -> list[Figure]:
    account = BusyAccount()
    async with account.start():
        await play_day(account, REPOSITORIES, runs)
    delays = list_required_delays(account)
    summaries = [_get_verdict_delay_s(account, push) for push in account.pushes.values()]
    hours, late = (runs * RUN_INTERVAL_S + DRAIN_S) / 3600, sum(delay > DELAY_S_MAX for delay in summaries)
    writes, requests = len(account.forge.writes["token"]), len(account.forge.requests)
    pending = sum("pending" in account.get_states(push).values() for push in account.pushes.values())
    return [
        Figure(
            what=f"the slowest of {len(delays):,} required checks",
            value=max(delays),
            unit="s",
            goal=DELAY_S_MAX,
            note=f"median {percentile(delays, 50):.1f} s",
        ),
        Figure(
            what="a run's summary, or all its results (median)",
            value=percentile(summaries, 50),
            unit="s",
            note=f"{late} took over a minute, the slowest {max(summaries) / 60:.0f} min",
        ),
        Figure(what="commits left with a pending status", value=pending, unit="", goal=0),
        Figure(what="requests that the forge refused", value=account.refusals, unit="", goal=0),
        Figure(what="writes", value=writes / hours, unit="per hour", note=f"of {requests / hours:,.0f} requests"),
    ]


def measure(effort: Effort) -> Iterator[Figure]:
    """Play 125 runs per hour, each with four jobs of which two are required."""
    configure_log("warning", "auto")  # unconfigured, structlog prints to stdout
    yield from trio.run(_measure, RUNS[effort], clock=trio.testing.MockClock(autojump_threshold=0))


if __name__ == "__main__":
    main(measure)
