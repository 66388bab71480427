"""Validates a workflow, reporting all problems together, and computes the order in which its steps can run."""

from array import array
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from coterie.engine.model import Json, StepSpec, WorkflowSpec
from coterie.engine.planning import plan_checks as checks
from coterie.engine.planning.spec_document import spec_to_bytes
from coterie.engine.planning.spec_values import InvalidSpec, SpecProblem, are_identifiers
from coterie_protocols.workflow.garbage_collection import pause_gc

Batch = Sequence[int]
"""Positions of steps in their workflow, in ascending order."""

SCHEMA: Final = "coterie.execution-plan/1"


@dataclass(frozen=True, slots=True)
class Edges:
    """The dependents and the dependency count of each step, by position. Duplicate dependencies count twice."""

    dependents: list[list[int]]
    counts: list[int]


def build_edges(needs: Sequence[Collection[str]], ids: Iterable[str]) -> Edges:
    """Build the edges between steps from parallel lists of needs and IDs. Raise KeyError for an unknown need.

    Name lookups dominate the cost of planning, so each name is looked up only once. The lists of dependents are
    collected in a dict by ID, whose insertion order then gives the positions. Duplicate IDs share one list.
    """
    dependents: dict[str, list[int]] = {id_: [] for id_ in ids}
    for step, names in enumerate(needs):
        for need in names:
            dependents[need].append(step)
    return Edges(list(dependents.values()), list(map(len, needs)))


def compute_batches(edges: Edges) -> list[Batch]:
    """Group steps by the length of their longest chain of dependencies. Runs in O(steps + needs).

    Steps that are in a cycle, or depend on one, are left out. Source: A. B. Kahn, "Topological sorting of large
    networks", 1962.
    """
    dependents, missing = edges.dependents, edges.counts.copy()
    ready = [step for step, remaining in enumerate(missing) if not remaining]
    batches: list[Batch] = []
    while ready:
        batches.append(array("i", ready))
        next_batch: list[int] = []
        for step in ready:
            for dependent in dependents[step]:
                remaining = missing[dependent] = missing[dependent] - 1
                if not remaining:
                    next_batch.append(dependent)
        next_batch.sort()
        ready = next_batch
    return batches


@dataclass(frozen=True, slots=True)
class WidestBatch:
    """The batch with the most steps: its zero-based index and its number of steps."""

    batch: int
    steps: int


@dataclass(frozen=True, slots=True)
class Estimate:
    """The estimated duration of a run, in seconds.

    Attributes:
        workers: Number of steps assumed to run at the same time.
        sequential_s: Duration if steps run one at a time.
        critical_s: Duration with unlimited parallelism, which is the length of the critical path.
        elapsed_s: Duration with `workers` parallel steps.
    """

    workers: int
    sequential_s: float
    critical_s: float
    elapsed_s: float


