"""Random executions, a reference model of their outcomes, and a driver that checks the state machine's invariants."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Literal, cast

from coterie.engine.journal.port import StepRow
from coterie.engine.machine.execution_machine import ExecutionMachine
from coterie.engine.machine.execution_table import Compensate, Ended, Gather, Ready, Stop, Withdraw
from coterie.engine.machine.step_graph import Children, StepGraph, StepGroup
from coterie.engine.model import STEP_ENDED, Merge, StepState
from coterie_protocols.errors import UserError

End = Literal["completed", "failed", "tolerated", "skipped", "cancelled"]
MERGES: tuple[Merge, ...] = ("none-failed", "all", "any", "first", "ended")
ENDS: tuple[End, ...] = ("completed", "completed", "completed", "failed", "tolerated", "skipped", "cancelled")
ARMS = ("left", "right")
ROUNDS_MAX = 2_000


@dataclass
class Fate:
    """The scripted behavior of a step: it fails some attempts, then either finishes or expands into children."""

    end: End
    arm: str
    tries: int = 0
    children: list["Fate"] = field(default_factory=list["Fate"])
    is_map: bool = False


@dataclass
class Plan:
    """A graph and the scripted behavior of its steps."""

    graph: StepGraph
    fates: list[Fate]
    compensable: list[int]


def fate_of(random: Random, depth: int = 0) -> Fate:
    script = Fate(random.choice(ENDS), random.choice(ARMS), random.choice((0, 0, 1, 2)))
    if depth < 2 and random.random() < 0.25:
        script.is_map = True
        script.children = [fate_of(random, depth + 1) for _ in range(random.randrange(4))]
    return script


def plan_of(random: Random) -> Plan:
    """Generate up to ten steps in random order, with all merge rules, branches, groups and limited maps."""
    count = random.randrange(1, 11)
    order = list(range(count))
    random.shuffle(order)  # order[k] needs only steps among order[:k]
    needs: list[tuple[str, ...]] = [()] * count
    for index, node in enumerate(order):
        dependencies = random.sample(order[:index], min(index, random.choice((0, 1, 1, 2, 3))))
        needs[node] = tuple(map(str, dependencies))
    branches = {
        node: {random.choice(need_names): random.choice(ARMS)}
        for node, need_names in enumerate(needs)
        if need_names and random.random() < 0.2
    }
    limits = [StepGroup(random.randrange(3)) for _ in range(2)]
    inner = Children(StepGroup(random.randrange(3)))
    graph = StepGraph(
        map(str, range(count)),
        needs,
        [random.choice(MERGES) for _ in range(count)],
        branches,
        [random.choice((-1, 0, 1)) for _ in range(count)] if random.random() < 0.5 else None,
        limits,
        {node: Children(StepGroup(random.randrange(3)), random.random() < 0.5, inner) for node in range(count)},
    )
    compensable = [node for node in range(count) if random.random() < 0.3]
    return Plan(graph, [fate_of(random) for _ in range(count)], compensable)


# --- reference model ---


def expected(scenario: Plan) -> list[StepState]:
    """Compute the final state of each step sequentially."""
    graph = scenario.graph
    outcome_by_node: dict[int, End] = {}
    branch_by_node: dict[int, str] = {}
    while len(outcome_by_node) < len(graph.ids):
        for node, script in enumerate(scenario.fates):
            if node in outcome_by_node or not all(need in outcome_by_node for need in graph.needs[node]):
                continue
            outcomes: list[End] = [outcome_by_node[need] for need in graph.needs[node]]
            if runs(graph.merge[node], outcomes) and all(
                branch_by_node.get(need) == name for need, name in graph.arms.get(node, ())
            ):
                outcome_by_node[node] = end_of(script)
                if outcome_by_node[node] == "completed":
                    branch_by_node[node] = script.arm
            else:
                outcome_by_node[node] = "skipped"
    states: dict[End, StepState] = {"completed": "completed", "skipped": "skipped", "cancelled": "cancelled"}
    return [states.get(outcome_by_node[node], "failed") for node in range(len(graph.ids))]


def runs(merge: Merge, outcomes: Sequence[End]) -> bool:
    if not outcomes or merge == "ended":
        return True
    succeeded = [outcome in ("completed", "tolerated") for outcome in outcomes]
    if merge == "all":
        return all(succeeded)
    if merge in ("any", "first"):
        return any(succeeded)
    return any(succeeded) and "failed" not in outcomes and "cancelled" not in outcomes


def end_of(script: Fate) -> End:
    if not script.is_map or script.end == "skipped":
        return script.end
    all_succeeded = all(end_of(child) in ("completed", "tolerated") for child in script.children)
    return "completed" if all_succeeded else "tolerated" if script.end == "tolerated" else "failed"


# --- driver ---


class World:
    """Drives a machine randomly, saves its rows, and checks the invariants after each action."""

    def __init__(self, scenario: Plan, random: Random, fail_fast: bool = False) -> None:
        self.plan = scenario
        self.random = random
        self.fail_fast = fail_fast
        self.now_ms = 1_000
        self.rows: dict[int, StepRow] = {}
        self.expansions: dict[int, tuple[int, int]] = {}
        self.fates: dict[int, Fate] = dict(enumerate(scenario.fates))
        self.parent: dict[int, int] = {}
        self.tried: Counter[int] = Counter()
        self.cancelled = False
        self.machine = ExecutionMachine(scenario.graph, fail_fast, scenario.compensable)
        self._forget()
        self.machine.begin(self.now_ms)
        self.settle()

    def _forget(self) -> None:
        """Reset the state that is lost when the engine restarts."""
        self.told: set[int] = set()
        self.running: set[int] = set()
        self.stopping: set[int] = set()
        self.gather: set[int] = set()
        self.undoing: int | None = None
        self.ended: str | None = None

    def restart(self) -> None:
        """Simulate a crash and restart of the engine. A paused execution resumes."""
        before = self.states()
        finished = {position for position, state in before.items() if state in STEP_ENDED}
        self.machine = ExecutionMachine.restore(
            self.plan.graph,
            list(self.rows.values()),
            self.now_ms,
            fail_fast=self.fail_fast,
            cancelled=self.cancelled,
            expansions=self.expansions,
            compensable=self.plan.compensable,
        )
        self._forget()
        self.machine.begin(self.now_ms)
        self.settle()
        assert all(self.machine.state(position) == before[position] for position in finished)

    def states(self) -> dict[int, StepState]:
        return {position: self.machine.state(position) for position in self.fates}

    def settle(self) -> None:
        """Consume and validate the effects, and save the changed rows."""
        for effect in self.machine.take_effects():
            match effect:
                case Ready(position):
                    assert position not in self.told | self.running
                    assert not (position in self.rows and self.rows[position].state == "completed")
                    self.told.add(position)
                case Withdraw(position):
                    self.told.remove(position)
                case Stop(position):
                    assert position in self.running - self.stopping
                    self.stopping.add(position)
                case Gather(position):
                    assert self.machine.state(position) == "running"
                    assert all(self.machine.state(child) in STEP_ENDED for child in self.children(position))
                    self.gather.add(position)
                case Compensate(position):
                    assert self.machine.state(position) == "completed"
                    assert not self.rows[position].compensation
                    assert self.undoing is None
                    self.undoing = position
                case Ended(state):
                    assert self.ended is None
                    self.ended = state
        for position in self.machine.take_changed():
            row = self.machine.row(position)
            if row.state in STEP_ENDED:
                old_row = self.rows.get(position)
                is_compensation_update = old_row is not None and old_row.state == row.state and row.compensation
                row.ended_ms = old_row.ended_ms if old_row is not None and is_compensation_update else self.now_ms
            self.rows[position] = row
        self.check()

    def check(self) -> None:
        states = self.states()
        assert Counter({state: count for state, count in self.machine.counts().items() if count}) == Counter(
            states.values()
        )
        assert self.told == {position for position, state in states.items() if state == "ready"}
        running = {position for position, state in states.items() if state == "running"}
        assert self.running == running - set(self.expansions)
        for group, members in self.groups():
            if group.max_concurrent:
                assert len((self.told | running) & set(members)) <= group.max_concurrent
        for position, state in states.items():
            if state in STEP_ENDED:
                row = self.rows[position]
                assert (row.state, row.reason) == (state, self.machine.row(position).reason)
                assert row.reason or state in ("completed", "failed")
            assert self.machine.why(position)
        if self.ended is not None:
            assert set(states.values()) <= STEP_ENDED
            assert self.machine.run_state == self.ended
            self.check_outcome(states)
        elif self.machine.run_state != "paused":
            due_ms = self.machine.next_due_ms()
            active = self.told | self.running | self.gather
            assert active or due_ms is not None or self.undoing is not None, "the execution is deadlocked"

    def check_outcome(self, states: dict[int, StepState]) -> None:
        size = len(self.plan.graph.ids)
        untolerated_states = {
            state for position, state in states.items() if position < size and not self.rows[position].tolerated
        }
        match self.ended:
            case "completed":
                assert not untolerated_states & {"failed", "cancelled"}
            case "failed":
                assert "failed" in untolerated_states
            case _:
                assert self.cancelled or "cancelled" in untolerated_states

    def groups(self) -> Iterator[tuple[StepGroup, Sequence[int]]]:
        graph = self.plan.graph
        if graph.group_of is not None:
            for index, group in enumerate(graph.groups):
                yield group, [position for position, group_index in enumerate(graph.group_of) if group_index == index]
        for owner in self.expansions:
            yield self.rule(owner).group, self.children(owner)

    def rule(self, owner: int) -> Children:
        if owner not in self.parent:
            return self.plan.graph.children[owner]
        return self.rule(self.parent[owner]).inner or Children()

    def children(self, owner: int) -> range:
        first, count = self.machine.expansion(owner)
        return range(first, first + count)

    # --- events ---

    def step(self) -> None:
        """Apply one randomly chosen event that is currently possible."""
        self.now_ms += self.random.randrange(3)
        choices: list[str] = (
            ["start"] * bool(self.told) + ["land"] * bool(self.running) + ["gather"] * bool(self.gather)
        )
        choices += ["undone"] * (self.undoing is not None) + ["wake"] * (self.machine.next_due_ms() is not None)
        match self.random.choice(choices):
            case "start":
                self.start(self.random.choice(sorted(self.told)))
            case "land":
                self.land(self.random.choice(sorted(self.running)))
            case "gather":
                self.gathered(self.random.choice(sorted(self.gather)))
            case "undone":
                position, self.undoing = cast(int, self.undoing), None
                self.machine.compensated(position, self.random.random() < 0.7, "cannot", self.now_ms)
            case _:
                self.now_ms = max(self.now_ms, cast(int, self.machine.next_due_ms()))
                self.machine.wake(self.now_ms)
        self.settle()

    def start(self, position: int) -> None:
        self.told.remove(position)
        if self.fates[position].end == "skipped":
            self.machine.skipped(position, "its condition is false", self.now_ms)
            return
        self.machine.started(position, self.now_ms)
        self.running.add(position)

    def land(self, position: int) -> None:
        """Finish the step's current attempt."""
        script = self.fates[position]
        self.running.remove(position)
        if position in self.stopping and self.random.random() < 0.7:
            self.stopping.remove(position)
            self.machine.cancelled(position, self.now_ms)
            return
        self.stopping.discard(position)
        if self.tried[position] < script.tries:
            self.tried[position] += 1
            self.machine.retry_at(position, self.now_ms + self.random.randrange(5), self.now_ms, reason="refused")
        elif script.is_map:
            self.expand(position, script)
        else:
            self.finish(position, script.end)

    def expand(self, position: int, script: Fate) -> None:
        first = self.machine.expanded(position, len(script.children), self.now_ms)
        self.expansions[position] = (first, len(script.children))
        for index, child in enumerate(script.children):
            self.fates[first + index] = child
            self.parent[first + index] = position

    def gathered(self, position: int) -> None:
        self.gather.remove(position)
        all_succeeded = all(self.machine.succeeded(child) for child in self.children(position))
        failure: End = "tolerated" if self.fates[position].end == "tolerated" else "failed"
        self.finish(position, "completed" if all_succeeded else failure)

    def finish(self, position: int, outcome: End) -> None:
        match outcome:
            case "completed":
                branch = self.fates[position].arm if position < len(self.plan.graph.ids) else None
                self.machine.completed(position, self.now_ms, arm=branch)
            case "failed" | "tolerated":
                self.machine.failed(position, "boom", self.now_ms, tolerated=outcome == "tolerated")
            case _:
                self.machine.cancelled(position, self.now_ms, reason="went away")

    def finish_all(self) -> None:
        if self.machine.run_state == "paused":
            self.machine.resume(self.now_ms)
            self.settle()
        for _ in range(ROUNDS_MAX):
            if self.ended is not None:
                return
            self.step()
        raise AssertionError(f"the execution did not finish within {ROUNDS_MAX} rounds")

    # --- user commands ---

    def command(self) -> None:
        position = self.random.choice([None, *self.fates])
        try:
            match self.random.randrange(8):
                case 0:
                    self.machine.pause(self.now_ms)
                case 1 | 2:
                    self.machine.resume(self.now_ms)
                case 3 if self.random.random() < 0.3:
                    self.machine.cancel("enough", self.now_ms)
                    self.cancelled = self.machine.run_state == "cancelled"
                case 4 | 5 if position is not None:
                    self.machine.skip_by_hand(position, "not needed", self.now_ms)
                    self.ended = None
                case _:
                    self.machine.retry_by_hand(position, self.now_ms)
                    self.cancelled, self.ended = False, None
                    self.mend(position)
        except UserError:
            assert not self.machine.take_effects()
            assert not self.machine.take_changed()
            return
        self.settle()

    def mend(self, position: int | None) -> None:
        """Randomly change scripts so that a retry succeeds."""
        for index in self.fates if position is None else [position]:
            if self.random.random() < 0.5:
                self.fates[index].end = "completed"
