"""Tests for plan diagrams: they show exactly the edges of the plan, and names are always escaped."""

import subprocess
from collections.abc import Mapping
from functools import partial
from itertools import pairwise
from math import isqrt
from xml.etree import ElementTree

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.planning.plan import make_plan
from coterie.engine.rendering.diagram import (
    BATCHES_MAX,
    Diagram,
    DiagramNode,
    build_actions_diagram,
    build_plan_diagram,
    collapse_diagram,
    render_dot,
)
from coterie.engine.rendering.labels import (
    format_duration,
    measure_width,
    pad_to_width,
    sanitize_label,
    truncate_to_width,
)
from coterie.engine.rendering.svg import compute_layout, render_svg
from coterie.engine.rendering.text import build_graph_lines, render_text
from coterie_protocols.workflow.planning.plan import plan_workflow
from support.growth import has_linear_line_count

SVG = "{http://www.w3.org/2000/svg}"
HOSTILE = 'a"b\\\n<script>&amp;\x1b[31m\u202e]]>'


def make_diagram(needs: Mapping[str, str], states: Mapping[str, str] | None = None) -> Diagram:
    steps = tuple(StepSpec(id_, "shell", tuple(needed.split())) for id_, needed in needs.items())
    plan = make_plan(WorkflowSpec("w", name="W", steps=steps))
    return build_plan_diagram(plan.spec, plan.order, states)


DIAMOND = {"fetch": "", "left": "fetch", "right": "fetch", "join": "left right"}


def make_wide_diagram(count: int) -> Diagram:
    parts = [f"part{number}" for number in range(count)]
    return make_diagram({"start": "", **dict.fromkeys(parts, "start"), "join": " ".join(parts)})


def make_deep_diagram(count: int) -> Diagram:
    return make_diagram({f"s{number}": f"s{number - 1}" if number else "" for number in range(count)})


# --- diagrams ---


def test_diagram_has_the_nodes_and_edges_of_the_plan() -> None:
    diagram = make_diagram({"b": "a", "a": ""}, {"a": "running"})
    assert diagram == Diagram(
        "W", [DiagramNode("a", "a", "shell", "running", 0), DiagramNode("b", "b", "shell", None, 1)], [(0, 1)]
    )


def test_actions_diagram_has_a_node_per_matrix_job() -> None:
    file = (
        "on: push\njobs:\n  a: {runs-on: x, strategy: {matrix: {n: [1, 2]}}, steps: [{run: y}]}\n"
        "  b: {needs: a, runs-on: [x, y], steps: [{run: y}]}\n"
    )
    diagram = build_actions_diagram(plan_workflow("ci.yml", file, event="push"), {"b": "queued"})
    assert [(node.id, node.batch, node.detail, node.state) for node in diagram.nodes] == [
        ("a (1)", 0, "x", None),
        ("a (2)", 0, "x", None),
        ("b", 1, "x, y", "queued"),
    ]
    assert diagram.edges == [(0, 2), (1, 2)]


def test_small_diagram_is_not_collapsed() -> None:
    small = make_diagram(DIAMOND)
    assert collapse_diagram(small, 4) is small


@pytest.mark.parametrize(
    "large", [make_wide_diagram(1000), make_deep_diagram(1000), make_diagram({f"s{n}": "" for n in range(500)})]
)
def test_collapsed_diagram_accounts_for_every_node_and_edge(large: Diagram) -> None:
    small = collapse_diagram(large, 200)
    assert len(small.nodes) <= 200 + BATCHES_MAX
    shown = sum(not node.hidden_count for node in small.nodes)
    assert shown + sum(node.hidden_count for node in small.nodes) == len(large.nodes)
    assert all(small.nodes[need].batch < small.nodes[node].batch for need, node in small.edges)
    assert [node.batch for node in small.nodes] == sorted(node.batch for node in small.nodes)
    indexes = {node.id: index for index, node in enumerate(small.nodes)}
    for need, node in large.edges:
        ends = (indexes.get(large.nodes[need].id), indexes.get(large.nodes[node].id))
        assert None in ends or ends in small.edges


# --- text ---


def parse_lane_edges(lines: list[str]) -> set[tuple[int, int]]:
    """Parse the edges back out of a text diagram, as a reader would."""
    above: dict[int, frozenset[int]] = {}
    edges: set[tuple[int, int]] = set()
    nodes = 0
    for number, line in enumerate(lines):
        below = {at: above[at] for at, sign in enumerate(line) if sign in "│├┤┼" and at in above}
        if "○" in line:
            own = line.index("○")
            edges |= {(source, nodes) for source in above.get(own, frozenset())}
            below[own] = frozenset({nodes})
            nodes += 1
        else:
            # The corners and tees of a line are connected and lead to the node below. Vertical bars only pass through.
            joined = [above[at] for at, sign in enumerate(line) if sign in "├┤┼╰╯┴"]
            below[lines[number + 1].index("○")] = frozenset[int]().union(*joined)
        above = below
    return edges