@dataclass(frozen=True, slots=True)
class ExecutionPlan:
    """A validated workflow and the order in which its steps can run. `str(plan)` renders it as a text diagram.

    Batches are only a visual aid. A step starts as soon as its dependencies have finished, without waiting for the rest
    of their batch. The properties are computed on demand.

    Attributes:
        spec: The planned workflow.
        order: The batches, as positions in `spec.steps`.
        estimates: Expected duration of each step in seconds, by step ID, or None if unknown.
    """

    spec: WorkflowSpec
    order: tuple[Batch, ...]
    estimates: Mapping[str, float] | None = None
    _known: dict[str, Any] = field(default_factory=dict[str, Any], repr=False, compare=False)

    def __str__(self) -> str:
        from coterie.engine.rendering.diagram import build_plan_diagram
        from coterie.engine.rendering.text import render_text

        return render_text(build_plan_diagram(self.spec, self.order)).rstrip()

    @property
    def batches(self) -> tuple[tuple[str, ...], ...]:
        """The step IDs, grouped by the length of their longest dependency chain, in workflow order within a batch."""
        steps = self.spec.steps
        return tuple(tuple([steps[position].id for position in batch]) for batch in self.order)

    @property
    def widest(self) -> WidestBatch:
        """The index and size of the batch with the most steps. If several tie, the first is used."""
        sizes = [len(batch) for batch in self.order]
        size = max(sizes, default=0)
        return WidestBatch(sizes.index(size) if sizes else 0, size)

    @property
    def steps(self) -> int:
        """The number of steps."""
        return len(self.spec.steps)

    @property
    def edges(self) -> int:
        """The number of dependencies. A dependency that a step lists twice counts once."""
        return sum(len(set(step.needs)) if len(step.needs) > 1 else len(step.needs) for step in self.spec.steps)

    @property
    def plan_hash(self) -> str:
        """The SHA-256 hex digest of the workflow's canonical JSON, which identifies the plan.

        Raises InvalidSpec if a step's configuration is not valid JSON.
        """
        import hashlib

        if "hash" not in self._known:
            self._known["hash"] = hashlib.sha256(spec_to_bytes(self.spec)).hexdigest()
        return str(self._known["hash"])

    @property
    def critical_path(self) -> tuple[str, ...]:
        """The step IDs of the longest dependency chain: by `estimates` if available, otherwise by number of steps."""
        return tuple(self.spec.steps[position].id for position in self._find_critical_path()[0])

    def estimated_s(self, workers: int) -> Estimate | None:
        """Estimate the duration of a run with at most `workers` parallel steps.

        Return None if the plan has no `estimates`. Steps without an estimate count as 0 seconds. Raise ValueError if
        `workers` is less than 1.

        The simulation starts ready steps in workflow order, which takes at most (2 - 1/workers) times as long as the
        optimal schedule. Source: R. L. Graham, "Bounds on multiprocessing timing anomalies", 1969.
        """
        if self.estimates is None:
            return None
        if workers < 1:
            raise ValueError("workers must be at least 1")
        costs = self._get_costs()
        return Estimate(
            workers, sum(costs), self._find_critical_path()[1], _simulate_duration(costs, self._build_edges(), workers)
        )

    def to_json(self, workers: int = 1) -> dict[str, Json]:
        """Return the plan as a JSON object with the schema `coterie.execution-plan/1`.

        Later versions only add keys. If the plan has `estimates`, the `estimate` key assumes `workers` parallel steps.
        """
        widest, estimate = self.widest, self.estimated_s(workers)
        document: dict[str, Json] = {
            "schema": SCHEMA,
            "workflow": self.spec.id,
            "name": self.spec.name or self.spec.id,
            "plan_hash": self.plan_hash,
            "steps": self.steps,
            "edges": self.edges,
            "batches": [list(batch) for batch in self.batches],
            "widest": {"batch": widest.batch, "steps": widest.steps},
            "critical_path": list(self.critical_path),
            "needs": {step.id: list(dict.fromkeys(step.needs)) for step in self.spec.steps if step.needs},
        }
        if estimate is not None:
            document["estimate"] = {
                "workers": estimate.workers,
                "sequential_s": estimate.sequential_s,
                "critical_s": estimate.critical_s,
                "elapsed_s": estimate.elapsed_s,
            }
        return document

    def _get_costs(self) -> list[float]:
        estimates = self.estimates
        if estimates is None:
            return [1.0] * self.steps
        return [estimates.get(step.id, 0.0) for step in self.spec.steps]

    def _build_edges(self) -> Edges:
        steps = self.spec.steps
        return build_edges([step.needs for step in steps], [step.id for step in steps])

    def _find_critical_path(self) -> tuple[list[int], float]:
        if "critical" not in self._known:
            self._known["critical"] = _find_longest_path(self._get_costs(), self._build_edges().dependents, self.order)
        critical: tuple[list[int], float] = self._known["critical"]
        return critical


def make_plan(
    spec: WorkflowSpec,
    *,
    known_types: Collection[str] | None = None,
    check_step: checks.CheckStep | None = None,
    estimates: Mapping[str, float] | None = None,
    file: str = "",
) -> ExecutionPlan:
    """Validate and plan a workflow. Raise InvalidSpec (an InvalidWorkflow), listing all problems, if it is invalid.

    Args:
        spec: The workflow.
        known_types: The available step types, or None to allow any.
        check_step: Returns error messages for a step's `config`. It is also called for compensations.
        estimates: Expected durations in seconds, by step ID.
        file: The file name that precedes the line number in error messages.
    """
    problems = checks.check_workflow_fields(spec)
    with pause_gc():
        batches = _validate_and_batch(spec, problems, known_types)
    if check_step is not None:
        problems += checks.check_steps((*spec.steps, *checks.get_compensations(spec.steps)), check_step)
    if problems:
        raise InvalidSpec(problems, file)
    return ExecutionPlan(spec, tuple(batches), estimates)


