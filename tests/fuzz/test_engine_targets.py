"""A short run of the engine fuzz targets. Use `run.py --engine` for a long run."""

from random import Random

import pytest

from coterie_protocols.errors import UserError
from fuzz.engine_targets import TARGETS, corpus, try_all
from fuzz.run import mutate

SEEDS = corpus()


def test_every_target_accepts_some_seed() -> None:
    for target in TARGETS:
        accepted = 0
        for data in SEEDS:
            try:
                target(data)
            except UserError:
                continue
            accepted += 1
        assert accepted, target


@pytest.mark.parametrize("seed", range(6))
def test_mutated_examples(seed: int) -> None:
    rng = Random(seed)
    for _ in range(25):
        try_all(mutate(SEEDS, rng))
