"""Runtime state of step groups: those declared in the plan, and the children of each map step."""

from array import array
from collections import deque
from collections.abc import Sequence
from itertools import repeat
from typing import Final

from coterie.engine.machine.execution_table import ExecutionTable
from coterie.engine.machine.step_graph import Children, StepGraph, StepGroup

NO_GROUP: Final = -1
PLAIN: Final = Children()


class ActiveGroup:
    """The runtime state of a group. Ready and running members hold `used_slots`, and `queue` waits for a slot.

    For the children of a map step, `owner` is the map step and `unfinished` counts the children that have not finished.
    """

    __slots__ = ("fail_fast", "failed", "first", "index", "left", "limit", "members", "owner", "queue", "rule", "taken")

    def __init__(
        self,
        index: int,
        group: StepGroup,
        members: Sequence[int],
        owner: int = NO_GROUP,
        first: int = 0,
        rule: Children = PLAIN,
    ) -> None:
        self.index = index
        self.limit = group.max_concurrent
        self.fail_fast = group.fail_fast
        self.members = members
        self.owner = owner
        self.first = first
        self.rule = rule
        self.left = len(members)
        self.taken = 0
        self.failed = False
        self.queue: deque[int] = deque()


class StepGroups:
    """Lookup of a step's group and parent map step. `maps` holds the child group of each map step."""

    def __init__(self, graph: StepGraph) -> None:
        self.graph = graph
        self.size = len(graph.ids)
        self.table = ExecutionTable(graph)
        self.maps: dict[int, ActiveGroup] = {}
        self.groups: list[ActiveGroup] = []
        self._group_of: array[int] | None = None
        if graph.group_of is not None:
            self._group_of = array("i", graph.group_of)
            members: list[list[int]] = [[] for _ in graph.groups]
            for position, index in enumerate(graph.group_of):
                if index != NO_GROUP:
                    members[index].append(position)
            for index, group in enumerate(graph.groups):
                self.groups.append(ActiveGroup(index, group, members[index]))

    def group(self, position: int) -> ActiveGroup | None:
        """Return the group that limits the step, if any."""
        if self._group_of is None:
            return None
        index = self._group_of[position]
        return None if index == NO_GROUP else self.groups[index]

    def owner(self, position: int) -> int | None:
        """Return the position of the step's parent map step, if any."""
        if position < self.size:
            return None
        group = self.group(position)
        assert group is not None
        return group.owner

    def name(self, position: int) -> str:
        """Return the step's ID, such as `resize[3]` for the fourth child of `resize`."""
        indices = ""
        while (owner := self.owner(position)) is not None:
            indices = f"[{position - self.maps[owner].first}]{indices}"
            position = owner
        return self.graph.ids[position] + indices

    def grow(self, owner: int, count: int) -> ActiveGroup:
        """Append `count` children for map step `owner`. They do not start until offered."""
        rule = self.graph.children.get(owner, PLAIN) if owner < self.size else self._inner_rule(owner)
        first = self.table.grow(count)
        if self._group_of is None:
            self._group_of = array("i", repeat(NO_GROUP, first))
        group = ActiveGroup(len(self.groups), rule.group, range(first, first + count), owner, first, rule)
        self._group_of.extend(repeat(group.index, count))
        self.groups.append(group)
        self.maps[owner] = group
        return group

    def _inner_rule(self, owner: int) -> Children:
        group = self.group(owner)
        return PLAIN if group is None or group.rule.inner is None else group.rule.inner
