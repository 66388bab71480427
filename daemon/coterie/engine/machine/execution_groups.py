"""Runtime state of step groups: those declared in the plan, and the children of each map step."""

from array import array
from collections import deque
from collections.abc import Sequence
from itertools import repeat
from typing import Final

from coterie.engine.machine.execution_table import ExecutionTable
from coterie.engine.machine.step_graph import ChildSettings, StepGraph, StepGroup

NO_GROUP: Final = -1
DEFAULT_CHILD_SETTINGS: Final = ChildSettings()


class ActiveGroup:
    """The runtime state of a group.

    `used_slots` counts the ready and running members. `queue` holds the members that are waiting for a slot.

    For the children of a map step, `owner` is the map step and `unfinished` counts the children that have not finished.
    """

    __slots__ = (
        "fail_fast",
        "failed",
        "first",
        "index",
        "limit",
        "members",
        "owner",
        "queue",
        "rule",
        "unfinished",
        "used_slots",
    )

    def __init__(
        self,
        index: int,
        group: StepGroup,
        members: Sequence[int],
        owner: int = NO_GROUP,
        first: int = 0,
        rule: ChildSettings = DEFAULT_CHILD_SETTINGS,
    ) -> None:
        self.index = index
        self.limit = group.max_concurrent
        self.fail_fast = group.fail_fast
        self.members = members
        self.owner = owner
        self.first = first
        self.rule = rule
        self.unfinished = len(members)
        self.used_slots = 0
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

    def get_group(self, position: int) -> ActiveGroup | None:
        """Return the group that limits the step, if any."""
        if self._group_of is None:
            return None
        index = self._group_of[position]
        return None if index == NO_GROUP else self.groups[index]

    def get_owner(self, position: int) -> int | None:
        """Return the position of the step's parent map step, if any."""
        if position < self.size:
            return None
        group = self.get_group(position)
        assert group is not None
        return group.owner

    def get_step_id(self, position: int) -> str:
        """Return the step's ID, such as `resize[3]` for the fourth child of `resize`."""
        indices = ""
        while (owner := self.get_owner(position)) is not None:
            indices = f"[{position - self.maps[owner].first}]{indices}"
            position = owner
        return self.graph.ids[position] + indices

    def add_children(self, owner: int, count: int) -> ActiveGroup:
        """Append `count` children for map step `owner`. Each starts only after it is passed to `offer`."""
        rule = (
            self.graph.children.get(owner, DEFAULT_CHILD_SETTINGS)
            if owner < self.size
            else self._get_nested_settings(owner)
        )
        first = self.table.add_rows(count)
        if self._group_of is None:
            self._group_of = array("i", repeat(NO_GROUP, first))
        group = ActiveGroup(len(self.groups), rule.group, range(first, first + count), owner, first, rule)
        self._group_of.extend(repeat(group.index, count))
        self.groups.append(group)
        self.maps[owner] = group
        return group

    def _get_nested_settings(self, owner: int) -> ChildSettings:
        group = self.get_group(owner)
        return DEFAULT_CHILD_SETTINGS if group is None or group.rule.inner is None else group.rule.inner
