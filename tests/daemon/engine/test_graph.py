"""Tests for the step graph: its compact representation and its validation errors."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.engine.machine.step_graph import ChildSettings, InvalidStepGraph, StepGraph, StepGroup, format_names
from coterie.engine.model import StepSpec, WorkflowSpec

DIAMOND = StepGraph("abcd", ((), "a", "a", ("b", "c")))


def test_steps_are_positions() -> None:
    assert DIAMOND.ids == ["a", "b", "c", "d"]
    assert DIAMOND.position == {"a": 0, "b": 1, "c": 2, "d": 3}
    assert DIAMOND.needs == [(), (0,), (0,), (1, 2)]
    assert [list(positions) for positions in DIAMOND.dependents] == [[1, 2], [3], [3], []]
    assert DIAMOND.merge == ["none-failed"] * 4
    assert DIAMOND.sort_topologically() == [0, 1, 2, 3]


def test_duplicate_dependency_counts_once() -> None:
    graph = StepGraph("ab", ((), ("a", "a")))
    assert graph.needs == [(), (0,)]
    assert list(graph.dependents[0]) == [1]


def test_many_dependents_of_one_step() -> None:
    graph = StepGraph(map(str, range(5)), [(), *[("0",)] * 4])
    assert list(graph.dependents[0]) == [1, 2, 3, 4]


def test_steps_may_be_listed_before_their_dependencies() -> None:
    graph = StepGraph("cba", ("b", "a", ()))
    assert graph.needs == [(1,), (2,), ()]
    assert graph.sort_topologically() == [2, 1, 0]


def test_empty_graph() -> None:
    assert StepGraph((), ()).sort_topologically() == []


def test_a_graph_of_a_workflow() -> None:
    spec = WorkflowSpec(
        "w",
        steps=(
            StepSpec("size", "conditional"),
            StepSpec("small", "process", ("size",), arms={"size": "small"}),
            StepSpec("large", "process", ("size",), arms={"size": "large"}),
            StepSpec("join", "process", ("small", "large"), merge="first"),
        ),
    )
    graph = StepGraph.from_spec(spec)
    assert graph.ids == ["size", "small", "large", "join"]
    assert graph.arms == {1: ((0, "small"),), 2: ((0, "large"),)}
    assert graph.merge[3] == "first"
    assert graph.merge_first_steps == {3}
    assert graph.children == {}
    assert graph.group_of is None


def test_child_settings_of_map_steps() -> None:
    inner = {"type": "map", "config": {"max_parallel": 2, "step": {"type": "shell", "compensate": {"type": "shell"}}}}
    spec = WorkflowSpec(
        "w",
        steps=(
            StepSpec("plain", "process", config={"max_parallel": 3}),
            StepSpec("bare", "map"),
            StepSpec("outer", "map", config={"max_parallel": 5, "fail_fast": True, "step": inner}),
            StepSpec("shell", "map", config={"max_parallel": 1, "step": {"type": "shell"}}),
        ),
    )
    assert StepGraph.from_spec(spec).children == {
        1: ChildSettings(),
        2: ChildSettings(StepGroup(5, True), inner=ChildSettings(StepGroup(2), compensable=True)),
        3: ChildSettings(StepGroup(1)),
    }


def test_fail_fast_applies_to_map_children_unless_the_map_is_tolerated() -> None:
    inner = {"type": "map", "tolerated": True, "config": {"step": {"type": "map"}}}
    steps = (
        StepSpec("strict", "map", config={"step": inner}),
        StepSpec("lenient", "map", tolerated=True),
    )
    children = StepGraph.from_spec(WorkflowSpec("w", steps=steps, fail_fast=True)).children
    assert children[0].group.fail_fast
    assert children[0].inner is not None
    assert not children[0].inner.group.fail_fast
    assert not children[1].group.fail_fast


def test_bad_graphs_name_the_steps() -> None:
    with pytest.raises(InvalidStepGraph, match=r"^a needs b, which does not exist$"):
        StepGraph("a", ("b",))
    with pytest.raises(InvalidStepGraph, match=r"^c needs x, which does not exist$"):
        StepGraph("abc", ((), (), ("a", "x")))
    with pytest.raises(InvalidStepGraph, match=r"^more than one step has the ID a and b$"):
        StepGraph("abcab", ("",) * 5)
    with pytest.raises(InvalidStepGraph, match=r"^a requires a branch of b but does not depend on it$"):
        StepGraph("ab", ("", ""), arms={0: {"b": "yes"}})
    with pytest.raises(InvalidStepGraph, match=r"^a requires a branch of x but does not depend on it$"):
        StepGraph("ab", ("b", ""), arms={0: {"x": "yes"}})
    with pytest.raises(InvalidStepGraph, match=r"^b belongs to the unknown group 1$"):
        StepGraph("ab", ("", ""), group_of=(0, 1), groups=(StepGroup(),))
    with pytest.raises(InvalidStepGraph, match=r"^b has the unknown merge rule maybe$"):
        StepGraph("ab", ("", ""), ["all", "maybe"])
    with pytest.raises(InvalidStepGraph, match="2 steps, but 1 lists of needs"):
        StepGraph("ab", ("",))
    with pytest.raises(InvalidStepGraph, match="2 steps, but 1 group assignments"):
        StepGraph("ab", ("", ""), group_of=(-1,))


@pytest.mark.parametrize(
    ("ids", "needs", "path"),
    [
        ("a", "a", "a -> a"),
        ("abc", "cab", "a -> c -> b -> a"),
        ("xabcy", ("", "cx", "a", "b", "c"), "a -> c -> b -> a"),
        ("yab", "aba", "a -> b -> a"),  # y depends on the cycle but is not part of it
    ],
)
def test_cycle_is_reported_as_a_path(ids: str, needs: str, path: str) -> None:
    with pytest.raises(InvalidStepGraph, match=rf"each step needs the next\): {path}$"):
        StepGraph(ids, needs)


@pytest.mark.slow
@given(st.lists(st.sets(st.integers(0, 6), max_size=3), min_size=1, max_size=7))
def test_graph_is_rejected_exactly_when_it_has_a_cycle(needs: list[set[int]]) -> None:
    count = len(needs)
    named = [[str(need) for need in indexes if need < count] for indexes in needs]
    remaining = set(range(count))
    while free := {node for node in remaining if not any(int(need) in remaining for need in named[node])}:
        remaining -= free
    try:
        graph = StepGraph(map(str, range(count)), named)
    except InvalidStepGraph as error:
        assert remaining
        path = str(error).partition("next): ")[2].split(" -> ")
        assert path[0] == path[-1]
        assert all(follower in named[int(node)] for node, follower in pairwise(path))
    else:
        assert not remaining
        order = {position: index for index, position in enumerate(graph.sort_topologically())}
        assert len(order) == count
        assert all(order[need] < order[node] for node in range(count) for need in graph.needs[node])


def test_long_name_lists_are_truncated() -> None:
    assert format_names([]) == ""
    assert format_names(["a"]) == "a"
    assert format_names(["a", "b", "c"]) == "a, b and c"
    assert format_names(list("abcdefg")) == "a, b, c, d, e and 2 more"
