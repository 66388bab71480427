"""Propagation of step outcomes: which steps become ready, are skipped, are stopped or expand into children.

Propagation is iterative, not recursive. Finished steps are processed from a worklist, each in O(its dependents).
"""

from heapq import heappop, heappush

from coterie.engine.machine.execution_groups import NO_GROUP, ActiveGroup, StepGroups
from coterie.engine.machine.execution_table import (
    CANCELLED,
    COMPLETED,
    FAILED,
    PENDING,
    QUEUED,
    READY,
    RUNNING,
    SKIPPED,
    WAITING,
    WAIVED,
    Effect,
    Gather,
    Ready,
    StepEnding,
    Stop,
    Withdraw,
)
from coterie.engine.machine.step_graph import StepGraph


class ExecutionFlow(StepGroups):
    """The internal state of an `ExecutionMachine`. After a method that ends steps, call `propagate`."""

    def __init__(self, graph: StepGraph, fail_fast: bool) -> None:
        super().__init__(graph)
        self.effects: list[Effect] = []
        self.stopping: dict[int, StepEnding] = {}
        self.gathering: set[int] = set()
        self.waived: dict[int, str] = {}  # steps to skip once their dependencies finish, with the reason
        self.paused = False
        self.failed_fast = False
        self.fails_fast = fail_fast
        self._just_ended: list[int] = []
        self._dues: list[tuple[int, int]] = []

    # --- starting ---

    def decide(self, position: int) -> None:
        """Offer or skip a pending plan step if the outcomes of its dependencies decide the matter."""
        match self.table.verdict(position):
            case "run" if position in self.waived:
                self.end(position, WAIVED, self.waived[position])
            case "run":
                self.offer(position)
            case "skip":
                self.end(position, SKIPPED)
            case "wait":
                pass

    def offer(self, position: int) -> None:
        """Emit `Ready` for a step, or queue it if its group is full or the execution is paused."""
        if self.paused:
            self.table.put(position, QUEUED)
            return
        group = None if self._group_of is None else self.group(position)
        if group is not None:
            if group.limit and group.taken >= group.limit:
                self.table.put(position, QUEUED)
                group.queue.append(position)
                return
            group.taken += 1
        if position in self.maps:
            self._go_on_with_children(position)
            return
        self.table.put(position, READY)
        self.effects.append(Ready(position))

    def take_back(self, position: int, code: int) -> None:
        """Move a ready or queued step back to state `code`."""
        previous = self.table.put(position, code)
        if previous == READY:
            self.effects.append(Withdraw(position))
            self.leave(position)

    def wait_until(self, position: int, due_ms: int) -> None:
        """Schedule a retry at `due_ms`."""
        previous = self.table.put(position, WAITING)
        self.table.due[position] = due_ms
        heappush(self._dues, (due_ms, position))
        if previous in (READY, RUNNING):
            self.leave(position)
            self.fill(position)

    def wake(self, now_ms: int) -> None:
        """Offer the steps whose retries are due."""
        due, retry_heap = self.table.due, self._dues
        while retry_heap and retry_heap[0][0] <= now_ms:
            due_ms, position = heappop(retry_heap)
            if due.get(position) == due_ms:
                del due[position]
                self.hurry(position)

    def hurry(self, position: int) -> None:
        """Offer a step that was waiting for a retry. A map child stays pending until its map step is running again."""
        self.table.due.pop(position, None)
        self.table.put(position, PENDING)
        owner = self.owner(position)
        if owner is None or self.table.code[owner] == RUNNING:
            self.offer(position)

    def next_due_ms(self) -> int | None:
        """Return when `wake` should next be called, or None."""
        due, retry_heap = self.table.due, self._dues
        while retry_heap and due.get(retry_heap[0][1]) != retry_heap[0][0]:
            heappop(retry_heap)
        return retry_heap[0][0] if retry_heap else None

    # --- children of map steps ---

    def begin_children(self, group: ActiveGroup) -> None:
        """Offer the pending children. If all children have finished, gather their results."""
        code = self.table.code
        for child in group.members:
            if code[child] == PENDING:
                self.offer(child)
        if not group.left:
            self._children_ended(group)

    def _go_on_with_children(self, position: int) -> None:
        self.table.put(position, RUNNING)
        self.table.changed[position] = None
        self.begin_children(self.maps[position])

    def _children_ended(self, group: ActiveGroup) -> None:
        owner = group.owner
        if self.table.code[owner] != RUNNING:
            return
        ending = self.stopping.get(owner)
        if ending is None:
            self.gathering.add(owner)
            self.effects.append(Gather(owner))
        else:
            self.end(owner, ending.code, ending.reason)

    # --- finishing ---

    def end(self, position: int, code: int, reason: str = "") -> None:
        """Record that a step has finished. Call `propagate` afterward."""
        table = self.table
        previous = table.put(position, code)
        table.changed[position] = None
        if reason:
            table.reason[position] = reason
        elif table.reason:
            table.reason.pop(position, None)
        if previous == WAITING:
            del table.due[position]
        elif self._group_of is not None and previous in (READY, RUNNING):
            self.leave(position)
        if self.stopping:
            self.stopping.pop(position, None)
        if self.waived:
            self.waived.pop(position, None)
        if position in self.maps:
            self._end_map(self.maps[position])
        self._just_ended.append(position)

    def _end_map(self, group: ActiveGroup) -> None:
        self.gathering.discard(group.owner)
        if group.left:
            for child in group.members:
                self.halt(child, StepEnding(CANCELLED, f"{self.name(group.owner)} has finished"))

    def halt(self, position: int, ending: StepEnding) -> None:
        """Force a step and its children to end: immediately if not running, otherwise by emitting `Stop`."""
        table = self.table
        code = table.code[position]
        if code >= COMPLETED:
            return
        if code != RUNNING:
            if code == READY:
                self.effects.append(Withdraw(position))
            self.end(position, ending.code, ending.reason)
            return
        if position in self.stopping:
            return
        self.stopping[position] = ending
        table.changed[position] = None
        if position not in self.maps:
            self.effects.append(Stop(position))
            return
        for child in self.maps[position].members:
            self.halt(child, StepEnding(CANCELLED, ending.reason))

    def halt_all(self, ending: StepEnding) -> None:
        """Halt every unfinished step."""
        for position in range(len(self.table.code)):
            self.halt(position, ending)

    def spread(self) -> None:
        """Apply the consequences of the steps that just finished, transitively."""
        code, missing, size = self.table.code, self.table.missing, self.size
        dependents, firsts = self.graph.dependents, self.graph.firsts
        for position in self._just_ended:  # grows during iteration
            outcome = code[position]
            if outcome == FAILED:
                self.fail_fast(position)
            if self._group_of is not None:
                self._tell_group(position)
            if position < size:
                for dependent in dependents[position]:
                    missing[dependent] -= 1
                    if code[dependent] == PENDING and (
                        not missing[dependent] or (outcome < SKIPPED and dependent in firsts)
                    ):
                        self.decide(dependent)
        self._just_ended.clear()

    def fail_fast(self, position: int) -> None:
        """On the first failure, cancel the rest of the step's group or of the execution, if fail-fast is enabled."""
        group = self.group(position)
        reason = f"{self.name(position)} failed"
        if group is not None and group.fail_fast and not group.failed:
            group.failed = True
            for member in group.members:
                self.halt(member, StepEnding(CANCELLED, reason))
        if self.fails_fast and position < self.size and not self.failed_fast:
            self.failed_fast = True
            self.halt_all(StepEnding(CANCELLED, reason))

    def _tell_group(self, position: int) -> None:
        group = self.group(position)
        if group is None:
            return
        if group.owner != NO_GROUP:
            group.left -= 1
            if not group.left:
                self._children_ended(group)
        if group.queue:
            self.fill(position)

    # --- group slots and pausing ---

    def leave(self, position: int) -> None:
        """Release the step's slot in its group."""
        group = self.group(position)
        if group is not None:
            group.taken -= 1

    def fill(self, position: int) -> None:
        """Assign the free slots of the step's group to queued members."""
        group = self.group(position)
        if group is None:
            return
        while group.queue and group.taken < group.limit:
            waiting = group.queue.popleft()
            if self.table.code[waiting] == QUEUED:  # otherwise it finished or was offered after being queued
                self.offer(waiting)

    def pause(self) -> None:
        """Pause the execution and withdraw its ready steps."""
        self.paused = True
        for position in self.table.at(READY):
            self.take_back(position, QUEUED)
        for group in self.groups:
            group.queue.clear()

    def resume(self) -> None:
        """Offer the steps held back by the pause, in position order."""
        self.paused = False
        for position in list(self.table.at(QUEUED)):
            self.offer(position)
