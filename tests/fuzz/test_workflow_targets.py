"""A short run of the workflow fuzz targets. Use `run.py --workflow` for a long run."""

from random import Random

import pytest

from coterie_protocols.errors import BadMessage, UserError
from fuzz.run import mutate
from fuzz.workflow_targets import TARGETS, corpus, try_all

SEEDS = corpus()


@pytest.mark.parametrize("number", range(len(TARGETS)))
def test_every_target_accepts_its_seed(number: int) -> None:
    """Otherwise the fuzzer would never get past the target's first check."""
    TARGETS[number](SEEDS[number])


def test_every_target_rejects_invalid_input() -> None:
    for target in TARGETS:
        with pytest.raises((UserError, BadMessage)):
            target(b"${{ [")


@pytest.mark.parametrize("seed", range(6))
def test_mutated_files(seed: int) -> None:
    rng = Random(seed)
    for _ in range(25):
        try_all(mutate(SEEDS, rng))
