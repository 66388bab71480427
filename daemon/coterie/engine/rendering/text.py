"""Renders a plan for a terminal: as a graph if it fits, otherwise as a list of batches with their dependencies.

The graph uses lanes like `git log --graph`. A lane runs from each node down to its last dependent. Above a node, a
merge line joins the lanes of its dependencies with corners and tees. Lanes that merely cross a merge line are drawn
unbroken.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from coterie.engine.rendering.diagram import Diagram, DiagramNode, collapse_diagram
from coterie.engine.rendering.labels import (
    get_state_icon,
    measure_width,
    pad_to_width,
    sanitize_label,
    truncate_to_width,
)

_CORNERS = {
    (True, True, False, True): "├",
    (True, True, True, False): "┤",
    (True, True, True, True): "┼",
    (True, False, False, True): "╰",
    (True, False, True, False): "╯",
    (True, False, True, True): "┴",
    (False, True, False, True): "╭",
    (False, True, True, False): "╮",
    (False, True, True, True): "┬",
}
"""Box-drawing characters, keyed by the directions that they connect: up, down, left, right."""

NODES_MAX: Final = 200
COLUMNS: Final = 80
LABEL_COLUMNS_MIN: Final = 24
"""Minimum number of columns reserved for labels next to the graph."""

_ASCII: Final = str.maketrans("│─├┤┼╰╯┴╭╮┬…–·�", "|-+++''^..v~-.?")


@dataclass(frozen=True, slots=True)
class GraphLine:
    """One line of the graph: its lanes (two columns each, including the gap) and the node on this line, if any."""

    lanes: str
    node: int | None = None


def build_graph_lines(diagram: Diagram, lanes_max: int) -> list[GraphLine] | None:
    """Build the lines of the graph, with `*` marking each node. Return None if it needs more than `lanes_max` lanes."""
    needs: list[list[int]] = [[] for _ in diagram.nodes]
    last_dependent = list(range(len(diagram.nodes)))
    for need, node in diagram.edges:
        needs[node].append(need)
        last_dependent[need] = max(last_dependent[need], node)
    lanes: list[int | None] = []
    column: dict[int, int] = {}
    lines: list[GraphLine] = []
    previous_lane: int | None = None
    for node in range(len(diagram.nodes)):
        joined = sorted(column[need] for need in needs[node])
        ending = {index for index in joined if last_dependent[_get_lane_source(lanes, index)] == node}
        node_lane = _choose_lane(lanes, ending, None if joined else previous_lane)
        if len(lanes) > lanes_max:
            return None
        if joined and joined != [node_lane]:
            lines.append(GraphLine(_draw_merge_line(lanes, joined, ending, node_lane)))
        for index in ending:
            lanes[index] = None
        lines.append(GraphLine(_draw_node_line(lanes, node_lane), node))
        column[node] = previous_lane = node_lane
        lanes[node_lane] = node if last_dependent[node] > node else None
        while lanes and lanes[-1] is None:
            lanes.pop()
    return lines


def _get_lane_source(lanes: Sequence[int | None], index: int) -> int:
    source = lanes[index]
    assert source is not None, "a lane stays open until its node's last dependent"
    return source


def _choose_lane(lanes: list[int | None], ending: set[int], previous_lane: int | None) -> int:
    """Choose a node's lane: a lane that ends at the node, or else the first free lane other than `previous_lane`."""
    if ending:
        return min(ending)
    free = next((index for index, lane in enumerate(lanes) if lane is None and index != previous_lane), len(lanes))
    free += free == previous_lane
    lanes += [None] * (free + 1 - len(lanes))
    return free


def _draw_node_line(lanes: Sequence[int | None], node_lane: int) -> str:
    return "".join("* " if index == node_lane else "  " if lane is None else "│ " for index, lane in enumerate(lanes))


def _draw_merge_line(lanes: Sequence[int | None], joined: Sequence[int], ending: set[int], node_lane: int) -> str:
    left, right = min(joined[0], node_lane), max(joined[-1], node_lane)
    line = ""
    for index, lane in enumerate(lanes):
        inside = left <= index < right
        if index == node_lane or index in joined:
            up, down = index in joined, index == node_lane or index not in ending
            line += _CORNERS[(up, down, index > left, index < right)]
        elif lane is not None:
            line += "│"
        else:
            line += "─" if left < index < right else " "
        line += "─" if inside else " "
    return line


