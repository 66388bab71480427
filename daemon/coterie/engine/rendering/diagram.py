"""The format-independent diagram model (nodes in batches, and edges), and its Graphviz output."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

from coterie.engine.model import WorkflowSpec
from coterie_protocols.workflow.model import Plan

BATCHES_MAX: Final = 40
"""Maximum number of batches shown. The middle batches of a longer plan are merged into one."""

Edge = tuple[int, int]


@dataclass(frozen=True, slots=True)
class DiagramNode:
    """A step or job. `detail` is a short description. `state` is the state in a run, or None in a plan.

    For a placeholder node, `hidden_count` is the number of nodes that it replaces. Otherwise it is 0.
    """

    id: str
    label: str
    detail: str = ""
    state: str | None = None
    batch: int = 0
    hidden_count: int = 0


@dataclass(frozen=True, slots=True)
class Diagram:
    """Nodes in plan order, and edges as (index of the dependency, index of the dependent)."""

    title: str
    nodes: Sequence[DiagramNode]
    edges: Sequence[Edge]


def build_plan_diagram(
    spec: WorkflowSpec, order: Sequence[Sequence[int]], states: Mapping[str, str] | None = None
) -> Diagram:
    """Build the diagram of a workflow, or of a run if `states` (by step ID) is given.

    `order` is `ExecutionPlan.order`.
    """
    steps, state_by_id = spec.steps, states or {}
    positions = list(chain.from_iterable(order))
    index_by_id = {steps[position].id: index for index, position in enumerate(positions)}
    node_batches = [index for index, batch in enumerate(order) for _ in batch]
    nodes = [
        DiagramNode(step.id, step.name or step.id, step.type, state_by_id.get(step.id), batch)
        for step, batch in zip((steps[position] for position in positions), node_batches, strict=True)
    ]
    edges = [
        (index_by_id[need], index)
        for index, position in enumerate(positions)
        for need in dict.fromkeys(steps[position].needs)
    ]
    return Diagram(spec.name or spec.id, nodes, edges)


def build_actions_diagram(plan: Plan, states: Mapping[str, str] | None = None) -> Diagram:
    """Build the diagram of a GitHub Actions plan, or of a run if `states` (by task ID) is given."""
    state_by_id = states or {}
    index_by_id = {job.id: index for index, job in enumerate(plan.jobs)}
    nodes = [
        DiagramNode(job.id, job.id, ", ".join(job.labels), state_by_id.get(job.id), job.stage) for job in plan.jobs
    ]
    edges = [(index_by_id[need], index_by_id[job.id]) for job in plan.jobs for need in job.needs]
    return Diagram(plan.name, nodes, edges)


def collapse_diagram(diagram: Diagram, nodes_max: int) -> Diagram:
    """Reduce a diagram to about `nodes_max` nodes, replacing the hidden nodes of each batch with a placeholder.

    Edges of hidden nodes are redirected to the placeholder. Runs in O(nodes + edges).
    """
    if len(diagram.nodes) <= nodes_max:
        return diagram
    shown_batch = _assign_visible_batches(max(node.batch for node in diagram.nodes) + 1)
    batch_capacity = max(1, nodes_max // min(BATCHES_MAX, len(set(shown_batch))) - 1)
    nodes: list[DiagramNode] = []
    new_indexes: list[int] = []
    shown_counts: dict[int, int] = {}
    placeholders: dict[int, int] = {}
    sizes: dict[int, int] = {}
    for node in diagram.nodes:
        sizes[shown_batch[node.batch]] = sizes.get(shown_batch[node.batch], 0) + 1
    middle = next((batch for batch, count in _count_values(shown_batch).items() if count > 1), -1)
    for node in diagram.nodes:
        batch = shown_batch[node.batch]
        fits = batch != middle and (shown_counts.get(batch, 0) < batch_capacity or sizes[batch] == batch_capacity + 1)
        if fits:
            shown_counts[batch] = shown_counts.get(batch, 0) + 1
            new_indexes.append(len(nodes))
            nodes.append(DiagramNode(node.id, node.label, node.detail, node.state, batch))
            continue
        if batch not in placeholders:
            placeholders[batch] = len(nodes)
            hidden_count = sizes[batch] - (0 if batch == middle else batch_capacity)
            nodes.append(_build_placeholder(batch, hidden_count, shown_batch.count(batch)))
        new_indexes.append(placeholders[batch])
    edges = dict.fromkeys((new_indexes[need], new_indexes[node]) for need, node in diagram.edges)
    return Diagram(diagram.title, nodes, [(need, node) for need, node in edges if need != node])


def _build_placeholder(batch: int, hidden_count: int, batches: int) -> DiagramNode:
    label = f"… {hidden_count:,} in {batches:,} batches" if batches > 1 else f"… and {hidden_count:,} more"
    return DiagramNode(f"…{batch}", label, "", None, batch, hidden_count)


def _assign_visible_batches(count: int) -> list[int]:
    """Return the displayed index of each batch. In a long plan, the middle batches share one index."""
    if count <= BATCHES_MAX:
        return list(range(count))
    head = BATCHES_MAX // 2
    tail = BATCHES_MAX - head - 1
    return [min(batch, head) if batch < count - tail else batch - (count - BATCHES_MAX) for batch in range(count)]


def _count_values(values: Sequence[int]) -> dict[int, int]:
    counts: dict[int, int] = {}
    for value in values:
        counts[value] = counts.get(value, 0) + 1
    return counts


COLORS: Final = {
    "completed": "#1a7f37", "success": "#1a7f37", "failed": "#cf222e", "failure": "#cf222e", "cancelled": "#9a6700",
    "skipped": "#6e7781", "running": "#0969da", "ready": "#0969da", "queued": "#0969da", "pending": "#6e7781",
}  # fmt: skip
DASHED: Final = frozenset({"skipped", "pending", "cancelled"})


def render_dot(diagram: Diagram) -> str:
    """Render a diagram as a Graphviz `digraph` whose nodes are named by their IDs."""
    lines = [
        f"digraph {_quote_id(diagram.title)} {{",
        '  graph [rankdir=LR, ranksep=0.6, nodesep=0.25, fontname="sans-serif"];',
        '  node [shape=box, style=rounded, fontname="sans-serif", fontsize=11];',
        "  edge [arrowsize=0.7];",
    ]
    names = [_quote_id(node.id) for node in diagram.nodes]
    lines += [f"  {name} [{_format_attributes(node)}];" for name, node in zip(names, diagram.nodes, strict=True)]
    lines += [f"  {names[need]} -> {names[node]};" for need, node in diagram.edges]
    return "\n".join([*lines, "}", ""])


def _format_attributes(node: DiagramNode) -> str:
    state = [node.state] if node.state else []
    label = "\\n".join(_escape_label(part) for part in [node.label, *filter(None, [node.detail]), *state])
    attributes = [f'label="{label}"']
    if node.state:
        attributes.append(f'color="{COLORS.get(node.state, "#6e7781")}"')
        if node.state in DASHED:
            attributes.append('style="rounded,dashed"')
    return ", ".join(attributes)


def _quote_id(name: str) -> str:
    # Backslashes in an ID are doubled, because a trailing one would escape the closing quote.
    return '"' + name.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'


def _escape_label(text: str) -> str:
    """Escape text for a label, in which Graphviz interprets backslashes and HTML entities."""
    plain = "".join(char if char.isprintable() else " " for char in text)
    return plain.replace("&", "&amp;").replace("\\", "\\\\").replace('"', '\\"')
