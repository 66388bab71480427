"""Follow runs and executions on background threads, leaving the main thread free to render."""

import contextlib
import queue
import threading
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from time import monotonic
from typing import Any, Protocol, TypeVar

from coterie.cli.render.execution_table import STEP_FINISHED, sort_steps
from coterie.cli.render.log_blocks import split_lines
from coterie.client.calls.client import Client
from coterie.client.calls.client_executions import FINISHED_STATUSES
from coterie.formats.documents import AskDocument, ExecutionDocument, ExecutionStepDocument, RunDocument
from coterie_protocols.errors import TryLater, UserError

T = TypeVar("T")
RUN_FINISHED = frozenset({"success", "failure", "cancelled"})
JOB_FINISHED = RUN_FINISHED | {"skipped"}
POLL_INTERVAL_S = 1.0  # how often a follower rechecks when there are no events
SEAL_WAIT_S = 2.0  # how long to wait for a result to become final, which normally takes one round trip
INITIAL_STEPS_MAX = 1000
TRACKED_STEPS_MAX = 5000


InputHandler = Callable[[AskDocument], None]
"""A callback that answers an input request: {step, form, deadline_at}."""


class ChangeCounter:
    """A version counter that wakes waiting threads. Changes made through `notify` are atomic for readers."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # threading.Condition is unsafe here: Ctrl-C during wait() can leave its lock released, which breaks `with`.
        self._waiting: list[queue.SimpleQueue[None]] = []
        self._version = 1
        self._error: UserError | None = None

    def notify(self, action: Callable[[], None] | None = None, error: UserError | None = None) -> None:
        """Call `action` under the lock and wake all waiters. An error, once set, is never cleared."""
        with self._lock:
            if action is not None:
                action()
            self._error = error or self._error
            self._version += 1
            for waiter in self._waiting:
                waiter.put(None)
            self._waiting.clear()

    def read_locked(self, action: Callable[[], T]) -> T:
        """Call `action` under the lock and return its result."""
        with self._lock:
            return action()

    def wait_for_change(self, seen: int, timeout_s: float) -> tuple[int, UserError | None]:
        """Wait up to `timeout_s` for a version after `seen`. Return the version and the stream's error, if any."""
        waiter = queue.SimpleQueue[None]()
        with self._lock:
            if self._version <= seen and self._error is None:
                self._waiting.append(waiter)
            else:
                waiter.put(None)
        with contextlib.suppress(queue.Empty):
            waiter.get(timeout=timeout_s)
        with self._lock:
            if waiter in self._waiting:
                self._waiting.remove(waiter)
            return self._version, self._error

    def start_reader(self, follow: Callable[[], None]) -> None:
        """Run `follow` on a daemon thread, and pass any error to the waiters."""

        def run() -> None:
            try:
                follow()
            except UserError as error:
                self.notify(error=error)
            except Exception as error:  # noqa: BLE001 - passed to the waiting thread with its traceback
                bug = TryLater(f"following the run failed: {error!r}", "this is a bug; please report it")
                bug.__cause__ = error
                self.notify(error=bug)

        threading.Thread(target=run, daemon=True).start()


class RunFollower:
    """The latest state of a run, kept up to date by a daemon thread.

    With `until_final`, a run with a provisional result does not count as finished. Otherwise it does after
    `seal_wait_s`, or as soon as no quorum is reachable.
    """

    def __init__(self, client: Client, run: str, until_final: bool = False, seal_wait_s: float = SEAL_WAIT_S) -> None:
        self._client = client
        self._changes = ChangeCounter()
        self._until_final = until_final
        self._seal_wait_s = seal_wait_s
        self._provisional_since: float | None = None
        self._set_run(client.run(run))
        self._changes.start_reader(self._follow)

    @property
    def run(self) -> RunDocument:
        """The latest run document."""
        return self._run

    def is_finished(self, run: RunDocument) -> bool:
        """Return whether to stop following the run, given a document that `wait_for_change` returned."""
        if run.get("finality") != "provisional":
            return run["status"] in RUN_FINISHED
        waited_s = monotonic() - (self._provisional_since or monotonic())
        return not self._until_final and (bool(run["missing_voters"]) or waited_s >= self._seal_wait_s)

    def wait_for_change(self, seen: int, timeout_s: float) -> tuple[int, RunDocument]:
        """Wait up to `timeout_s` for a version after `seen`, and return (version, run).

        Raise the UserError that ended the event stream, unless the run has finished.
        """
        version, error = self._changes.wait_for_change(seen, timeout_s)
        is_over = self.is_finished(self._run) if self._until_final else self._run["status"] in RUN_FINISHED
        if error is not None and not is_over:
            raise error
        return version, self._run

    def wake_waiters(self) -> None:
        """Wake the waiters, for example because a log has a new line."""
        self._changes.notify()

    def _follow(self) -> None:
        for event, document in self._client.events(self._run["run"]):
            if event == "run":
                self._changes.notify(partial(self._set_run, document))
                if document["status"] in RUN_FINISHED and document.get("finality") != "provisional":
                    return

    def _set_run(self, run: RunDocument) -> None:
        is_provisional = run.get("finality") == "provisional"
        self._provisional_since = (self._provisional_since or monotonic()) if is_provisional else None
        self._run = run


