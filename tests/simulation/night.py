"""Simulates many seeds on all CPUs, and reports each failure with a command to reproduce it.

Each seed determines a swarm with all kinds of faults, protected deployments, lost machines, commit statuses and
pushes to a polled repository.

python tests/simulation/night.py --seeds 10000 [--first N] [--processes N] [--scenarios NAME...]
python tests/simulation/night.py --seed N [--peers 20]
"""

import argparse
import os
import signal
import sys
import time
import traceback
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass
from functools import partial
from multiprocessing import active_children, get_context
from pathlib import Path
from random import Random
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from nightly.progress import Recorder
from simulation.checkers import CheckFailed
from simulation.delivery.handover import simulate_handover
from simulation.delivery.scenario import simulate_delivery
from simulation.deployments import simulate_deployments
from simulation.machine_loss import simulate_machine_loss
from simulation.scenario import Outcome, simulate_seed
from simulation.statuses import simulate_statuses
from simulation.swarm import innermost

NIGHTLY_SEEDS: Final = 10_000
SIZES: Final = (2, 3, 3, 4, 5, 6, 8, 12, 20)
"""Swarm sizes in machines. Most coteries are small, and small swarms are fast to simulate."""
PROGRESS_EVERY_S: Final = 60.0
_FIXED_SIZE_SCENARIOS: Final[Mapping[str, Callable[[int], object]]] = {
    "machine-loss": simulate_machine_loss,
    "deployments": simulate_deployments,
    "delivery": simulate_delivery,
    "handover": simulate_handover,
    "statuses": simulate_statuses,
}
SCENARIOS: Final = (*_FIXED_SIZE_SCENARIOS, "swarm")


@dataclass(frozen=True, slots=True)
class Failure:
    """A failed seed and the reason."""

    seed: int
    peers: int
    why: str

    def __str__(self) -> str:
        command = f".venv/bin/python tests/simulation/night.py --seed {self.seed} --peers {self.peers}"
        return f"seed {self.seed}: {self.why}\n  to reproduce: {command}"


def size_of(seed: int) -> int:
    """Return the default number of machines for a seed."""
    return Random(f"{seed}/size").choice(SIZES)


def simulate_scenarios(seed: int, peers: int, names: Collection[str] = SCENARIOS) -> Outcome | None:
    """Simulate the named scenarios of a seed, and return the outcome of its swarm if that is among them."""
    for name, simulate in _FIXED_SIZE_SCENARIOS.items():
        if name in names:
            simulate(seed)
    return simulate_seed(seed, peers) if "swarm" in names else None


def try_seed(
    seed: int, peers: int | None = None, simulate: Callable[[int, int], Outcome | None] = simulate_scenarios
) -> Outcome | Failure | None:
    """Simulate a seed and return its outcome or failure."""
    peers = peers or size_of(seed)
    try:
        return simulate(seed, peers)
    except CheckFailed as failure:
        return Failure(seed, peers, str(failure))
    except Exception as error:  # noqa: BLE001 - report the error and continue with other seeds
        return Failure(seed, peers, "a crash\n" + "".join(traceback.format_exception(innermost(error))).rstrip())


def simulate_all(seeds: Sequence[int], peers: int | None, processes: int, names: Collection[str]) -> int:
    """Simulate the seeds until they end or Ctrl-C is pressed. Print progress and return the number of failures."""
    start = reported_at = time.monotonic()
    completed = failures = 0
    recorder, simulate = Recorder(), partial(simulate_scenarios, names=names)
    recorder.record("planned", (f"seeds::{seed}" for seed in seeds))
    print(f"{len(seeds):,} seeds from {seeds[0]} on {processes} CPUs; a time estimate follows in a minute", flush=True)
    pool = ProcessPoolExecutor(processes, get_context("spawn"), signal.signal, (signal.SIGINT, signal.SIG_IGN))
    try:
        futures = {pool.submit(try_seed, seed, peers, simulate): seed for seed in seeds}
        for future in as_completed(futures):
            outcome = future.result()
            completed += 1
            recorder.record("failed" if isinstance(outcome, Failure) else "passed", [f"seeds::{futures[future]}"])
            if isinstance(outcome, Failure):
                failures += 1
                print(outcome, flush=True)
            now = time.monotonic()
            if now - reported_at >= PROGRESS_EVERY_S:
                reported_at = now
                left_min = (now - start) / completed * (len(seeds) - completed) / 60
                print(f"{completed:,} done, {failures} failed, about {left_min:,.0f} min left", flush=True)
    except KeyboardInterrupt:
        for worker in active_children():
            worker.kill()
    finally:
        pool.shutdown(cancel_futures=True)
    print(f"{completed:,} of {len(seeds):,} seeds, {failures} failed, {time.monotonic() - start:,.0f} s")
    return failures


def main() -> int:
    """Return the exit code: 0 if every seed passed."""
    parser = argparse.ArgumentParser(description="simulate swarms under faults")
    parser.add_argument("--seeds", type=int, default=NIGHTLY_SEEDS, help="number of seeds (default: 10000)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default: 0)")
    parser.add_argument("--seed", type=int, help="simulate only this seed")
    parser.add_argument("--peers", type=int, help="machines per swarm (default: derived from the seed)")
    parser.add_argument("--processes", type=int, default=os.cpu_count(), help="(default: one per CPU)")
    parser.add_argument("--scenarios", nargs="+", choices=SCENARIOS, default=SCENARIOS, help="(default: all)")
    arguments = parser.parse_args()
    if arguments.seed is not None:
        outcome = try_seed(arguments.seed, arguments.peers, partial(simulate_scenarios, names=arguments.scenarios))
        print(outcome or "passed")
        return isinstance(outcome, Failure)
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    return simulate_all(seeds, arguments.peers, arguments.processes, arguments.scenarios) > 0


if __name__ == "__main__":
    sys.exit(main())
