"""Renders a plan or run as a self-contained SVG file with no scripts, in light and dark themes.

Nodes are arranged in layers. The barycenter heuristic orders each layer to reduce edge crossings (K. Sugiyama, S.
Tagawa, M. Toda, "Methods for visual understanding of hierarchical system structures", 1981). A least-squares fit that
preserves this order (pool adjacent violators) then straightens the edges.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from html import escape
from itertools import pairwise
from typing import Final

from coterie.engine.rendering.diagram import Diagram, DiagramNode, collapse_diagram
from coterie.engine.rendering.labels import DOCUMENT_STYLE, get_state_icon, sanitize_label, truncate_to_width

NODES_MAX: Final = 200
NODE_WIDTH: Final = 176
NODE_HEIGHT: Final = 44
LAYER_STEP: Final = NODE_WIDTH + 72
ROW_STEP: Final = NODE_HEIGHT + 20
MARGIN: Final = 24
HEADING: Final = 44
LABEL_CHARS: Final = 20
DETAIL_CHARS: Final = 26
SWEEPS: Final = 8
BENDS_MAX: Final = 3000
"""Maximum number of bend points, where long edges cross intermediate layers. If more are needed, none are drawn."""


def render_svg(diagram: Diagram) -> str:
    """Render a diagram with its layers from left to right. Above 200 nodes, report how many are hidden."""
    visible = collapse_diagram(diagram, NODES_MAX)
    diagram_layout = compute_layout(visible)
    boxes = [
        (MARGIN + node.batch * LAYER_STEP, HEADING + MARGIN + diagram_layout.rows[index] * ROW_STEP)
        for index, node in enumerate(visible.nodes)
    ]
    width = 2 * MARGIN + max(diagram_layout.layers - 1, 0) * LAYER_STEP + NODE_WIDTH
    height = HEADING + 2 * MARGIN + max(diagram_layout.rows, default=0.0) * ROW_STEP + NODE_HEIGHT
    parts = [
        *_render_header(diagram, visible, width, height),
        '<g class="edges">',
        *(_render_edge(path) for path in diagram_layout.paths),
        "</g>",
        *(_render_node(node, x, y) for node, (x, y) in zip(visible.nodes, boxes, strict=True)),
        "</svg>",
    ]
    return "\n".join(parts) + "\n"


def _render_header(diagram: Diagram, visible: Diagram, width: float, height: float) -> list[str]:
    title = escape(sanitize_label(diagram.title))
    hidden_count = sum(node.hidden_count for node in visible.nodes)
    totals = f"{len(diagram.nodes):,} steps, {len(diagram.edges):,} dependencies"
    summary = f"{totals}; {hidden_count:,} steps are not shown" if hidden_count else totals
    return [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width:g} {height:.0f}" width="{width:g}"'
        f' height="{height:.0f}" role="img" aria-labelledby="title desc">',
        f'<title id="title">{title}</title>',
        f'<desc id="desc">Steps from left to right: {summary}. Lines connect each step to its dependents.</desc>',
        f"<style>{DOCUMENT_STYLE}</style>",
        '<rect class="page" width="100%" height="100%"/>',
        f'<text class="heading" x="{MARGIN}" y="30">{title}<tspan class="quiet" dx="12">{summary}</tspan></text>',
    ]


def _render_edge(path: Sequence[tuple[int, float]]) -> str:
    """Render an edge from the right side of one box to the left side of another. It is horizontal at each bend."""
    (layer, row), *remaining = path
    x, y = MARGIN + layer * LAYER_STEP + NODE_WIDTH, _get_center_y(row)
    commands = [f"M{x} {y:.1f}"]
    for index, (layer, row) in enumerate(remaining):
        to_x, to_y = MARGIN + layer * LAYER_STEP, _get_center_y(row)
        half = (to_x - x) / 2
        commands.append(f"C{x + half:g} {y:.1f} {to_x - half:g} {to_y:.1f} {to_x} {to_y:.1f}")
        x, y = to_x, to_y
        if index < len(remaining) - 1:
            x += NODE_WIDTH
            commands.append(f"H{x}")
    return f'<path d="{"".join(commands)}"/>'


def _get_center_y(row: float) -> float:
    return HEADING + MARGIN + row * ROW_STEP + NODE_HEIGHT / 2


def _render_node(node: DiagramNode, x: float, y: float) -> str:
    label, detail = sanitize_label(node.label), sanitize_label(node.detail)
    state = sanitize_label(node.state or "")
    note = " · ".join(filter(None, (detail, state)))
    kind = "more" if node.hidden_count else f"state-{state}" if state.isalpha() and state.isascii() else "plan"
    tooltip = escape(", ".join(filter(None, (sanitize_label(node.id), detail, state))))
    icon_path, filled = get_state_icon(node.state).path, " filled" if get_state_icon(node.state).filled else ""
    mark = f'<path class="sign{filled}" transform="translate(16 16)" d="{icon_path}"/>' if node.state else ""
    left = 28 if node.state else 12
    elements = [
        f'<g class="node {kind}" transform="translate({x:g} {y:.1f})"><title>{tooltip}</title>',
        f'<rect width="{NODE_WIDTH}" height="{NODE_HEIGHT}" rx="6"/>{mark}',
        f'<text x="{left}" y="{20 if note else 27}">'
        f"{escape(truncate_to_width(label, LABEL_CHARS - bool(node.state) * 2))}</text>",
    ]
    if note:
        elements.append(
            f'<text class="quiet" x="{left}" '
            f'y="35">{escape(truncate_to_width(note, DETAIL_CHARS - bool(state) * 2))}</text>'
        )
    return "".join([*elements, "</g>"])


Neighbors = list[list[int]]


@dataclass(frozen=True, slots=True)
class Layout:
    """The row of each point, in units of one node. `rows` lists the nodes first, then the bend points.

    `paths` holds the (layer, row) points of each edge of the diagram.
    """

    layers: int
    rows: Sequence[float]
    paths: Sequence[Sequence[tuple[int, float]]]


def compute_layout(diagram: Diagram) -> Layout:
    """Lay out a diagram whose edges lead from lower batches to higher ones."""
    point_layers = [node.batch for node in diagram.nodes]
    spans = sum(point_layers[node] - point_layers[need] - 1 for need, node in diagram.edges)
    routes: list[list[int]] = []
    for need, node in diagram.edges:
        route = [need]
        if spans <= BENDS_MAX:
            for layer in range(point_layers[need] + 1, point_layers[node]):
                route.append(len(point_layers))
                point_layers.append(layer)
        routes.append([*route, node])
    layers: list[list[int]] = [[] for _ in range(max(point_layers, default=-1) + 1)]
    for point, layer in enumerate(point_layers):
        layers[layer].append(point)
    before, after = _find_neighbors(len(point_layers), routes)
    _minimize_crossings(layers, before, after)
    rows = _assign_rows(layers, before, after, len(diagram.nodes))
    paths = [[(point_layers[point], rows[point]) for point in route] for route in routes]
    return Layout(len(layers), rows, paths)


def _find_neighbors(count: int, routes: Sequence[Sequence[int]]) -> tuple[Neighbors, Neighbors]:
    before: Neighbors = [[] for _ in range(count)]
    after: Neighbors = [[] for _ in range(count)]
    for route in routes:
        for left, right in pairwise(route):
            after[left].append(right)
            before[right].append(left)
    return before, after


def _minimize_crossings(layers: list[list[int]], before: Neighbors, after: Neighbors) -> None:
    """Sort each layer by the mean rank of its neighbors, sweeping forward and backward in turn.

    Keep the order that has the fewest crossings.
    """
    rank = [0.0] * len(before)
    for layer in layers:
        _assign_ranks(layer, rank)
    best, fewest = [list(layer) for layer in layers], _count_crossings(layers, after, rank)
    for sweep in range(SWEEPS):
        neighbors, ordered_layers = (before, layers) if sweep % 2 == 0 else (after, layers[::-1])
        for layer in ordered_layers:
            targets = {point: _mean(neighbors[point], rank, rank[point]) for point in layer}
            layer.sort(key=lambda point: targets[point])
            _assign_ranks(layer, rank)
        crossings = _count_crossings(layers, after, rank)
        if crossings < fewest:
            best, fewest = [list(layer) for layer in layers], crossings
    for layer, ordered in zip(layers, best, strict=True):
        layer[:] = ordered


def _assign_ranks(layer: Sequence[int], rank: list[float]) -> None:
    for index, point in enumerate(layer):
        rank[point] = float(index)


def _mean(points: Sequence[int], values: Sequence[float], default: float) -> float:
    return sum(values[point] for point in points) / len(points) if points else default


def _count_crossings(layers: Sequence[Sequence[int]], after: Neighbors, rank: Sequence[float]) -> int:
    """Count edge crossings between adjacent layers, as inversions, using a binary indexed tree."""
    total = 0
    for layer in layers:
        ends = [int(end) for point in layer for end in sorted(rank[other] for other in after[point])]
        tree = [0] * (max(ends, default=-1) + 2)
        for processed, end in enumerate(ends):
            index, not_after = end + 1, 0
            while index:
                not_after += tree[index]
                index &= index - 1
            total += processed - not_after
            index = end + 1
            while index < len(tree):
                tree[index] += 1
                index += index & -index
    return total


def _assign_rows(layers: Sequence[Sequence[int]], before: Neighbors, after: Neighbors, nodes: int) -> list[float]:
    """Move each point toward the mean of its neighbors, keeping a gap of 1 between nodes and 0.6 next to a bend."""
    rows = [0.0] * len(before)
    for layer in layers:
        for row, point in enumerate(layer):
            rows[point] = row - (len(layer) - 1) / 2
    for sweep in range(SWEEPS):
        neighbors, ordered_layers = (before, layers) if sweep % 2 == 0 else (after, layers[::-1])
        for layer in ordered_layers:
            _fit_rows(layer, [_mean(neighbors[point], rows, rows[point]) for point in layer], rows, nodes)
    top_row = min(rows, default=0.0)
    return [row - top_row for row in rows]


def _fit_rows(layer: Sequence[int], targets: Sequence[float], rows: list[float], nodes: int) -> None:
    """Assign the rows closest to `targets` (least squares) that preserve the order and the minimum gaps."""
    offsets: list[float] = []
    for index, point in enumerate(layer):
        gap = 0.0 if not index else 1.0 if point < nodes and layer[index - 1] < nodes else 0.6
        offsets.append((offsets[-1] if offsets else 0.0) + gap)
    pools: list[tuple[float, int]] = []
    for target, offset in zip(targets, offsets, strict=True):
        total, size = target - offset, 1
        while pools and pools[-1][0] / pools[-1][1] > total / size:
            total, size = total + pools[-1][0], size + pools[-1][1]
            pools.pop()
        pools.append((total, size))
    settled = [total / size for total, size in pools for _ in range(size)]
    for point, offset, base in zip(layer, offsets, settled, strict=True):
        rows[point] = base + offset