class ExecutionSource(Protocol):
    """A source of events, steps and output for one execution."""

    def events(self) -> Iterator[tuple[str, Any]]:
        """Yield ("execution", coterie.execution/1) first, then "execution" and "step" events until it finishes."""
        ...

    def steps(self) -> Iterator[ExecutionStepDocument]:
        """Return the current state of the first INITIAL_STEPS_MAX steps."""
        ...

    def lines(self, step: str) -> Iterator[str]:
        """Yield the output of a step's latest attempt until that attempt finishes."""
        ...


class DaemonSource:
    """An `ExecutionSource` for an execution in the daemon."""

    def __init__(self, client: Client, execution: str) -> None:
        self._client = client
        self.execution = execution

    def events(self) -> Iterator[tuple[str, Any]]:
        """Yield the daemon's events. Raise StreamEnded if the daemon disconnects."""
        return self._client.execution_events(self.execution)

    def steps(self) -> Iterator[ExecutionStepDocument]:
        return islice(self._client.all_steps(self.execution), INITIAL_STEPS_MAX)

    def lines(self, step: str) -> Iterator[str]:
        """Yield the step's output. The daemon rejects the request if there is no log."""
        chunks = self._client.step_log(self.execution, step, None, True)
        return split_lines(chunks)


def collect_new_input_requests(execution: ExecutionDocument, seen_steps: set[str]) -> list[AskDocument]:
    """Return the input requests whose steps are not in `seen_steps`, and update `seen_steps`."""
    new = [ask for ask in execution["asks"] if ask["step"] not in seen_steps]
    seen_steps.clear()
    seen_steps.update(ask["step"] for ask in execution["asks"])
    return new


class ExecutionFollower:
    """The state behind an execution's live view. `last` holds each step's last line from "line" events.

    Beyond TRACKED_STEPS_MAX steps, those that finished first are dropped.
    """

    def __init__(self, source: ExecutionSource) -> None:
        self._source = source
        self._changes = ChangeCounter()
        self._steps: dict[str, ExecutionStepDocument] = {}
        self._execution: ExecutionDocument | None = None
        self.last: dict[str, str] = {}
        self._changes.start_reader(self._follow)

    def wait_for_change(
        self, seen: int, timeout_s: float
    ) -> tuple[int, ExecutionDocument | None, list[ExecutionStepDocument]]:
        """Wait up to `timeout_s` for a version after `seen`, and return (version, execution, sorted steps).

        The execution is None before the first event. Raise the UserError that ended the event stream.
        """
        version, error = self._changes.wait_for_change(seen, timeout_s)
        execution = self._execution
        if error is not None and (execution is None or execution["status"] not in FINISHED_STATUSES):
            raise error
        return version, execution, sort_steps(self._changes.read_locked(lambda: list(self._steps.values())))

    def wake_waiters(self) -> None:
        """Wake the waiters, for example because a log has a new line."""
        self._changes.notify()

    def _follow(self) -> None:
        for event, document in self._source.events():
            if event == "execution":
                steps = list(self._source.steps()) if self._execution is None else []
                self._changes.notify(partial(self._update, document, steps))
            elif event == "step":
                self._changes.notify(partial(self._update, None, [document]))
            elif event == "line" and document["text"].strip():
                self.last[document["step"]] = document["text"].strip()
                self.wake_waiters()

    def _update(self, execution: ExecutionDocument | None, steps: list[ExecutionStepDocument]) -> None:
        for step in steps:
            self._steps.pop(step["id"], None)  # keeps the steps ordered by last change
            self._steps[step["id"]] = step
        if len(self._steps) > TRACKED_STEPS_MAX:
            finished = (name for name, step in self._steps.items() if step["state"] in STEP_FINISHED)
            for name in list(finished)[: len(self._steps) - TRACKED_STEPS_MAX]:
                del self._steps[name]
        self._execution = execution or self._execution
