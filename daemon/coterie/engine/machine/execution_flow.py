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
        self.fail_fast_enabled = fail_fast
        self._just_ended: list[int] = []
        self._retry_heap: list[tuple[int, int]] = []

    # --- starting ---

    def decide(self, position: int) -> None:
        """Offer or skip a pending plan step, unless it must still wait for its dependencies."""
        match self.table.evaluate_merge(position):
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
            self.table.set_code(position, QUEUED)
            return
        group = None if self._group_of is None else self.get_group(position)
        if group is not None:
            if group.limit and group.used_slots >= group.limit:
                self.table.set_code(position, QUEUED)
                group.queue.append(position)
                return
            group.used_slots += 1
        if position in self.maps:
            self._resume_children(position)
            return
        self.table.set_code(position, READY)
        self.effects.append(Ready(position))

    def withdraw(self, position: int, code: int) -> None:
        """Move a ready or queued step back to state `code`."""
        previous = self.table.set_code(position, code)
        if previous == READY:
            self.effects.append(Withdraw(position))
            self.release_slot(position)

    def wait_until(self, position: int, due_ms: int) -> None:
        """Schedule a retry at `due_ms`."""
        previous = self.table.set_code(position, WAITING)
        self.table.due[position] = due_ms
        heappush(self._retry_heap, (due_ms, position))
        if previous in (READY, RUNNING):
            self.release_slot(position)
            self.fill_slots(position)

    def wake(self, now_ms: int) -> None:
        """Offer the steps whose retries are due."""
        due, retry_heap = self.table.due, self._retry_heap
        while retry_heap and retry_heap[0][0] <= now_ms:
            due_ms, position = heappop(retry_heap)
            if due.get(position) == due_ms:
                del due[position]
                self.retry_now(position)

    def retry_now(self, position: int) -> None:
        """Offer a step that was waiting for a retry. A map child stays pending until its map step is running again."""
        self.table.due.pop(position, None)
        self.table.set_code(position, PENDING)
        owner = self.get_owner(position)
        if owner is None or self.table.code[owner] == RUNNING:
            self.offer(position)

    def next_due_ms(self) -> int | None:
        """Return when `wake` should next be called, or None."""
        due, retry_heap = self.table.due, self._retry_heap
        while retry_heap and due.get(retry_heap[0][1]) != retry_heap[0][0]:
            heappop(retry_heap)
        return retry_heap[0][0] if retry_heap else None

    # --- children of map steps ---

    def start_children(self, group: ActiveGroup) -> None:
        """Offer the pending children. If all children have finished, gather their results."""
        code = self.table.code
        for child in group.members:
            if code[child] == PENDING:
                self.offer(child)
        if not group.unfinished:
            self._on_children_finished(group)

    def _resume_children(self, position: int) -> None:
        self.table.set_code(position, RUNNING)
        self.table.changed[position] = None
        self.start_children(self.maps[position])

    def _on_children_finished(self, group: ActiveGroup) -> None:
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
        previous = table.set_code(position, code)
        table.changed[position] = None
        if reason:
            table.reason[position] = reason
        elif table.reason:
            table.reason.pop(position, None)
        if previous == WAITING:
            del table.due[position]
        elif self._group_of is not None and previous in (READY, RUNNING):
            self.release_slot(position)
        if self.stopping:
            self.stopping.pop(position, None)
        if self.waived:
            self.waived.pop(position, None)
        if position in self.maps:
            self._end_map(self.maps[position])
        self._just_ended.append(position)

    def _end_map(self, group: ActiveGroup) -> None:
        self.gathering.discard(group.owner)
        if group.unfinished:
            for child in group.members:
                self.halt(child, StepEnding(CANCELLED, f"{self.get_step_id(group.owner)} has finished"))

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

    def propagate(self) -> None:
        """Apply the consequences of the steps that just finished, transitively."""
        code, missing, size = self.table.code, self.table.missing, self.size
        dependents, firsts = self.graph.dependents, self.graph.merge_first_steps
        for position in self._just_ended:  # grows during iteration
            outcome = code[position]
            if outcome == FAILED:
                self.apply_fail_fast(position)
            if self._group_of is not None:
                self._notify_group(position)
            if position < size:
                for dependent in dependents[position]:
                    missing[dependent] -= 1
                    if code[dependent] == PENDING and (
                        not missing[dependent] or (outcome < SKIPPED and dependent in firsts)
                    ):
                        self.decide(dependent)
        self._just_ended.clear()

    def apply_fail_fast(self, position: int) -> None:
        """On the first failure, cancel the rest of the step's group or of the execution, if fail-fast is enabled."""
        group = self.get_group(position)
        reason = f"{self.get_step_id(position)} failed"
        if group is not None and group.fail_fast and not group.failed:
            group.failed = True
            for member in group.members:
                self.halt(member, StepEnding(CANCELLED, reason))
        if self.fail_fast_enabled and position < self.size and not self.failed_fast:
            self.failed_fast = True
            self.halt_all(StepEnding(CANCELLED, reason))

    def _notify_group(self, position: int) -> None:
        group = self.get_group(position)
        if group is None:
            return
        if group.owner != NO_GROUP:
            group.unfinished -= 1
            if not group.unfinished:
                self._on_children_finished(group)
        if group.queue:
            self.fill_slots(position)

    # --- group slots and pausing ---

    def release_slot(self, position: int) -> None:
        """Release the step's slot in its group."""
        group = self.get_group(position)
        if group is not None:
            group.used_slots -= 1

    def fill_slots(self, position: int) -> None:
        """Assign the free slots of the step's group to queued members."""
        group = self.get_group(position)
        if group is None:
            return
        while group.queue and group.used_slots < group.limit:
            waiting = group.queue.popleft()
            if self.table.code[waiting] == QUEUED:  # otherwise it finished or was offered after being queued
                self.offer(waiting)

    def pause(self) -> None:
        """Pause the execution and withdraw its ready steps."""
        self.paused = True
        for position in self.table.iter_positions(READY):
            self.withdraw(position, QUEUED)
        for group in self.groups:
            group.queue.clear()

    def resume(self) -> None:
        """Offer the steps held back by the pause, in position order."""
        self.paused = False
        for position in list(self.table.iter_positions(QUEUED)):
            self.offer(position)
