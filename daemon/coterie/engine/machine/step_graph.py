"""The step graph of an execution, indexed by integer position, with its groups, IDs and specs.

A step's position is its index in the plan. There is no object per step, so 100,000 steps take only a few flat lists.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Final, cast, get_args

from coterie.engine.model import Json, Merge, StepSpec, WorkflowSpec
from coterie.engine.planning.spec_document import parse_nested_step
from coterie.formats.humanize import format_names

MERGES: Final[frozenset[str]] = frozenset(get_args(Merge))
_DEFAULT_MERGE: Final[Merge] = "none-failed"
_NO_ITEM: Final = (None, None)


class InvalidStepGraph(ValueError):
    """The steps do not form an executable graph. The message names the steps involved."""


@dataclass(frozen=True, slots=True)
class StepGroup:
    """A group of steps, of which at most `max_concurrent` run at a time (0 means unlimited).

    With `fail_fast`, the first failure that is not tolerated stops the other members.
    """

    max_concurrent: int = 0
    fail_fast: bool = False


@dataclass(frozen=True, slots=True)
class ChildSettings:
    """Settings for a map step's children: their group, whether they are compensable, and nested map settings."""

    group: StepGroup = StepGroup()
    compensable: bool = False
    inner: "ChildSettings | None" = None


class StepGraph:
    """The dependency graph of a workflow. Steps that become ready together are offered in position order.

    `needs` lists each step's dependencies by ID. `arms` maps a position to {conditional step ID: required branch};
    those IDs must also be in its needs. `group_of` is each step's index into `groups`, or -1 for none. `children` holds
    the settings of map steps by position. IDs are converted to positions for storage. Raises InvalidStepGraph.
    """

    __slots__ = (
        "arms",
        "children",
        "dependents",
        "group_of",
        "groups",
        "ids",
        "merge",
        "merge_first_steps",
        "needs",
        "position",
    )

    def __init__(
        self,
        ids: Iterable[str],
        needs: Iterable[Sequence[str]],
        merge: Sequence[Merge] | None = None,
        arms: Mapping[int, Mapping[str, str]] | None = None,
        group_of: Sequence[int] | None = None,
        groups: Sequence[StepGroup] = (),
        children: Mapping[int, ChildSettings] | None = None,
    ) -> None:
        self.ids: list[str] = list(ids)
        self.position: dict[str, int] = dict(zip(self.ids, range(len(self.ids)), strict=True))
        if len(self.position) != len(self.ids):
            repeated = [id_ for id_, times in Counter(self.ids).items() if times > 1]
            raise InvalidStepGraph(f"more than one step has the ID {format_names(repeated)}")
        self.merge: list[Merge] = [_DEFAULT_MERGE] * len(self.ids) if merge is None else list(merge)
        self.groups: tuple[StepGroup, ...] = tuple(groups)
        self.group_of: Sequence[int] | None = None if group_of is None else list(group_of)
        self.children: Mapping[int, ChildSettings] = dict(children or {})
        self.needs: list[tuple[int, ...]] = []
        self.dependents: list[tuple[int, ...] | list[int]] = [()] * len(self.ids)
        in_order = self._connect(needs)
        self._validate()
        self.arms: dict[int, tuple[tuple[int, str], ...]] = {
            position: self._resolve_arms(position, named) for position, named in (arms or {}).items() if named
        }
        self.merge_first_steps = frozenset(
            [position for position, rule in enumerate(self.merge) if rule == "first"] if "first" in self.merge else ()
        )
        if not in_order:
            self._check_acyclic()

    @classmethod
    def from_spec(cls, spec: WorkflowSpec) -> "StepGraph":
        """Build the graph of a workflow. Raise InvalidStepGraph if it is invalid; a planned workflow never is."""
        steps = spec.steps
        maps = [index for index, type_ in enumerate(map(attrgetter("type"), steps)) if type_ == "map"]
        return cls(
            map(attrgetter("id"), steps),
            map(attrgetter("needs"), steps),
            list(map(attrgetter("merge"), steps)),
            {index: step.arms for index, step in enumerate(steps) if step.arms},
            children={
                index: _parse_child_settings(steps[index].config, spec.fail_fast and not steps[index].tolerated)
                for index in maps
            },
        )

    def sort_topologically(self) -> list[int]:
        """Return the positions in topological order (Kahn, 1962), omitting steps in or downstream of a cycle."""
        missing = list(map(len, self.needs))
        order = [position for position, count in enumerate(missing) if not count]
        for position in order:  # grows during iteration
            for dependent in self.dependents[position]:
                missing[dependent] -= 1
                if not missing[dependent]:
                    order.append(dependent)
        return order

    def _connect(self, needs: Iterable[Sequence[str]]) -> bool:
        """Populate `needs` and `dependents`.

        Return whether the steps are already in topological order, which proves that the graph is acyclic.
        """
        position, dependents, all_needs = self.position, self.dependents, self.needs
        in_order = True
        for index, need_ids in enumerate(needs):
            try:
                if not need_ids:
                    need_positions: tuple[int, ...] = ()
                elif len(need_ids) == 1:
                    need_positions = (position[need_ids[0]],)
                else:
                    need_positions = tuple(dict.fromkeys([position[need] for need in need_ids]))
            except KeyError as error:
                raise InvalidStepGraph(f"{self.ids[index]} needs {error.args[0]}, which does not exist") from None
            all_needs.append(need_positions)
            for need in need_positions:
                if need >= index:
                    in_order = False
                existing = dependents[need]
                if not existing:
                    dependents[need] = (index,)
                elif isinstance(existing, list):
                    existing.append(index)
                else:
                    dependents[need] = [*existing, index]
        return in_order

    def _validate(self) -> None:
        count = len(self.ids)
        if len(self.needs) != count or len(self.merge) != count:
            raise InvalidStepGraph(
                f"{count} steps, but {len(self.needs)} lists of needs and {len(self.merge)} merge rules"
            )
        unknown = set(self.merge) - MERGES
        if unknown:
            index = next(index for index, rule in enumerate(self.merge) if rule in unknown)
            raise InvalidStepGraph(f"{self.ids[index]} has the unknown merge rule {self.merge[index]}")
        if self.group_of is not None:
            if len(self.group_of) != count:
                raise InvalidStepGraph(f"{count} steps, but {len(self.group_of)} group assignments")
            for index, group in enumerate(self.group_of):
                if not -1 <= group < len(self.groups):
                    raise InvalidStepGraph(f"{self.ids[index]} belongs to the unknown group {group}")

    def _resolve_arms(self, position: int, branches: Mapping[str, str]) -> tuple[tuple[int, str], ...]:
        resolved = tuple((self.position.get(step, -1), arm) for step, arm in branches.items())
        for step, (index, _) in zip(branches, resolved, strict=True):
            if index not in self.needs[position]:
                raise InvalidStepGraph(f"{self.ids[position]} requires a branch of {step} but does not depend on it")
        return resolved

    def _check_acyclic(self) -> None:
        order = self.sort_topologically()
        if len(order) == len(self.ids):
            return
        remaining = set(range(len(self.ids))).difference(order)
        visited: dict[int, None] = {}
        position = min(remaining)
        while position not in visited:  # every remaining step depends on another remaining step
            visited[position] = None
            position = next(need for need in self.needs[position] if need in remaining)
        path = [*list(visited)[list(visited).index(position) :], position]
        raise InvalidStepGraph(
            "dependency cycle (each step needs the next): " + " -> ".join(self.ids[index] for index in path)
        )