def _validate_and_batch(
    spec: WorkflowSpec, problems: list[SpecProblem], known_types: Collection[str] | None
) -> list[Batch]:
    steps = spec.steps
    ids: list[str] = list(map(attrgetter("id"), steps))
    needs: Sequence[Collection[str]] = list(map(attrgetter("needs"), steps))
    edges = _build_checked_edges(steps, ids, needs, problems)
    if len(edges.dependents) < len(ids) or not are_identifiers(ids):
        problems += checks.check_ids(steps, ids)
        edges = _assign_edges_to_first(ids, edges)
    problems += checks.check_fields(steps, known_types)
    if any(step.arms for step in steps):
        problems += checks.check_branches(steps, _index_ids(ids))
    problems += checks.check_compensations(steps, known_types)
    batches = compute_batches(edges)
    if sum(map(len, batches)) < len(ids):
        stuck = sorted(set(range(len(ids))).difference(*batches))
        problems += checks.check_self_needs(steps[position] for position in stuck)
        problems += checks.check_cycles(steps, stuck, _index_ids(ids))
    return batches


def _index_ids(ids: Sequence[str]) -> dict[str, int]:
    """Map each ID to its first position."""
    return dict(zip(reversed(ids), range(len(ids) - 1, -1, -1), strict=True))


def _build_checked_edges(
    steps: Sequence[StepSpec], ids: list[str], needs: Sequence[Collection[str]], problems: list[SpecProblem]
) -> Edges:
    try:
        return build_edges(needs, ids)
    except KeyError:
        id_set = set(ids)
        problems += checks.check_unknown_needs(steps, id_set)
        return build_edges([[need for need in step_needs if need in id_set] for step_needs in needs], ids)


def _assign_edges_to_first(ids: Sequence[str], edges: Edges) -> Edges:
    """Assign the dependents of a duplicate ID to its first step, so that cycles can still be detected."""
    first, dependents = _index_ids(ids), iter(edges.dependents)
    return Edges([next(dependents) if first[id_] == position else [] for position, id_ in enumerate(ids)], edges.counts)


def _find_longest_path(
    costs: list[float], dependents: Sequence[Sequence[int]], order: tuple[Batch, ...]
) -> tuple[list[int], float]:
    """Return the most expensive path and its cost. Ties go to the path with more steps, then to the earlier one."""
    if not costs:
        return [], 0.0
    start_costs, length, predecessors = [0.0] * len(costs), [1] * len(costs), [-1] * len(costs)
    for position in chain.from_iterable(order):
        total, steps = start_costs[position] + costs[position], length[position] + 1
        for dependent in dependents[position]:
            if total > start_costs[dependent] or (total == start_costs[dependent] and steps > length[dependent]):
                start_costs[dependent], length[dependent], predecessors[dependent] = total, steps, position
    path = [max(range(len(costs)), key=lambda position: (start_costs[position] + costs[position], length[position]))]
    longest = start_costs[path[0]] + costs[path[0]]
    while predecessors[path[-1]] >= 0:
        path.append(predecessors[path[-1]])
    return path[::-1], longest


def _simulate_duration(costs: list[float], edges: Edges, workers: int) -> float:
    """Return the duration of a run in which a free worker always takes the first ready step."""
    missing = edges.counts.copy()
    ready = [position for position, remaining in enumerate(missing) if not remaining]
    running: list[tuple[float, int]] = []
    now = 0.0
    while ready or running:
        while ready and len(running) < workers:
            position = heappop(ready)
            heappush(running, (now + costs[position], position))
        now, finished = heappop(running)
        for dependent in edges.dependents[finished]:
            missing[dependent] -= 1
            if not missing[dependent]:
                heappush(ready, dependent)
    return now
