"""A columnar table of step states, the merge rules, and the effects of an `ExecutionMachine`.

The driver must apply effects in the order emitted, because a later one may revoke an earlier one.
"""

from array import array
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import repeat
from typing import Final, Literal, NamedTuple

from coterie.engine.machine.step_graph import StepGraph
from coterie.engine.model import StepState

# More detailed than StepState, and ordered so that most checks are a single comparison.
PENDING: Final = 0  # has unfinished dependencies
WAITING: Final = 1  # waiting for a retry
QUEUED: Final = 2  # runnable, but its group is full or the execution is paused
READY: Final = 3  # offered to the driver
RUNNING: Final = 4
COMPLETED: Final = 5  # this and all higher codes are final
TOLERATED: Final = 6  # failed, but counts as completed
WAIVED: Final = 7  # skipped by a user; counts as completed
SKIPPED: Final = 8  # this and all higher codes do not count as completed
FAILED: Final = 9  # this and all higher codes block dependents
CANCELLED: Final = 10

STATES: Final[tuple[StepState, ...]] = (
    "pending",
    "pending",
    "pending",
    "ready",
    "running",
    "completed",
    "failed",
    "skipped",
    "skipped",
    "failed",
    "cancelled",
)
CODES: Final[dict[StepState, tuple[int, ...]]] = {
    state: tuple(code for code, name in enumerate(STATES) if name == state) for state in dict.fromkeys(STATES)
}

Verdict = Literal["run", "skip", "wait"]


class ExecutionTable:
    """The state of every step, indexed by position. Map children follow the `size` steps of the plan.

    `code` is the state, `missing` the number of unfinished dependencies (valid while PENDING), and `attempt` the number
    of starts. Sparse columns are dicts: `lost` attempts, the `arm` (branch) chosen by a conditional, an explicit
    `reason`, and the `due` time of a retry in milliseconds. `changed` holds the positions whose rows must be written.
    """

    __slots__ = ("arm", "attempt", "changed", "code", "counts", "due", "graph", "lost", "missing", "reason", "size")

    def __init__(self, graph: StepGraph) -> None:
        self.graph = graph
        self.size = len(graph.ids)
        self.code = bytearray(self.size)
        self.missing = list(map(len, graph.needs))
        self.attempt = array("I", repeat(0, self.size))
        self.counts = [self.size, *repeat(0, CANCELLED)]
        self.lost: dict[int, int] = {}
        self.due: dict[int, int] = {}
        self.arm: dict[int, str] = {}
        self.reason: dict[int, str] = {}
        self.changed: dict[int, None] = {}

    def add_rows(self, count: int) -> int:
        """Add `count` rows and return the position of the first."""
        first = len(self.code)
        self.code.extend(bytes(count))
        self.attempt.extend(repeat(0, count))
        self.counts[PENDING] += count
        return first

    def set_code(self, position: int, code: int) -> int:
        """Set a step's state code and return the previous one."""
        previous = self.code[position]
        self.code[position] = code
        counts = self.counts
        counts[previous] -= 1
        counts[code] += 1
        return previous

    @property
    def all_finished(self) -> bool:
        """Whether every step has finished."""
        return not any(self.counts[:COMPLETED])

    def iter_positions(self, code: int) -> Iterator[int]:
        """Yield the positions with this state code, in order. The table may be modified during iteration."""
        position = self.code.find(code)
        while position >= 0:
            yield position
            position = self.code.find(code, position + 1)

    def get_unfinished_needs(self, position: int) -> list[int]:
        """Return the step's unfinished dependencies."""
        return [need for need in self.graph.needs[position] if self.code[need] < COMPLETED]

    def evaluate_merge(self, position: int) -> Verdict:
        """Decide from its merge rule and branches whether a plan step runs, is skipped, or must wait.

        Only the `first` rule can yield "run" before all dependencies have finished. No rule yields "skip" that early.
        """
        all_finished = not self.missing[position]
        needs = self.graph.needs[position]
        if not needs:
            return "run"
        if position in self.graph.arms and not self.are_branches_chosen(position):
            return "skip" if all_finished else "wait"
        code = self.code
        match self.graph.merge[position]:
            case "first":
                if any(COMPLETED <= code[need] < SKIPPED for need in needs):
                    return "run"
                return "skip" if all_finished else "wait"
            case "ended":
                runs = True
            case "none-failed":
                best, worst = _get_code_range(code, needs)
                runs = best < SKIPPED and worst < FAILED
            case "all":
                runs = _get_code_range(code, needs)[1] < SKIPPED
            case "any":
                runs = _get_code_range(code, needs)[0] < SKIPPED
        return "wait" if not all_finished else "run" if runs else "skip"

    def are_branches_chosen(self, position: int) -> bool:
        """Return whether every conditional step chose the branch that this step requires."""
        return all(self.arm.get(need) == arm for need, arm in self.graph.arms[position])


def _get_code_range(code: bytearray, needs: tuple[int, ...]) -> tuple[int, int]:
    """Return the lowest (best) and highest (worst) state codes of the dependencies."""
    if len(needs) == 1:
        single = code[needs[0]]
        return single, single
    codes = [code[need] for need in needs]
    return min(codes), max(codes)


Outcome = Literal["completed", "failed", "cancelled"]
"""The final states of an execution."""

# Not frozen: frozen dataclasses take three times as long to construct, and one is created per step.


@dataclass(slots=True)
class Ready:
    """Effect: start this step once it is admitted, then call `mark_started`."""

    position: int


@dataclass(slots=True)
class Withdraw:
    """Effect: do not start this step, because it is no longer ready."""

    position: int


@dataclass(slots=True)
class Stop:
    """Effect: stop this running step, then call `mark_cancelled`, or report its outcome if it finished first."""

    position: int


@dataclass(slots=True)
class Gather:
    """Effect: combine the results of this map step's finished children, then call `mark_completed` or `mark_failed`.

    Emitted again if a user retries some of the children.
    """

    position: int


@dataclass(slots=True)
class Compensate:
    """Effect: undo this completed step, then call `mark_compensated`."""

    position: int


@dataclass(slots=True)
class Ended:
    """Effect: the execution has finished."""

    state: Outcome


Effect = Ready | Withdraw | Stop | Gather | Compensate | Ended


class StepEnding(NamedTuple):
    """The state and reason that a step will have once it has been stopped."""

    code: int
    reason: str
