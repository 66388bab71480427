"""The contents of a picture, whatever it was made from: nodes in batches, and edges between them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final

from coterie.engine.model import WorkflowSpec
from coterie_protocols.workflow.model import Plan

BATCHES_MAX: Final = 40
"""Batches that a picture shows; those in the middle of a longer plan are told as one."""

Edge = tuple[int, int]


@dataclass(frozen=True, slots=True)
class DrawnNode:
    """A step or job. `detail` says in a word or two what it is; `state` is that of a run, None in a plan.

    `stands_for` counts the nodes that were left out in its favour; it is 0 where it is only itself.
    """

    id: str
    label: str
    detail: str = ""
    state: str | None = None
    batch: int = 0
    stands_for: int = 0


@dataclass(frozen=True, slots=True)
class Drawing:
    """Nodes in the order of the plan, and edges as (position of what is needed, position of what needs it)."""

    title: str
    nodes: Sequence[DrawnNode]
    edges: Sequence[Edge]


def drawing_of_plan(
    spec: WorkflowSpec, order: Sequence[Sequence[int]], states: Mapping[str, str] | None = None
) -> Drawing:
    """Draws a workflow, or a run of it if `states` (by step id) is given. `order` is `ExecutionPlan.order`."""
    steps, known = spec.steps, states or {}
    positions = list(chain.from_iterable(order))
    place = {steps[position].id: number for number, position in enumerate(positions)}
    batch_of = [number for number, batch in enumerate(order) for _ in batch]
    nodes = [
        DrawnNode(step.id, step.name or step.id, step.type, known.get(step.id), batch)
        for step, batch in zip((steps[position] for position in positions), batch_of, strict=True)
    ]
    edges = [
        (place[need], number)
        for number, position in enumerate(positions)
        for need in dict.fromkeys(steps[position].needs)
    ]
    return Drawing(spec.name or spec.id, nodes, edges)


def drawing_of_actions_plan(plan: Plan, states: Mapping[str, str] | None = None) -> Drawing:
    """A planned GitHub Actions file: its jobs and matrix cells; with `states` (by task id), a run of it."""
    known = states or {}
    place = {job.id: number for number, job in enumerate(plan.jobs)}
    nodes = [DrawnNode(job.id, job.id, ", ".join(job.labels), known.get(job.id), job.stage) for job in plan.jobs]
    edges = [(place[need], place[job.id]) for job in plan.jobs for need in job.needs]
    return Drawing(plan.name, nodes, edges)


def collapsed(drawing: Drawing, nodes_max: int) -> Drawing:
    """The drawing with at most about `nodes_max` nodes; one node in each batch stands for those that are left out.

    Edges of what is left out lead to and from the node that stands for it. O(nodes + edges).
    """
    if len(drawing.nodes) <= nodes_max:
        return drawing
    shown_batch = _batches_shown(max(node.batch for node in drawing.nodes) + 1)
    room = max(1, nodes_max // min(BATCHES_MAX, len(set(shown_batch))) - 1)
    nodes: list[DrawnNode] = []
    place: list[int] = []
    taken: dict[int, int] = {}
    rest: dict[int, int] = {}
    sizes: dict[int, int] = {}
    for node in drawing.nodes:
        sizes[shown_batch[node.batch]] = sizes.get(shown_batch[node.batch], 0) + 1
    middle = next((batch for batch, many in _counts(shown_batch).items() if many > 1), -1)
    for node in drawing.nodes:
        batch = shown_batch[node.batch]
        fits = batch != middle and (taken.get(batch, 0) < room or sizes[batch] == room + 1)
        if fits:
            taken[batch] = taken.get(batch, 0) + 1
            place.append(len(nodes))
            nodes.append(DrawnNode(node.id, node.label, node.detail, node.state, batch))
            continue
        if batch not in rest:
            rest[batch] = len(nodes)
            left = sizes[batch] - (0 if batch == middle else room)
            nodes.append(_stand_in(batch, left, shown_batch.count(batch)))
        place.append(rest[batch])
    edges = dict.fromkeys((place[need], place[node]) for need, node in drawing.edges)
    return Drawing(drawing.title, nodes, [(need, node) for need, node in edges if need != node])


def _stand_in(batch: int, left_out: int, batches: int) -> DrawnNode:
    words = f"… {left_out:,} in {batches:,} batches" if batches > 1 else f"… and {left_out:,} more"
    return DrawnNode(f"…{batch}", words, "", None, batch, left_out)


def _batches_shown(count: int) -> list[int]:
    """The number under which each batch is shown: a stretch in the middle shares one."""
    if count <= BATCHES_MAX:
        return list(range(count))
    head = BATCHES_MAX // 2
    tail = BATCHES_MAX - head - 1
    return [min(batch, head) if batch < count - tail else batch - (count - BATCHES_MAX) for batch in range(count)]


def _counts(values: Sequence[int]) -> dict[int, int]:
    counts: dict[int, int] = {}
    for value in values:
        counts[value] = counts.get(value, 0) + 1
    return counts


COLOURS: Final = {
    "completed": "#1a7f37", "success": "#1a7f37", "failed": "#cf222e", "failure": "#cf222e", "cancelled": "#9a6700",
    "skipped": "#6e7781", "running": "#0969da", "ready": "#0969da", "queued": "#0969da", "pending": "#6e7781",
}  # fmt: skip
DASHED: Final = frozenset({"skipped", "pending", "cancelled"})


def dot(drawing: Drawing) -> str:
    """A `digraph` whose nodes are named by their ids."""
    lines = [
        f"digraph {_quoted(drawing.title)} {{",
        '  graph [rankdir=LR, ranksep=0.6, nodesep=0.25, fontname="sans-serif"];',
        '  node [shape=box, style=rounded, fontname="sans-serif", fontsize=11];',
        "  edge [arrowsize=0.7];",
    ]
    names = [_quoted(node.id) for node in drawing.nodes]
    lines += [f"  {name} [{_attributes(node)}];" for name, node in zip(names, drawing.nodes, strict=True)]
    lines += [f"  {names[need]} -> {names[node]};" for need, node in drawing.edges]
    return "\n".join([*lines, "}", ""])


def _attributes(node: DrawnNode) -> str:
    state = [node.state] if node.state else []
    label = "\\n".join(_escaped(part) for part in [node.label, *filter(None, [node.detail]), *state])
    attributes = [f'label="{label}"']
    if node.state:
        attributes.append(f'color="{COLOURS.get(node.state, "#6e7781")}"')
        if node.state in DASHED:
            attributes.append('style="rounded,dashed"')
    return ", ".join(attributes)


def _quoted(name: str) -> str:
    # In a name only the quote is escaped, but a backslash before the closing quote would escape that: double them all.
    return '"' + name.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'


def _escaped(text: str) -> str:
    """Text in a label, where Graphviz reads backslashes and HTML entities."""
    plain = "".join(one if one.isprintable() else " " for one in text)
    return plain.replace("&", "&amp;").replace("\\", "\\\\").replace('"', '\\"')