def _parse_child_settings(config: Mapping[str, Json], fail_fast: bool) -> ChildSettings:
    """Read the child settings from a map step's max_parallel, fail_fast and step fields."""
    limit, template = config.get("max_parallel"), config.get("step")
    group = StepGroup(limit if isinstance(limit, int) else 0, fail_fast or config.get("fail_fast") is True)
    if not isinstance(template, Mapping):
        return ChildSettings(group)
    child = cast("Mapping[str, Json]", template)
    inner = None
    if child.get("type") == "map":
        inner = _parse_child_settings(child.get("config") or {}, fail_fast and not child.get("tolerated"))
    return ChildSettings(group, bool(child.get("compensate")), inner)


class ExecutionSteps:
    """Lookup of IDs and specs by position, for plan steps and for the children that map steps have created.

    A child's ID includes its index, such as `resize[3]` for the fourth child of `resize`. No object is stored per
    child.
    """

    def __init__(self, spec: WorkflowSpec, graph: StepGraph) -> None:
        self._plan = spec.steps
        self._position = graph.position
        self._first_positions: list[int] = []
        self._maps: list[tuple[int, list[Json]]] = []
        self._templates: dict[int, StepSpec] = {}
        self.indexes: dict[int, Sequence[int]] = {}
        """For each map step that runs only some items of a list, their indexes in that list."""

    def expand(self, parent: int, first: int, items: list[Json]) -> None:
        """Record that the map step at `parent` has one child per item, starting at position `first`."""
        self._first_positions.append(first)
        self._maps.append((parent, items))

    def id(self, position: int) -> str:
        """Return the step's ID. Raise IndexError for an invalid position."""
        if position < len(self._plan):
            return self._plan[position].id
        parent, index = self.parent(position)
        return f"{self.id(parent)}[{self._to_list_index(parent, index)}]"

    def _to_list_index(self, parent: int, index: int) -> int:
        return self.indexes[parent][index] if parent in self.indexes else index

    def spec(self, position: int) -> StepSpec:
        """Return the step's spec. Raise IndexError for an invalid position."""
        if position < len(self._plan):
            return self._plan[position]
        parent, _ = self.parent(position)
        template = self._templates.get(parent)
        if template is None:
            template = self._templates[parent] = parse_nested_step(self.spec(parent).config["step"])
        return replace(template, id=self.id(position))

    def position(self, step: str) -> int:
        """Return the position of the step with this ID. Raise KeyError if there is none."""
        if not step.endswith("]"):
            return self._position[step]
        outer, _, index = step[:-1].rpartition("[")
        parent = self.position(outer)
        for first, (mapped, items) in zip(self._first_positions, self._maps, strict=True):
            if mapped == parent and index.isdigit():
                indexes = self.indexes.get(parent, range(len(items)))
                offset = bisect_right(indexes, int(index)) - 1
                if offset >= 0 and indexes[offset] == int(index):
                    return first + offset
        raise KeyError(step)

    def item(self, position: int) -> tuple[Json, int | None]:
        """Return a map child's item and index, or (None, None) for a plan step."""
        if position < len(self._plan):
            return _NO_ITEM
        parent, index = self.parent(position)
        _, items = self._maps[bisect_right(self._first_positions, position) - 1]
        return items[index], self._to_list_index(parent, index)

    def root(self, position: int) -> int:
        """Return the position of the plan step that a child descends from."""
        while position >= len(self._plan):
            position, _ = self.parent(position)
        return position

    def parent(self, position: int) -> tuple[int, int]:
        """Return the position of a child's map step and the child's index in it."""
        map_index = bisect_right(self._first_positions, position) - 1
        index = position - self._first_positions[map_index]
        parent, items = self._maps[map_index]
        if index >= len(items):
            raise IndexError(position)
        return parent, index
