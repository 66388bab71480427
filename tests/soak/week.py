"""Simulates four machines for a week of virtual time to detect unbounded growth in their replicas.

python tests/soak/week.py --days 7

A schedule and users start runs. Two machines sleep at night, and one of them is killed periodically. The replicas of
the other two are sampled hourly. The exit code is 1 if anything grew unexpectedly or an invariant was violated.
"""

import argparse
import sys
import time
from collections import Counter
from pathlib import Path
from random import Random
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from coterie_protocols.clock.ops import Register
from simulation.checkers import CheckFailed
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, Partition
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit
from soak.contents import count_items
from soak.levels import Trend, fit_trend

HOUR_S: Final = 3600.0
SERVERS: Final = ("founder", "server")
LAPTOP, DESKTOP = "laptop", "desktop"
CRON: Final = "*/30 * * * *"
RUNS_PER_HOUR: Final = 3
STEPS: Final = "replica steps per hour"
RUNS: Final = "runs"
HISTORY: Final = (
    RUNS,
    "clock.",
    "scheduling.state.",
    "scheduling.run",
    "scheduling.trigger_dedup.",
    "bounded_cache.",  # grows until it reaches its limit
)
"""Prefixes of the collections that are expected to grow: the clock's events, run summaries and trigger keys."""


def make_faults(days: int, day_s: float, rng: Random) -> list[Fault]:
    """Return faults in which two machines sleep each night and the desktop is killed three times a day."""
    planned: list[Fault] = []
    for day in range(days):
        others = frozenset({*SERVERS, DESKTOP})
        planned.append(Partition(frozenset({LAPTOP}), others, (day + 0.6) * day_s, (day + 0.95) * day_s, notice_s=15.0))
        planned.append(Crash(DESKTOP, (day + 0.65) * day_s, 0.3 * day_s, notice_s=15.0))
        planned += [Crash(DESKTOP, (day + rng.uniform(0.01, 0.6)) * day_s, 10.0) for _ in range(3)]
    return planned


def simulate_week(days: int, hour_s: float = HOUR_S) -> dict[str, list[int]]:
    """Simulate and return hourly item counts of the servers' replicas by name. Raise CheckFailed on a violation."""
    rng, start = Random(0), time.monotonic()
    names = (*SERVERS, LAPTOP, DESKTOP)
    settings = SwarmSettings(work=Work(median_s=10.0), acquainted=True)
    swarm = Swarm(settings, [Member(name) for name in names], make_faults(days, 24 * hour_s, rng))
    samples: list[Counter[str]] = []

    async def scene(swarm: Swarm) -> None:
        steps = 0
        await swarm.until(hour_s / 10)
        plan = swarm.blob(SERVERS[0])
        swarm.machines[SERVERS[0]].register(Register("tick", plan, None, ("schedule",), ((CRON, "UTC"),), "all"))
        for hour in range(24 * days):
            for at in sorted(rng.uniform(hour + 0.1, hour + 1) for _ in range(RUNS_PER_HOUR)):
                await swarm.until(at * hour_s)
                name = rng.choice(names)
                swarm.submit(name, independent_submit(swarm.blob(name), rng.randint(1, 4)))
            await swarm.until((hour + 1) * hour_s)
            samples.append(_sample_counts(swarm) + Counter({STEPS: swarm.checkers.steps - steps}))
            steps = swarm.checkers.steps
            if hour % 24 == 23:
                took_min = (time.monotonic() - start) / 60
                print(f"day {hour // 24 + 1} of {days}: {samples[-1][RUNS]} runs, {took_min:.0f} min", flush=True)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scene)
    return {
        name: [sample[name] for sample in samples] for name in sorted({name for sample in samples for name in sample})
    }


def _sample_counts(swarm: Swarm) -> Counter[str]:
    replicas = [swarm.machines[name].replica for name in SERVERS]
    counts = Counter({RUNS: len(replicas[0].state.runs)})
    for replica in replicas:
        counts.update(count_items(replica))
    return counts


def find_growing_collections(held: dict[str, list[int]]) -> tuple[dict[str, Trend], dict[str, Trend]]:
    """Return the collections that grew in the second half, split into expected and unexpected growth."""
    trends = {name: result for name, values in held.items() if (result := fit_trend(values)).grows()}
    by_design = {name: result for name, result in trends.items() if name.startswith(HISTORY)}
    return by_design, {name: result for name, result in trends.items() if name not in by_design}


def main() -> int:
    """Run the simulation and return the exit code."""
    parser = argparse.ArgumentParser(description="a simulated week")
    parser.add_argument("--days", type=int, default=7, help="duration in days (default: 7)")
    try:
        counts = simulate_week(parser.parse_args().days)
    except CheckFailed as failure:
        print(f"the simulation failed: {failure}")
        return 1
    by_design, unexpected = find_growing_collections(counts)
    for verdict, trends in (("grew by design", by_design), ("GREW", unexpected)):
        for name, fit in trends.items():
            print(f"{verdict}: {name} from {fit.mean - fit.growth / 2:,.0f} to {fit.mean + fit.growth / 2:,.0f}")
    print(f"{len(counts) - len(by_design) - len(unexpected)} other collections did not grow")
    return 1 if unexpected else 0


if __name__ == "__main__":
    sys.exit(main())