@st.composite
def graphs(draw: st.DrawFn) -> dict[str, str]:
    size = draw(st.integers(1, 9))
    return {
        f"s{node}": " ".join(f"s{need}" for need in draw(st.sets(st.integers(0, node - 1), max_size=3))) if node else ""
        for node in range(size)
    }


@settings(max_examples=150)
@given(graphs())
def test_edges_can_be_parsed_from_the_lanes(needs: dict[str, str]) -> None:
    diagram = make_diagram(needs)
    lines = build_graph_lines(diagram, 40)
    assert lines is not None
    assert parse_lane_edges([line.lanes.replace("*", "○") for line in lines]) == set(diagram.edges)


def test_diamond_as_text() -> None:
    assert render_text(make_diagram(DIAMOND)) == (
        "○    fetch  shell\n"
        "├─╮\n"
        "│ ○  left   shell\n"
        "○ │  right  shell\n"
        "├─╯\n"
        "○    join   shell\n"
    )  # fmt: skip


def test_states_are_shown_as_symbols_and_labels() -> None:
    states = {"fetch": "completed", "left": "failed", "right": "skipped", "join": "pending"}
    diagram = render_text(make_diagram(DIAMOND, states))
    assert "✓    fetch  shell  completed" in diagram
    assert "✗  left   shell  failed" in diagram
    assert render_text(make_diagram(DIAMOND, states), ascii_only=True) == (
        "+    fetch  shell  completed\n"
        "+-.\n"
        "| x  left   shell  failed\n"
        "- |  right  shell  skipped\n"
        "+-'\n"
        ".    join   shell  pending\n"
    )  # fmt: skip


def test_unrelated_steps_use_different_lanes() -> None:
    lines = render_text(make_diagram({"a": "", "b": "", "c": "", "d": ""})).splitlines()
    assert all(upper.index("○") != lower.index("○") for upper, lower in pairwise(lines))


def test_wide_plan_is_listed_by_batch() -> None:
    lines = render_text(make_wide_diagram(60)).splitlines()
    assert lines[:3] == ["batch 1", "  ○ start", "batch 2"]
    assert lines[3] == "  ○ part0   needs start"
    assert lines[-1].startswith("  ○ join    needs part0, part1, ")
    assert lines[-1].endswith(" more")


@pytest.mark.parametrize("columns", [40, 80, 200])
@pytest.mark.parametrize("ascii_only", [False, True])
def test_text_fits_the_column_limit(columns: int, ascii_only: bool) -> None:
    named = [DiagramNode(f"n{n}", "名" * 60 + HOSTILE, "detail " * 20, "running", n % 7) for n in range(14)]
    steps = sorted(named, key=lambda node: node.batch)
    dense = Diagram("t", steps, [(a, b) for a in range(14) for b in range(14) if steps[a].batch < steps[b].batch])
    for diagram in (dense, make_wide_diagram(50), make_deep_diagram(30), Diagram("t", steps[:2], [])):
        shown = render_text(diagram, columns, ascii_only)
        assert all(measure_width(line) <= columns for line in shown.splitlines())
        assert "\x1b" not in shown
        assert not ascii_only or shown.isascii()


def test_empty_diagram() -> None:
    nothing = Diagram("nothing", [], [])
    assert render_text(nothing) == "\n"
    assert ElementTree.fromstring(render_svg(nothing)).tag == f"{SVG}svg"
    assert render_dot(nothing).startswith('digraph "nothing" {')


@pytest.mark.parametrize("render", [render_text, render_svg])
@pytest.mark.parametrize("make", [make_wide_diagram, make_deep_diagram])
def test_rendering_a_large_diagram_is_linear(make, render) -> None:
    assert has_linear_line_count(lambda count: partial(render, make(count)), base_size=1_000)


def test_large_diagrams_are_truncated() -> None:
    for large in (make_wide_diagram(9_998), make_deep_diagram(10_000)):
        text, svg = render_text(large), render_svg(large)
        assert "of 10,000 are not shown" in text
        assert len(text.splitlines()) < 300
        assert "steps are not shown" in svg
    assert "  ⋮ … and 9,933 more" in render_text(make_wide_diagram(9_998))


# --- dot ---


def test_dot_names_nodes_by_their_ids_and_leaves_nothing_out() -> None:
    dot = render_dot(make_wide_diagram(500))
    assert dot.count("->") == 1000
    assert '  "start" -> "part0";' in dot


def test_dot_escapes_what_graphviz_reads() -> None:
    dot = render_dot(Diagram('t"\\', [DiagramNode(HOSTILE, HOSTILE, "x", "skipped")], []))
    assert dot.startswith('digraph "t\\"\\\\" {')
    assert r'label="a\"b\\ <script>&amp;amp; [31m' in dot
    assert 'style="rounded,dashed"' in dot
    assert "\x1b" not in dot.split("label=")[1]


