"""A week in the life of four machines, on a virtual clock: does anything in their cores grow that should not?

python tests/soak/week.py --days 7

A schedule starts a run each hour, and users start some. Two machines sleep at night, and one of them is killed now and
then. The cores of the others are looked through each hour. Exit code 1 if something grew, or all came to no good end.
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
from simulation.end import check_the_end
from simulation.faults import Crash, Cut, Fault
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit
from soak.contents import contents
from soak.levels import Trend, trend

HOUR_S: Final = 3600.0
SERVERS: Final = ("founder", "server")
LAPTOP, DESKTOP = "laptop", "desktop"
CRON: Final = "*/30 * * * *"
RUNS_AN_HOUR: Final = 3
STEPS: Final = "steps of the cores in an hour"
RUNS: Final = "runs"
HISTORY: Final = (
    RUNS,
    "clock.",
    "scheduling.state.",
    "scheduling.run",
    "scheduling.occasions.",
    "bounded_cache.",  # grows until it reaches its limit
)
"""The clock has all that ever happened, and the state a summary of each run, also by its schedule."""


def faults(days: int, day_s: float, chance: Random) -> list[Fault]:
    """Two sleep each night, and the desktop is killed three times a day."""
    found: list[Fault] = []
    for day in range(days):
        others = frozenset({*SERVERS, DESKTOP})
        found.append(Cut(frozenset({LAPTOP}), others, (day + 0.6) * day_s, (day + 0.95) * day_s, notice_s=15.0))
        found.append(Crash(DESKTOP, (day + 0.65) * day_s, 0.3 * day_s, notice_s=15.0))
        found += [Crash(DESKTOP, (day + chance.uniform(0.01, 0.6)) * day_s, 10.0) for _ in range(3)]
    return found


def live(days: int, hour_s: float = HOUR_S) -> dict[str, list[int]]:
    """Counts the things in the cores of the servers at the end of each hour, by name. Raises CheckFailed."""
    chance, began = Random(0), time.monotonic()
    names = (*SERVERS, LAPTOP, DESKTOP)
    settings = SwarmSettings(work=Work(median_s=10.0), acquainted=True)
    swarm = Swarm(settings, [Member(name) for name in names], faults(days, 24 * hour_s, chance))
    looks: list[Counter[str]] = []

    async def scene(swarm: Swarm) -> None:
        steps = 0
        await swarm.until(hour_s / 10)
        plan = swarm.blob(SERVERS[0])
        swarm.machines[SERVERS[0]].register(Register("tick", plan, None, ("schedule",), ((CRON, "UTC"),), "all"))
        for hour in range(24 * days):
            for at in sorted(chance.uniform(hour + 0.1, hour + 1) for _ in range(RUNS_AN_HOUR)):
                await swarm.until(at * hour_s)
                name = chance.choice(names)
                swarm.submit(name, independent_submit(swarm.blob(name), chance.randint(1, 4)))
            await swarm.until((hour + 1) * hour_s)
            looks.append(_look(swarm) + Counter({STEPS: swarm.checkers.steps - steps}))
            steps = swarm.checkers.steps
            if hour % 24 == 23:
                took_min = (time.monotonic() - began) / 60
                print(f"day {hour // 24 + 1} of {days}: {looks[-1][RUNS]} runs, {took_min:.0f} min", flush=True)
        await swarm.peace()
        check_the_end(swarm)

    swarm.run(scene)
    return {name: [look[name] for look in looks] for name in sorted({name for look in looks for name in look})}


def _look(swarm: Swarm) -> Counter[str]:
    cores = [swarm.machines[name].replica for name in SERVERS]
    found = Counter({RUNS: len(cores[0].state.runs)})
    for core in cores:
        found.update(contents(core))
    return found


def grown(held: dict[str, list[int]]) -> tuple[dict[str, Trend], dict[str, Trend]]:
    """Finds the things that grew in the second half: those that do by design, and the others."""
    found = {name: each for name, values in held.items() if (each := trend(values)).grows()}
    by_design = {name: each for name, each in found.items() if name.startswith(HISTORY)}
    return by_design, {name: each for name, each in found.items() if name not in by_design}


def main() -> int:
    """The exit code."""
    parser = argparse.ArgumentParser(description="a simulated week")
    parser.add_argument("--days", type=int, default=7, help="for how long (7)")
    try:
        held = live(parser.parse_args().days)
    except CheckFailed as failure:
        print(f"it came to no good end: {failure}")
        return 1
    by_design, beside = grown(held)
    for verdict, found in (("grew by design, with the history of runs", by_design), ("GREW", beside)):
        for name, each in found.items():
            print(f"{verdict}: {name} from {each.mean - each.growth / 2:,.0f} to {each.mean + each.growth / 2:,.0f}")
    print(f"{len(held) - len(by_design) - len(beside)} other parts of the cores were level")
    return 1 if beside else 0


if __name__ == "__main__":
    sys.exit(main())
