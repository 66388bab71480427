"""Stages and cycles."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.workflow.planning.plan import compute_stages, find_cycles


def test_a_stage_is_the_longest_chain_of_needs() -> None:
    needs = {"d": ("b", "a"), "a": (), "b": ("a",), "e": ("d", "a"), "c": ()}
    assert compute_stages(needs) == ({"d": 2, "a": 0, "b": 1, "e": 3, "c": 0}, ())


def test_cycle_is_reported_from_its_first_job() -> None:
    needs = {"x": (), "w": ("b",), "a": ("b",), "b": ("c", "x"), "c": ("a",), "s": ("s",)}
    stage, stuck = compute_stages(needs)
    assert stage == {"x": 0}
    assert find_cycles(needs, stuck) == (("a", "b", "c", "a"), ("s", "s"))


@pytest.mark.slow
@given(st.dictionaries(st.integers(0, 12), st.lists(st.integers(0, 12), unique=True), max_size=13))
def test_every_job_follows_its_needs_or_depends_on_a_reported_cycle(graph: dict[int, list[int]]) -> None:
    needs = {str(job): tuple(str(one) for one in needed if one in graph) for job, needed in graph.items()}
    stage, stuck = compute_stages(needs)
    assert stage.keys() | set(stuck) == needs.keys()
    for job in stage:
        assert stage[job] == 1 + max((stage[one] for one in needs[job]), default=-1)
    cycles = find_cycles(needs, stuck)
    assert bool(cycles) == bool(stuck)
    for cycle in cycles:
        assert cycle[0] == cycle[-1]
        assert all(after in needs[before] for before, after in pairwise(cycle))
