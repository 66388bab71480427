"""Simulates up to twenty machines with faults, Byzantine peers and users for 90 seconds, then checks convergence."""

import os
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Final

import pytest

from simulation.night import try_seed
from simulation.scenario import Outcome, simulate_seed

pytestmark = pytest.mark.slow

SEEDS: Final = ((1, 20), (3, 6), (16, 6), (219, 6))
"""Seeds with their sizes. With the seeds of past failures, they cover every fault, Byzantine behavior and setting."""
LARGE_SEEDS: Final = tuple(pytest.param(seed, 20, marks=pytest.mark.nightly) for seed in (2, 3, 13, 42))
SMALL_SEEDS: Final = (8093, 1538)
"""`make nightly` and `make simulate` try fresh ones."""


simulate_once = cache(simulate_seed)


@pytest.mark.parametrize(("seed", "peers"), [*SEEDS, *LARGE_SEEDS])
def test_fixed_seeds_pass(seed: int, peers: int) -> None:
    outcome = try_seed(seed, peers, simulate_once)
    assert isinstance(outcome, Outcome), outcome


@pytest.mark.parametrize(("seed", "peers"), [*((seed, 3) for seed in (222, 442, 467, 656, 662, 683, 962)), (341, 12)])
def test_seeds_with_deadlocks_and_late_changes_pass(seed: int, peers: int) -> None:
    outcome = try_seed(seed, peers, simulate_seed)
    assert isinstance(outcome, Outcome), outcome


def test_a_restored_member_does_not_start_the_claim_that_it_had_lost() -> None:
    outcome = try_seed(911753, 2, simulate_seed)
    assert isinstance(outcome, Outcome), outcome


@pytest.mark.parametrize("seed", SMALL_SEEDS)
def test_small_seeds_pass(seed: int) -> None:
    outcome = try_seed(seed, simulate=simulate_seed)
    assert isinstance(outcome, Outcome), outcome


def test_seed_is_deterministic_across_processes() -> None:
    trace = simulate_once(16, 6).trace
    program = "from simulation.scenario import simulate_seed; print(simulate_seed(16, peers=6).trace)"
    environment = {**os.environ, "PYTHONHASHSEED": "1234", "PYTHONPATH": str(Path(__file__).parent.parent)}
    result = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True, timeout=300
    )
    assert result.stdout.strip() == trace


def test_different_seeds_give_different_traces() -> None:
    assert simulate_once(3, 6).trace != simulate_once(16, 6).trace
