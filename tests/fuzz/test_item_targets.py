"""A short run of the fuzz targets for lists. Use `run.py --items` for a long run."""

import re
from contextlib import suppress
from random import Random

import pytest

from coterie_protocols.errors import BadMessage
from fuzz.item_targets import TARGETS, corpus, try_all
from fuzz.run import mutate

SEEDS = corpus()
SCALAR = re.compile(rb'"[^"]*"(?!:)|[\d.]+|true|false|null|\[\]')
EXTREMES = (
    *(b"-1", b"0", b"1.0", b"true", b"null", b"[]", b"{}", b"NaN", b"1e999", b"16384", b"9" * 30, b"9" * 400),
    *(b'""', b'"\\ud800"', b'"\\udcff"', b'"\\u0000"', b'"a/"', b'"%s"' % (b"a" * 70_000)),
)


@pytest.mark.parametrize("target", TARGETS)
def test_every_target_accepts_some_seed(target) -> None:
    accepted = 0
    for data in SEEDS:
        with suppress(BadMessage):
            target(data)
            accepted += 1
    assert accepted


@pytest.mark.parametrize("seed", range(4))
def test_mutated_examples(seed: int) -> None:
    rng = Random(seed)
    for _ in range(100):
        try_all(mutate(SEEDS, rng))


@pytest.mark.slow
@pytest.mark.parametrize("target", TARGETS)
def test_extreme_values_and_damaged_archives(target) -> None:
    """Random mutations seldom leave JSON valid, or hit the few bytes of a zip header that matter."""
    for seed in SEEDS:
        try:
            target(seed)
        except BadMessage:
            continue
        if seed.startswith(b"PK"):
            changes = [(start, start + 1, value) for start in range(len(seed)) for value in (b"\x0e", b"\xff")]
        else:
            changes = [(*match.span(), value) for match in SCALAR.finditer(seed) for value in EXTREMES]
        for start, end, value in changes:
            with suppress(BadMessage):
                target(seed[:start] + value + seed[end:])
