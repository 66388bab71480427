"""Drives the state machine of an execution by step name."""

from collections.abc import Iterable, Mapping

from coterie.engine.journal.port import StepRow
from coterie.engine.machine.execution_machine import ExecutionMachine
from coterie.engine.machine.execution_table import Ended
from coterie.engine.machine.step_graph import ChildSettings, StepGraph, StepGroup
from coterie.engine.model import Merge, RunState, StepState

NOW_MS = 1_000


class MachineDriver:
    """Drives an `ExecutionMachine` by step name. Each action returns the new effects as strings such as `Ready a`."""

    def __init__(self, machine: ExecutionMachine, graph: StepGraph) -> None:
        self.machine = machine
        self.graph = graph
        self.rows: dict[int, StepRow] = {}
        self.now_ms = NOW_MS

    def get_position(self, name: str) -> int:
        """Return the position of a step such as `a` or `a[1][0]`."""
        id_, *indices = name.replace("]", "").split("[")
        position = self.graph.position[id_]
        for index in indices:
            position = self.machine.get_expansion(position)[0] + int(index)
        return position

    def begin(self) -> list[str]:
        self.machine.begin(self.now_ms)
        return self.take_effects()

    def take_effects(self) -> list[str]:
        descriptions: list[str] = []
        for effect in self.machine.take_effects():
            subject = effect.state if isinstance(effect, Ended) else self.machine.name(effect.position)
            descriptions.append(f"{type(effect).__name__} {subject}")
        self.save_rows()
        return descriptions

    def save_rows(self) -> None:
        """Save the changed rows, as the real driver does before it executes effects."""
        for position in self.machine.take_changed():
            row = self.machine.row(position)
            if row.state in ("completed", "failed", "skipped", "cancelled"):
                row.ended_ms = self.now_ms
            self.rows[position] = row

    def start(self, *names: str) -> list[str]:
        for name in names:
            self.machine.mark_started(self.get_position(name), self.now_ms)
        return self.take_effects()

    def complete(self, name: str, arm: str | None = None) -> list[str]:
        self._ensure_running(name)
        self.machine.mark_completed(self.get_position(name), self.now_ms, arm=arm)
        return self.take_effects()

    def fail(self, name: str, reason: str = "boom", tolerated: bool = False) -> list[str]:
        self._ensure_running(name)
        self.machine.mark_failed(self.get_position(name), reason, self.now_ms, tolerated=tolerated)
        return self.take_effects()

    def confirm_cancelled(self, name: str) -> list[str]:
        self.machine.mark_cancelled(self.get_position(name), self.now_ms)
        return self.take_effects()

    def expand(self, name: str, count: int) -> list[str]:
        self._ensure_running(name)
        self.machine.expand(self.get_position(name), count, self.now_ms)
        return self.take_effects()

    def skip(self, name: str, reason: str = "") -> list[str]:
        self.machine.skip_manually(self.get_position(name), reason, self.now_ms)
        return self.take_effects()

    def retry(self, name: str | None = None) -> list[str]:
        self.machine.retry_manually(None if name is None else self.get_position(name), self.now_ms)
        return self.take_effects()

    def cancel(self, reason: str = "enough") -> list[str]:
        self.machine.cancel(reason, self.now_ms)
        return self.take_effects()

    def state(self, name: str) -> StepState:
        return self.machine.state(self.get_position(name))

    def format_states(self) -> str:
        """Return the first letter of each step's state, with `k` for skipped, `x` for cancelled and `R` for ready."""
        letters = {"skipped": "k", "cancelled": "x", "ready": "R"}
        count = sum(self.machine.counts().values())
        return "".join(letters.get(state := self.machine.state(position), state[0]) for position in range(count))

    def run_state(self) -> RunState:
        return self.machine.run_state

    def explain(self, name: str) -> str:
        return self.machine.explain(self.get_position(name))

    def reason(self, name: str) -> str:
        return self.machine.row(self.get_position(name)).reason

    def _ensure_running(self, name: str) -> None:
        if self.state(name) == "ready":
            self.start(name)


def parse_graph(
    steps: str,
    merge: Mapping[str, Merge] | None = None,
    arms: Mapping[str, Mapping[str, str]] | None = None,
    children: Mapping[str, ChildSettings] | None = None,
    groups: Mapping[str, StepGroup] | None = None,
) -> StepGraph:
    """Build a graph. `a b:a c:a,b` defines three steps, where b needs a and c needs both. `x@g` puts x in group g."""
    ids: list[str] = []
    needs: list[tuple[str, ...]] = []
    group_indexes: list[int] = []
    names = list(groups or {})
    for step in steps.split():
        id_, _, needed = step.partition(":")
        id_, _, group = id_.partition("@")
        ids.append(id_)
        needs.append(tuple(filter(None, needed.split(","))))
        group_indexes.append(names.index(group) if group else -1)
    return StepGraph(
        ids,
        needs,
        [(merge or {}).get(id_, "none-failed") for id_ in ids],
        {ids.index(id_): value for id_, value in (arms or {}).items()},
        group_indexes if groups else None,
        tuple((groups or {}).values()),
        {ids.index(id_): value for id_, value in (children or {}).items()},
    )


def make_driver(
    steps: str | StepGraph,
    merge: Mapping[str, Merge] | None = None,
    arms: Mapping[str, Mapping[str, str]] | None = None,
    *,
    fail_fast: bool = False,
    undoable: str = "",
) -> MachineDriver:
    graph = steps if isinstance(steps, StepGraph) else parse_graph(steps, merge, arms)
    compensable = [graph.position[id_] for id_ in undoable.split()]
    return MachineDriver(ExecutionMachine(graph, fail_fast, compensable), graph)


def restart_driver(
    driver: MachineDriver,
    *,
    fail_fast: bool = False,
    paused: bool = False,
    cancelled: bool = False,
    undoable: str = "",
    expansions: Iterable[str] = (),
) -> MachineDriver:
    """Restore the execution from the saved rows, as after a restart."""
    machine = ExecutionMachine.restore(
        driver.graph,
        driver.rows.values(),
        driver.now_ms,
        fail_fast=fail_fast,
        paused=paused,
        cancelled=cancelled,
        expansions={
            driver.get_position(name): driver.machine.get_expansion(driver.get_position(name)) for name in expansions
        },
        compensable=[driver.graph.position[id_] for id_ in undoable.split()],
    )
    restored = MachineDriver(machine, driver.graph)
    restored.rows = dict(driver.rows)
    restored.now_ms = driver.now_ms
    return restored
