"""A short run of the decoder fuzz targets. Use `run.py` for a long run."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie_protocols.errors import BadMessage
from fuzz.run import mutate
from fuzz.targets import TARGETS, corpus, event, frame, request, token, try_all

SEEDS = corpus()


@pytest.mark.slow
def test_every_target_accepts_some_seed() -> None:
    """Otherwise the fuzzer would never get past the target's first check."""
    for target in TARGETS:
        accepted = 0
        for data in SEEDS:
            try:
                target(data)
            except BadMessage:
                continue
            accepted += 1
        assert accepted or target.__name__ == "op", target


@settings(max_examples=200)
@given(st.binary(max_size=400))
def test_any_bytes(data: bytes) -> None:
    try_all(data)


@pytest.mark.parametrize("seed", range(10))
def test_mutated_vectors(seed: int) -> None:
    rng = Random(seed)
    for _ in range(60):
        try_all(mutate(SEEDS, rng))


def test_wire_decoders_are_fuzzed() -> None:
    assert {event, frame, request, token} <= set(TARGETS)
