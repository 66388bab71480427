"""Tests the graph of `coterie clock --log`."""

from coterie.cli.render.event_graph import EventGraph


def draw(**parents: str) -> list[str]:
    graph = EventGraph()
    return [graph.draw(node, list(letters)) for node, letters in parents.items()]


def test_two_clocks_fork_and_merge() -> None:
    assert draw(d="bc", c="a", b="a", a="") == ["●─╮", "│ ●", "● │", "●─╯"]


def test_each_head_has_a_lane() -> None:
    assert draw(d="a", c="a", b="a", a="") == ["●", "│ ●", "│ │ ●", "●─┴─╯"]
