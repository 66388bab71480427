"""Follows runs and executions in threads of their own, so that the command itself is free to draw."""

import contextlib
import queue
import threading
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Protocol, TypeVar

from coterie.cli.render.execution_table import STEP_ENDED, in_order
from coterie.cli.render.log_blocks import lines_of
from coterie.client.calls.client import Client
from coterie.client.calls.client_executions import ENDED
from coterie.formats.documents import AskDocument, ExecutionDocument, ExecutionStepDocument, RunDocument
from coterie_protocols.errors import TryLater, UserError

T = TypeVar("T")
RUN_ENDED = frozenset({"success", "failure", "cancelled"})
JOB_ENDED = RUN_ENDED | {"skipped"}
LOOK_S = 1.0  # so often a follower looks again where it is told nothing
STEPS_FIRST_MAX = 1000
STEPS_KEPT_MAX = 5000


OnAsk = Callable[[AskDocument], None]
"""Answers a question: {step, form, deadline_at}."""


class ChangeCounter:
    """Counts changes, and wakes the threads that wait for one. They see what `change` did as a whole."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # Not a Condition: a Ctrl-C inside its wait can leave the lock unheld, and the exit of `with` then fails.
        self._waiting: list[queue.SimpleQueue[None]] = []
        self._version = 1
        self._error: UserError | None = None

    def change(self, act: Callable[[], None] | None = None, error: UserError | None = None) -> None:
        """Does `act`, and wakes who waits. An error stays until the end."""
        with self._lock:
            if act is not None:
                act()
            self._error = error or self._error
            self._version += 1
            for bell in self._waiting:
                bell.put(None)
            self._waiting.clear()

    def look(self, act: Callable[[], T]) -> T:
        """Returns the result of `act`, called while nothing is changed."""
        with self._lock:
            return act()

    def after(self, seen: int, timeout_s: float) -> tuple[int, UserError | None]:
        """The version once it is later than `seen`, or after `timeout_s`, and the error that ended the news."""
        bell = queue.SimpleQueue[None]()
        with self._lock:
            if self._version <= seen and self._error is None:
                self._waiting.append(bell)
            else:
                bell.put(None)
        with contextlib.suppress(queue.Empty):
            bell.get(timeout=timeout_s)
        with self._lock:
            if bell in self._waiting:
                self._waiting.remove(bell)
            return self._version, self._error

    def read(self, follow: Callable[[], None]) -> None:
        """Has a thread of its own read the news; it dies with the command, and its error is kept for who waits."""

        def run() -> None:
            try:
                follow()
            except UserError as error:
                self.change(error=error)
            except Exception as error:  # noqa: BLE001 - handed to the thread that waits, with its traceback
                bug = TryLater(f"following the run failed: {error!r}", "this is a bug; please report it")
                bug.__cause__ = error
                self.change(error=bug)

        threading.Thread(target=run, daemon=True).start()


class RunFollower:
    """The newest state of a run. The thread that reads is a daemon and dies with the command."""

    def __init__(self, client: Client, run: str) -> None:
        self._client = client
        self._changes = ChangeCounter()
        self._run = client.run(run)
        self._changes.read(self._follow)

    @property
    def run(self) -> RunDocument:
        """The run as it is now."""
        return self._run

    def after(self, seen: int, timeout_s: float) -> tuple[int, RunDocument]:
        """(version, run) once there is a version later than `seen`, or as it was after `timeout_s`.

        Raises the UserError that ended the stream.
        """
        version, error = self._changes.after(seen, timeout_s)
        if error is not None and self._run["status"] not in RUN_ENDED:
            raise error
        return version, self._run

    def touch(self) -> None:
        """Makes waiters look again, say because a log has a new line."""
        self._changes.change()

    def _follow(self) -> None:
        for event, document in self._client.events(self._run["run"]):
            if event == "run":
                self._changes.change(partial(self._now, document))
                if document["status"] in RUN_ENDED:
                    return

    def _now(self, run: RunDocument) -> None:
        self._run = run


class ExecutionSource(Protocol):
    """Tells of one execution."""

    def events(self) -> Iterator[tuple[str, Any]]:
        """("execution", coterie.execution/1) first, then also ("step", a step), as they change, until it has ended."""
        ...

    def steps(self) -> Iterator[ExecutionStepDocument]:
        """The first of its steps as they are now, STEPS_FIRST_MAX at most."""
        ...

    def lines(self, step: str) -> Iterator[str]:
        """The output of a step's newest attempt, until that ends."""
        ...


class DaemonSource:
    """An execution in the daemon."""

    def __init__(self, client: Client, execution: str) -> None:
        self._client = client
        self.execution = execution

    def events(self) -> Iterator[tuple[str, Any]]:
        """The events of the daemon. Raises StreamEnded when it goes away."""
        return self._client.execution_events(self.execution)

    def steps(self) -> Iterator[ExecutionStepDocument]:
        """Its first steps."""
        return islice(self._client.all_steps(self.execution), STEPS_FIRST_MAX)

    def lines(self, step: str) -> Iterator[str]:
        """Raises Refused where there is no log."""
        chunks = self._client.step_log(self.execution, step, None, True)
        return lines_of(chunks)


def new_asks(execution: ExecutionDocument, asked: set[str]) -> list[AskDocument]:
    """The questions that are new; `asked` is kept up to date."""
    new = [ask for ask in execution["asks"] if ask["step"] not in asked]
    asked.clear()
    asked.update(ask["step"] for ask in execution["asks"])
    return new


class ExecutionFollower:
    """The state of a live picture. `last` has the last lines of steps whose lines come as events.

    Of executions with very many steps those that ended first are forgotten.
    """

    def __init__(self, source: ExecutionSource) -> None:
        self._source = source
        self._changes = ChangeCounter()
        self._steps: dict[str, ExecutionStepDocument] = {}
        self._execution: ExecutionDocument | None = None
        self.last: dict[str, str] = {}
        self._changes.read(self._follow)

    def after(self, seen: int, timeout_s: float) -> tuple[int, ExecutionDocument | None, list[ExecutionStepDocument]]:
        """(version, execution, steps in their order) once there is a later version, or as it was after `timeout_s`.

        Before the first news there is no execution. Raises the UserError that ended the news.
        """
        version, error = self._changes.after(seen, timeout_s)
        execution = self._execution
        if error is not None and (execution is None or execution["status"] not in ENDED):
            raise error
        return version, execution, in_order(self._changes.look(lambda: list(self._steps.values())))

    def touch(self) -> None:
        """Makes who waits look again, say because a log has a new line."""
        self._changes.change()

    def _follow(self) -> None:
        for event, document in self._source.events():
            if event == "execution":
                steps = list(self._source.steps()) if self._execution is None else []
                self._changes.change(partial(self._now, document, steps))
            elif event == "step":
                self._changes.change(partial(self._now, None, [document]))
            elif event == "line" and document["text"].strip():
                self.last[document["step"]] = document["text"].strip()
                self.touch()

    def _now(self, execution: ExecutionDocument | None, steps: list[ExecutionStepDocument]) -> None:
        for step in steps:
            self._steps.pop(step["id"], None)  # so that the order is that of the last change
            self._steps[step["id"]] = step
        if len(self._steps) > STEPS_KEPT_MAX:
            over = (name for name, step in self._steps.items() if step["state"] in STEP_ENDED)
            for name in list(over)[: len(self._steps) - STEPS_KEPT_MAX]:
                del self._steps[name]
        self._execution = execution or self._execution
