"""Random executions, a reference model of their outcomes, and a driver that checks the state machine's invariants."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Literal, cast

from coterie.engine.journal.port import StepRow
from coterie.engine.machine.execution_machine import ExecutionMachine
from coterie.engine.machine.execution_table import Compensate, Ended, Gather, Ready, Stop, Withdraw
from coterie.engine.machine.step_graph import ChildSettings, StepGraph, StepGroup
from coterie.engine.model import STEP_ENDED, Merge, StepState
from coterie_protocols.errors import UserError

Outcome = Literal["completed", "failed", "tolerated", "skipped", "cancelled"]
MERGE_RULES: tuple[Merge, ...] = ("none-failed", "all", "any", "first", "ended")
OUTCOMES: tuple[Outcome, ...] = ("completed", "completed", "completed", "failed", "tolerated", "skipped", "cancelled")
BRANCHES = ("left", "right")
ROUNDS_MAX = 2_000


@dataclass
class StepScript:
    """The scripted behavior of a step: it fails some attempts, then either finishes or expands into children."""

    outcome: Outcome
    branch: str
    failed_attempts: int = 0
    children: list["StepScript"] = field(default_factory=list["StepScript"])
    is_map: bool = False


@dataclass
class Scenario:
    """A graph and the scripted behavior of its steps."""

    graph: StepGraph
    scripts: list[StepScript]
    compensable: list[int]


def generate_script(random: Random, depth: int = 0) -> StepScript:
    script = StepScript(random.choice(OUTCOMES), random.choice(BRANCHES), random.choice((0, 0, 1, 2)))
    if depth < 2 and random.random() < 0.25:
        script.is_map = True
        script.children = [generate_script(random, depth + 1) for _ in range(random.randrange(4))]
    return script


def generate_scenario(random: Random) -> Scenario:
    """Generate up to ten steps in random order, with all merge rules, branches, groups and limited maps."""
    count = random.randrange(1, 11)
    order = list(range(count))
    random.shuffle(order)  # order[k] needs only steps among order[:k]
    needs: list[tuple[str, ...]] = [()] * count
    for index, node in enumerate(order):
        dependencies = random.sample(order[:index], min(index, random.choice((0, 1, 1, 2, 3))))
        needs[node] = tuple(map(str, dependencies))
    branches = {
        node: {random.choice(need_names): random.choice(BRANCHES)}
        for node, need_names in enumerate(needs)
        if need_names and random.random() < 0.2
    }
    limits = [StepGroup(random.randrange(3)) for _ in range(2)]
    inner = ChildSettings(StepGroup(random.randrange(3)))
    graph = StepGraph(
        map(str, range(count)),
        needs,
        [random.choice(MERGE_RULES) for _ in range(count)],
        branches,
        [random.choice((-1, 0, 1)) for _ in range(count)] if random.random() < 0.5 else None,
        limits,
        {node: ChildSettings(StepGroup(random.randrange(3)), random.random() < 0.5, inner) for node in range(count)},
    )
    compensable = [node for node in range(count) if random.random() < 0.3]
    return Scenario(graph, [generate_script(random) for _ in range(count)], compensable)


# --- reference model ---


def compute_expected_states(scenario: Scenario) -> list[StepState]:
    """Compute the final state of each step sequentially."""
    graph = scenario.graph
    outcome_by_node: dict[int, Outcome] = {}
    branch_by_node: dict[int, str] = {}
    while len(outcome_by_node) < len(graph.ids):
        for node, script in enumerate(scenario.scripts):
            if node in outcome_by_node or not all(need in outcome_by_node for need in graph.needs[node]):
                continue
            outcomes: list[Outcome] = [outcome_by_node[need] for need in graph.needs[node]]
            if should_run(graph.merge[node], outcomes) and all(
                branch_by_node.get(need) == name for need, name in graph.arms.get(node, ())
            ):
                outcome_by_node[node] = compute_outcome(script)
                if outcome_by_node[node] == "completed":
                    branch_by_node[node] = script.branch
            else:
                outcome_by_node[node] = "skipped"
    states: dict[Outcome, StepState] = {"completed": "completed", "skipped": "skipped", "cancelled": "cancelled"}
    return [states.get(outcome_by_node[node], "failed") for node in range(len(graph.ids))]


def should_run(merge: Merge, outcomes: Sequence[Outcome]) -> bool:
    if not outcomes or merge == "ended":
        return True
    succeeded = [outcome in ("completed", "tolerated") for outcome in outcomes]
    if merge == "all":
        return all(succeeded)
    if merge in ("any", "first"):
        return any(succeeded)
    return any(succeeded) and "failed" not in outcomes and "cancelled" not in outcomes


def compute_outcome(script: StepScript) -> Outcome:
    if not script.is_map or script.outcome == "skipped":
        return script.outcome
    all_succeeded = all(compute_outcome(child) in ("completed", "tolerated") for child in script.children)
    return "completed" if all_succeeded else "tolerated" if script.outcome == "tolerated" else "failed"


# --- driver ---


class MachineSimulation:
    """Drives a machine randomly, saves its rows, and checks the invariants after each action."""

    def __init__(self, scenario: Scenario, random: Random, fail_fast: bool = False) -> None:
        self.scenario = scenario
        self.random = random
        self.fail_fast = fail_fast
        self.now_ms = 1_000
        self.rows: dict[int, StepRow] = {}
        self.expansions: dict[int, tuple[int, int]] = {}
        self.scripts: dict[int, StepScript] = dict(enumerate(scenario.scripts))
        self.parent: dict[int, int] = {}
        self.failed_attempts: Counter[int] = Counter()
        self.cancelled = False
        self.machine = ExecutionMachine(scenario.graph, fail_fast, scenario.compensable)
        self._reset_volatile_state()
        self.machine.begin(self.now_ms)
        self.process_effects()

    def _reset_volatile_state(self) -> None:
        """Reset the state that is lost when the engine restarts."""
        self.ready: set[int] = set()
        self.running: set[int] = set()
        self.stopping: set[int] = set()
        self.gathering: set[int] = set()
        self.compensating: int | None = None
        self.final_state: str | None = None

    def restart(self) -> None:
        """Simulate a crash and restart of the engine. A paused execution resumes."""
        before = self.get_states()
        finished = {position for position, state in before.items() if state in STEP_ENDED}
        self.machine = ExecutionMachine.restore(
            self.scenario.graph,
            list(self.rows.values()),
            self.now_ms,
            fail_fast=self.fail_fast,
            cancelled=self.cancelled,
            expansions=self.expansions,
            compensable=self.scenario.compensable,
        )
        self._reset_volatile_state()
        self.machine.begin(self.now_ms)
        self.process_effects()
        assert all(self.machine.state(position) == before[position] for position in finished)

    def get_states(self) -> dict[int, StepState]:
        return {position: self.machine.state(position) for position in self.scripts}

    def process_effects(self) -> None:
        """Consume and validate the effects, and save the changed rows."""
        for effect in self.machine.take_effects():
            match effect:
                case Ready(position):
                    assert position not in self.ready | self.running
                    assert not (position in self.rows and self.rows[position].state == "completed")
                    self.ready.add(position)
                case Withdraw(position):
                    self.ready.remove(position)
                case Stop(position):
                    assert position in self.running - self.stopping
                    self.stopping.add(position)
                case Gather(position):
                    assert self.machine.state(position) == "running"
                    assert all(self.machine.state(child) in STEP_ENDED for child in self.get_children(position))
                    self.gathering.add(position)
                case Compensate(position):
                    assert self.machine.state(position) == "completed"
                    assert not self.rows[position].compensation
                    assert self.compensating is None
                    self.compensating = position
                case Ended(state):
                    assert self.final_state is None
                    self.final_state = state
        for position in self.machine.take_changed():
            row = self.machine.row(position)
            if row.state in STEP_ENDED:
                old_row = self.rows.get(position)
                is_compensation_update = old_row is not None and old_row.state == row.state and row.compensation
                row.ended_ms = old_row.ended_ms if old_row is not None and is_compensation_update else self.now_ms
            self.rows[position] = row
        self.check_invariants()

    def check_invariants(self) -> None:
        states = self.get_states()
        assert Counter({state: count for state, count in self.machine.counts().items() if count}) == Counter(
            states.values()
        )
        assert self.ready == {position for position, state in states.items() if state == "ready"}
        running = {position for position, state in states.items() if state == "running"}
        assert self.running == running - set(self.expansions)
        for group, members in self.iter_groups():
            if group.max_concurrent:
                assert len((self.ready | running) & set(members)) <= group.max_concurrent
        for position, state in states.items():
            if state in STEP_ENDED:
                row = self.rows[position]
                assert (row.state, row.reason) == (state, self.machine.row(position).reason)
                assert row.reason or state in ("completed", "failed")
            assert self.machine.explain(position)
        if self.final_state is not None:
            assert set(states.values()) <= STEP_ENDED
            assert self.machine.run_state == self.final_state
            self.check_outcome(states)
        elif self.machine.run_state != "paused":
            due_ms = self.machine.next_due_ms()
            active = self.ready | self.running | self.gathering
            assert active or due_ms is not None or self.compensating is not None, "the execution is deadlocked"

    def check_outcome(self, states: dict[int, StepState]) -> None:
        size = len(self.scenario.graph.ids)
        untolerated_states = {
            state for position, state in states.items() if position < size and not self.rows[position].tolerated
        }
        match self.final_state:
            case "completed":
                assert not untolerated_states & {"failed", "cancelled"}
            case "failed":
                assert "failed" in untolerated_states
            case _:
                assert self.cancelled or "cancelled" in untolerated_states

    def iter_groups(self) -> Iterator[tuple[StepGroup, Sequence[int]]]:
        graph = self.scenario.graph
        if graph.group_of is not None:
            for index, group in enumerate(graph.groups):
                yield group, [position for position, group_index in enumerate(graph.group_of) if group_index == index]
        for owner in self.expansions:
            yield self.get_child_rule(owner).group, self.get_children(owner)

    def get_child_rule(self, owner: int) -> ChildSettings:
        if owner not in self.parent:
            return self.scenario.graph.children[owner]
        return self.get_child_rule(self.parent[owner]).inner or ChildSettings()

    def get_children(self, owner: int) -> range:
        first, count = self.machine.get_expansion(owner)
        return range(first, first + count)

    # --- events ---

    def step(self) -> None:
        """Apply one randomly chosen event that is currently possible."""
        self.now_ms += self.random.randrange(3)
        choices: list[str] = (
            ["start"] * bool(self.ready) + ["land"] * bool(self.running) + ["gather"] * bool(self.gathering)
        )
        choices += ["undone"] * (self.compensating is not None) + ["wake"] * (self.machine.next_due_ms() is not None)
        match self.random.choice(choices):
            case "start":
                self.start(self.random.choice(sorted(self.ready)))
            case "land":
                self.finish_attempt(self.random.choice(sorted(self.running)))
            case "gather":
                self.finish_gather(self.random.choice(sorted(self.gathering)))
            case "undone":
                position, self.compensating = cast(int, self.compensating), None
                self.machine.mark_compensated(position, self.random.random() < 0.7, "cannot", self.now_ms)
            case _:
                self.now_ms = max(self.now_ms, cast(int, self.machine.next_due_ms()))
                self.machine.wake(self.now_ms)
        self.process_effects()

    def start(self, position: int) -> None:
        self.ready.remove(position)
        if self.scripts[position].outcome == "skipped":
            self.machine.mark_skipped(position, "its condition is false", self.now_ms)
            return
        self.machine.mark_started(position, self.now_ms)
        self.running.add(position)

    def finish_attempt(self, position: int) -> None:
        """Finish the step's current attempt."""
        script = self.scripts[position]
        self.running.remove(position)
        if position in self.stopping and self.random.random() < 0.7:
            self.stopping.remove(position)
            self.machine.mark_cancelled(position, self.now_ms)
            return
        self.stopping.discard(position)
        if self.failed_attempts[position] < script.failed_attempts:
            self.failed_attempts[position] += 1
            self.machine.retry_at(position, self.now_ms + self.random.randrange(5), self.now_ms, reason="refused")
        elif script.is_map:
            self.expand(position, script)
        else:
            self.finish(position, script.outcome)

    def expand(self, position: int, script: StepScript) -> None:
        first = self.machine.expand(position, len(script.children), self.now_ms)
        self.expansions[position] = (first, len(script.children))
        for index, child in enumerate(script.children):
            self.scripts[first + index] = child
            self.parent[first + index] = position

    def finish_gather(self, position: int) -> None:
        self.gathering.remove(position)
        all_succeeded = all(self.machine.has_succeeded(child) for child in self.get_children(position))
        failure: Outcome = "tolerated" if self.scripts[position].outcome == "tolerated" else "failed"
        self.finish(position, "completed" if all_succeeded else failure)

    def finish(self, position: int, outcome: Outcome) -> None:
        match outcome:
            case "completed":
                branch = self.scripts[position].branch if position < len(self.scenario.graph.ids) else None
                self.machine.mark_completed(position, self.now_ms, arm=branch)
            case "failed" | "tolerated":
                self.machine.mark_failed(position, "boom", self.now_ms, tolerated=outcome == "tolerated")
            case _:
                self.machine.mark_cancelled(position, self.now_ms, reason="went away")

    def finish_all(self) -> None:
        if self.machine.run_state == "paused":
            self.machine.resume(self.now_ms)
            self.process_effects()
        for _ in range(ROUNDS_MAX):
            if self.final_state is not None:
                return
            self.step()
        raise AssertionError(f"the execution did not finish within {ROUNDS_MAX} rounds")

    # --- user commands ---

    def apply_random_command(self) -> None:
        position = self.random.choice([None, *self.scripts])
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
                    self.machine.skip_manually(position, "not needed", self.now_ms)
                    self.final_state = None
                case _:
                    self.machine.retry_manually(position, self.now_ms)
                    self.cancelled, self.final_state = False, None
                    self.fix_failures(position)
        except UserError:
            assert not self.machine.take_effects()
            assert not self.machine.take_changed()
            return
        self.process_effects()

    def fix_failures(self, position: int | None) -> None:
        """Randomly change scripts so that a retry succeeds."""
        for index in self.scripts if position is None else [position]:
            if self.random.random() < 0.5:
                self.scripts[index].outcome = "completed"