def render_text(diagram: Diagram, columns: int = COLUMNS, ascii_only: bool = False) -> str:
    """Render a diagram at most `columns` wide (40 at minimum). Above 200 nodes, report how many are hidden."""
    columns = max(columns, 40)
    visible = collapse_diagram(diagram, NODES_MAX)
    graph_lines = build_graph_lines(visible, (columns - LABEL_COLUMNS_MIN) // 2)
    lines = (
        _render_batches(visible, columns, ascii_only)
        if graph_lines is None
        else _render_graph(visible, graph_lines, columns, ascii_only)
    )
    if visible is not diagram:
        hidden_count = sum(node.hidden_count for node in visible.nodes)
        lines.append(f"({hidden_count:,} of {len(diagram.nodes):,} are not shown)")
    output = "\n".join(line.rstrip() for line in lines) + "\n"
    return output.translate(_ASCII).encode("ascii", "replace").decode() if ascii_only else output


def _get_marker(node: DiagramNode, ascii_only: bool) -> str:
    if node.hidden_count:
        return ":" if ascii_only else "⋮"
    return get_state_icon(node.state).ascii if ascii_only else get_state_icon(node.state).text


def _render_graph(diagram: Diagram, lines: Sequence[GraphLine], columns: int, ascii_only: bool) -> list[str]:
    gutter = max((len(line.lanes.rstrip()) for line in lines), default=0) + 2
    label_width = min(
        max((measure_width(sanitize_label(node.label)) for node in diagram.nodes), default=0),
        (columns - gutter) * 2 // 3,
    )
    output: list[str] = []
    for line in lines:
        if line.node is None:
            output.append(line.lanes)
            continue
        node = diagram.nodes[line.node]
        lanes = line.lanes.replace("*", _get_marker(node, ascii_only))
        output.append(pad_to_width(lanes.rstrip(), gutter) + _format_label(node, label_width, columns - gutter))
    return output


def _format_label(node: DiagramNode, label_columns: int, columns: int) -> str:
    label = pad_to_width(truncate_to_width(sanitize_label(node.label), label_columns), label_columns)
    details = "  ".join(filter(None, (sanitize_label(node.detail), node.state or "")))
    return truncate_to_width(f"{label}  {details}".rstrip(), columns)


def _render_batches(diagram: Diagram, columns: int, ascii_only: bool) -> list[str]:
    needs: list[list[str]] = [[] for _ in diagram.nodes]
    for need, dependent in diagram.edges:
        needs[dependent].append(sanitize_label(diagram.nodes[need].label))
    label_width = min(
        max((measure_width(sanitize_label(node.label)) for node in diagram.nodes), default=0), columns // 3
    )
    output: list[str] = []
    for index, node in enumerate(diagram.nodes):
        if index == 0 or diagram.nodes[index - 1].batch != node.batch:
            output.append(f"batch {node.batch + 1}")
        state = f"  {node.state}" if node.state else ""
        label = pad_to_width(truncate_to_width(sanitize_label(node.label), label_width), label_width)
        line = f"  {_get_marker(node, ascii_only)} {label}{state}"
        if needs[index]:
            line = f"{line}  needs "
            line += _format_names(needs[index], columns - measure_width(line))
        output.append(line)
    return output


def _format_names(names: Sequence[str], columns: int) -> str:
    """Join as many names as fit in `columns`, followed by the number of omitted names."""
    joined = ", ".join(names)
    if measure_width(joined) <= columns:
        return joined
    listed = ""
    for index, name in enumerate(names):
        suffix = f", … and {len(names) - index - 1:,} more" if index < len(names) - 1 else ""
        candidate = f"{listed}, {name}" if listed else name
        if measure_width(candidate) + measure_width(suffix) > columns:
            omitted = f"… and {len(names) - index:,} more"
            return truncate_to_width(f"{listed}, {omitted}" if listed else f"{len(names):,} others", columns)
        listed = candidate
    return listed
