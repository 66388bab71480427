"""Renders a plan for a terminal: as a graph if it fits, otherwise as a list of batches with their dependencies.

The graph uses lanes like `git log --graph`. A lane runs from each node down to its last dependent. Above a node, a
merge line joins the lanes of its dependencies with corners and tees. Lanes that merely cross a merge line are drawn
unbroken.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from coterie.engine.pictures.drawing import Drawing, DrawnNode, collapsed
from coterie.engine.pictures.labels import cells, cut, padded, printable, sign_of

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
class RailLine:
    """One line of the graph: its lanes (two columns each, including the gap) and the node on this line, if any."""

    rails: str
    node: int | None = None


def rail_lines(diagram: Drawing, lanes_max: int) -> list[RailLine] | None:
    """Build the lines of the graph, with `*` marking each node. Return None if it needs more than `lanes_max` lanes."""
    needs: list[list[int]] = [[] for _ in diagram.nodes]
    last_dependent = list(range(len(diagram.nodes)))
    for need, node in diagram.edges:
        needs[node].append(need)
        last_dependent[need] = max(last_dependent[need], node)
    lanes: list[int | None] = []
    column: dict[int, int] = {}
    lines: list[RailLine] = []
    previous_lane: int | None = None
    for node in range(len(diagram.nodes)):
        joined = sorted(column[need] for need in needs[node])
        ending = {index for index in joined if last_dependent[_source(lanes, index)] == node}
        node_lane = _place(lanes, ending, None if joined else previous_lane)
        if len(lanes) > lanes_max:
            return None
        if joined and joined != [node_lane]:
            lines.append(RailLine(_join(lanes, joined, ending, node_lane)))
        for index in ending:
            lanes[index] = None
        lines.append(RailLine(_stand(lanes, node_lane), node))
        column[node] = previous_lane = node_lane
        lanes[node_lane] = node if last_dependent[node] > node else None
        while lanes and lanes[-1] is None:
            lanes.pop()
    return lines


def _source(lanes: Sequence[int | None], index: int) -> int:
    source = lanes[index]
    assert source is not None, "a lane stays open until its node's last dependent"
    return source


def _place(lanes: list[int | None], ending: set[int], previous_lane: int | None) -> int:
    """Choose a node's lane: one that ends at the node, or else the first free lane other than `previous_lane`."""
    if ending:
        return min(ending)
    free = next((index for index, lane in enumerate(lanes) if lane is None and index != previous_lane), len(lanes))
    free += free == previous_lane
    lanes += [None] * (free + 1 - len(lanes))
    return free


def _stand(lanes: Sequence[int | None], node_lane: int) -> str:
    return "".join("* " if index == node_lane else "  " if lane is None else "│ " for index, lane in enumerate(lanes))


def _join(lanes: Sequence[int | None], joined: Sequence[int], ending: set[int], node_lane: int) -> str:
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


def text(diagram: Drawing, columns: int = COLUMNS, ascii_only: bool = False) -> str:
    """Render a diagram at most `columns` wide (40 at minimum). Above 200 nodes, report how many are hidden."""
    columns = max(columns, 40)
    visible = collapsed(diagram, NODES_MAX)
    graph_lines = rail_lines(visible, (columns - LABEL_COLUMNS_MIN) // 2)
    lines = (
        _batches(visible, columns, ascii_only)
        if graph_lines is None
        else _rails(visible, graph_lines, columns, ascii_only)
    )
    if visible is not diagram:
        hidden_count = sum(node.stands_for for node in visible.nodes)
        lines.append(f"({hidden_count:,} of {len(diagram.nodes):,} are not shown)")
    output = "\n".join(line.rstrip() for line in lines) + "\n"
    return output.translate(_ASCII).encode("ascii", "replace").decode() if ascii_only else output


def _marker(node: DrawnNode, ascii_only: bool) -> str:
    if node.stands_for:
        return ":" if ascii_only else "⋮"
    return sign_of(node.state).ascii if ascii_only else sign_of(node.state).text


def _rails(diagram: Drawing, lines: Sequence[RailLine], columns: int, ascii_only: bool) -> list[str]:
    gutter = max((len(line.rails.rstrip()) for line in lines), default=0) + 2
    label_width = min(
        max((cells(printable(node.label)) for node in diagram.nodes), default=0), (columns - gutter) * 2 // 3
    )
    output: list[str] = []
    for line in lines:
        if line.node is None:
            output.append(line.rails)
            continue
        node = diagram.nodes[line.node]
        lanes = line.rails.replace("*", _marker(node, ascii_only))
        output.append(padded(lanes.rstrip(), gutter) + _named(node, label_width, columns - gutter))
    return output


def _named(node: DrawnNode, label_columns: int, columns: int) -> str:
    label = padded(cut(printable(node.label), label_columns), label_columns)
    details = "  ".join(filter(None, (printable(node.detail), node.state or "")))
    return cut(f"{label}  {details}".rstrip(), columns)


def _batches(diagram: Drawing, columns: int, ascii_only: bool) -> list[str]:
    needs: list[list[str]] = [[] for _ in diagram.nodes]
    for need, dependent in diagram.edges:
        needs[dependent].append(printable(diagram.nodes[need].label))
    label_width = min(max((cells(printable(node.label)) for node in diagram.nodes), default=0), columns // 3)
    output: list[str] = []
    for index, node in enumerate(diagram.nodes):
        if index == 0 or diagram.nodes[index - 1].batch != node.batch:
            output.append(f"batch {node.batch + 1}")
        state = f"  {node.state}" if node.state else ""
        label = padded(cut(printable(node.label), label_width), label_width)
        line = f"  {_marker(node, ascii_only)} {label}{state}"
        if needs[index]:
            line = f"{line}  needs "
            line += _listed(needs[index], columns - cells(line))
        output.append(line)
    return output


def _listed(names: Sequence[str], columns: int) -> str:
    """Join as many names as fit in `columns`, followed by the number of omitted names."""
    joined = ", ".join(names)
    if cells(joined) <= columns:
        return joined
    listed = ""
    for index, name in enumerate(names):
        suffix = f", … and {len(names) - index - 1:,} more" if index < len(names) - 1 else ""
        candidate = f"{listed}, {name}" if listed else name
        if cells(candidate) + cells(suffix) > columns:
            omitted = f"… and {len(names) - index:,} more"
            return cut(f"{listed}, {omitted}" if listed else f"{len(names):,} others", columns)
        listed = candidate
    return listed