@pytest.mark.needs_tool("dot")
def test_graphviz_accepts_the_output() -> None:
    nodes = [DiagramNode(HOSTILE, HOSTILE, "x", "running"), DiagramNode("b\\", "b\\"), DiagramNode("digraph", "")]
    dot = render_dot(Diagram(HOSTILE, nodes, [(0, 1), (1, 2)]))
    process = subprocess.run(["dot", "-Tplain"], input=dot.encode(), capture_output=True, check=True, timeout=20)
    assert process.stdout.count(b"\nedge ") == 2
    assert process.stderr == b""


# --- svg ---


def test_svg_is_self_contained_and_accessible() -> None:
    root = ElementTree.fromstring(render_svg(make_diagram(DIAMOND, {"fetch": "failed"})))
    assert root.get("role") == "img"
    assert root.get("aria-labelledby") == "title desc"
    assert [root.find(f"{SVG}{name}") is not None for name in ("title", "desc", "style")] == [True] * 3
    assert not [element for element in root.iter() if element.tag in (f"{SVG}script", f"{SVG}image", f"{SVG}use")]
    assert not [
        name for element in root.iter() for name in element.attrib if name.endswith("href") or name.startswith("on")
    ]
    assert "prefers-color-scheme" in (root.findtext(f"{SVG}style") or "")
    failed = [element for element in root.iter(f"{SVG}g") if element.get("class") == "node state-failed"]
    assert [element.text for element in failed[0].iter(f"{SVG}text") if element.get("class")] == ["shell · failed"]
    assert failed[0].find(f"{SVG}path") is not None


def test_svg_has_a_box_for_each_node_and_a_line_for_each_edge() -> None:
    root = ElementTree.fromstring(render_svg(make_diagram({**DIAMOND, "late": "join fetch"})))
    assert len([element for element in root.iter(f"{SVG}g") if "node" in (element.get("class") or "")]) == 5
    edges = next(element for element in root.iter(f"{SVG}g") if element.get("class") == "edges")
    assert len(edges) == 6


def test_svg_escapes_names() -> None:
    svg = render_svg(Diagram(HOSTILE, [DiagramNode(HOSTILE, HOSTILE, HOSTILE, HOSTILE)], []))
    root = ElementTree.fromstring(svg)
    assert not list(root.iter(f"{SVG}script"))
    assert "\x1b" not in svg
    assert root.findtext(f"{SVG}title") == sanitize_label(HOSTILE)


@settings(max_examples=60)
@given(graphs())
def test_nodes_of_a_layer_never_overlap(needs: dict[str, str]) -> None:
    diagram = make_diagram(needs)
    layout = compute_layout(diagram)
    for layer in range(layout.layers):
        places = sorted(layout.rows[n] for n, node in enumerate(diagram.nodes) if node.batch == layer)
        assert all(after - before >= 1 - 1e-9 for before, after in pairwise(places))
    assert min(layout.rows) >= -1e-9
    assert all(
        path[0][0] == diagram.nodes[need].batch for path, (need, _) in zip(layout.paths, diagram.edges, strict=True)
    )


def test_layer_ordering_avoids_crossings() -> None:
    diagram = make_diagram({"a": "", "b": "", "c": "", "x": "c", "y": "b", "z": "a"})
    layout = compute_layout(diagram)
    place = {node.id: layout.rows[n] for n, node in enumerate(diagram.nodes)}
    needed = {"x": "c", "y": "b", "z": "a"}
    assert sorted("abc", key=place.__getitem__) == [needed[n] for n in sorted("xyz", key=place.__getitem__)]


@pytest.mark.slow
def test_rendering_a_dense_graph_is_linear_in_its_edges() -> None:
    def make_dense(edges: int) -> Diagram:
        count = isqrt(2 * edges)
        nodes = [DiagramNode(f"n{n}", f"n{n}", batch=n) for n in range(count)]
        return Diagram("dense", nodes, [(a, b) for b in range(count) for a in range(b)])

    dense = make_dense(11_000)
    assert render_svg(dense).count("<path d=") == len(dense.edges)
    assert has_linear_line_count(lambda edges: partial(render_svg, make_dense(edges)), base_size=1_100)


# --- labels ---


@pytest.mark.parametrize(
    ("ms", "text"),
    [
        (0, "0 ms"), (999, "999 ms"), (999.6, "1.0 s"), (2_540, "2.5 s"), (59_949, "59.9 s"), (59_960, "1 min"),
        (80_000, "1 min 20 s"), (3_600_000, "1 h"), (11_100_000, "3 h 5 min"),
    ],
)  # fmt: skip
def test_format_duration(ms: float, text: str) -> None:
    assert format_duration(ms) == text


def test_labels_are_truncated_by_display_width() -> None:
    assert truncate_to_width("abcdef", 6) == "abcdef"
    assert truncate_to_width("abcdef", 5) == "abcd…"
    assert truncate_to_width("名前名前", 5) == "名前…"
    assert truncate_to_width("abc", 0) == ""
    assert measure_width("e\u0301") == 1
    assert pad_to_width("名", 4) == "名  "
    assert sanitize_label("a\tb\x00") == "a b�"
