"""A handle to a worker task, returned by `Client.submit_task` to submitters and by `Client.next_task` to workers."""

from collections.abc import Callable, Iterable
from pathlib import Path
from time import monotonic, sleep
from traceback import print_exception
from typing import Any, TypeVar

from coterie.client.calls.client import Client
from coterie.client.calls.client_tasks import LONG_POLL_S
from coterie.client.calls.connection import DaemonNotRunning, RequestRejected, StreamEnded
from coterie.client.run import FINISHED_STATUSES
from coterie.formats.documents import TaskDocument

REASON_CHARS_MAX = 512
TASK_LOST_CODE = "not-your-task"
RECONNECT_TIMEOUT_S = 120.0
"""How long a worker waits for the daemon to restart."""
RECONNECT_INTERVAL_S = 0.5
REQUEST_WAIT_S_MAX = 86_400.0
"""The longest wait of a single request. An unlimited wait repeats the request."""


T = TypeVar("T")
_served_sockets: set[Path] = set()
"""The daemons that have given this process a task. If one is absent later, it is restarting rather than mistyped."""


class TaskFailed(Exception):
    """A task failed or was cancelled. The `task` attribute is its `WorkerTask`."""

    def __init__(self, task: "WorkerTask") -> None:
        super().__init__(f"{task.id} {task.status}: {task.reason or 'no reason was given'}")
        self.task = task


class WorkerTask:
    """A handle to a worker task. Its properties read `document` (coterie.task/1), the last fetched task state.

    A worker finishes the task with `complete` or `fail`, or uses it as a context manager. A normal exit from the block
    completes the task. An exception fails the task, and is printed and suppressed so that the worker can continue. If
    the task was cancelled or reassigned meanwhile, the block exits silently.
    """

    def __init__(self, calls: Client, document: TaskDocument, attempt: int | None = None) -> None:
        self._calls = calls
        self._attempt = attempt  # the attempt that this worker took, which `refresh` must not change
        self.document = document

    def __repr__(self) -> str:
        return f"<WorkerTask {self.id} {self.document['name']}: {self.status}>"

    @property
    def id(self) -> str:
        """The task ID, which is the same on every machine."""
        return self.document["task"]

    @property
    def name(self) -> str:
        """The name that the task was submitted with."""
        return self.document["name"]

    @property
    def input(self) -> Any:
        """The input that the task was submitted with."""
        return self.document["input"]

    @property
    def output(self) -> Any:
        """The worker's output, or None until the task has completed."""
        return self.document["output"]

    @property
    def status(self) -> str:
        """One of queued, running, success, failure or cancelled."""
        return self.document["status"]

    @property
    def reason(self) -> str:
        """The reason why the task failed or was cancelled."""
        return self.document["reason"]

    @property
    def done(self) -> bool:
        """Whether the task has succeeded, failed or been cancelled."""
        return self.status in FINISHED_STATUSES

    def refresh(self) -> "WorkerTask":
        """Reload the task from the daemon and return self."""
        self.document = self._calls.task(self.id)
        return self

    def wait(self, timeout: float | None = None) -> "WorkerTask":
        """Wait for the task to finish and return self.

        Raise TaskFailed if it did not succeed, and TimeoutError after `timeout` seconds.
        """
        deadline = None if timeout is None else monotonic() + timeout
        while not self.done:
            remaining_s = LONG_POLL_S if deadline is None else deadline - monotonic()
            if remaining_s <= 0:
                raise TimeoutError(f"{self.id} is {self.status} after {timeout:g} s")
            self.document = self._calls.task(self.id, remaining_s)
        if self.status != "success":
            raise TaskFailed(self)
        return self

    def cancel(self, reason: str = "") -> "WorkerTask":
        """Cancel the task, even if a worker is running it. Return self."""
        self.document = self._calls.cancel_task(self.id, reason)
        return self

    def __enter__(self) -> "WorkerTask":
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        if _is_lost(error):
            return True
        try:
            if error is None and not self.done:
                self.complete()
            elif isinstance(error, Exception):
                print_exception(error)
                self.fail(f"{type(error).__name__}: {error}"[:REASON_CHARS_MAX])
        except RequestRejected as rejection:
            if not _is_lost(rejection):
                raise
        return isinstance(error, Exception)  # on SystemExit or KeyboardInterrupt, another worker gets the task

    # --- worker methods ---

    def heartbeat(self) -> None:
        """Renew the lease.

        Raise RequestRejected if this worker no longer holds the task. The worker should then stop.
        """
        _outlast_restart(lambda: self._calls.heartbeat_task(self.id, self._attempt))

    def complete(self, output: Any = None) -> "WorkerTask":
        """Complete the task with a JSON-serializable `output` and return self.

        Raise RequestRejected if this worker no longer holds the task.
        """
        completed = _outlast_restart(lambda: self._calls.complete_task(self.id, output, self._attempt))
        self.document = {**completed, "input": self.input, "output": output}
        return self

    def fail(self, reason: str = "", *, retry: bool = False) -> "WorkerTask":
        """Fail the task and return self. With `retry`, another worker may attempt it.

        Raise RequestRejected if this worker no longer holds the task.
        """
        failed = _outlast_restart(lambda: self._calls.fail_task(self.id, reason, retry, self._attempt))
        self.document = {**failed, "input": self.input}
        return self


def _outlast_restart(request: Callable[[], T]) -> T:
    """Repeat a request until the daemon answers. That is safe, because it refuses an attempt that has ended."""
    deadline = monotonic() + RECONNECT_TIMEOUT_S
    while True:
        try:
            return request()
        except (StreamEnded, DaemonNotRunning):
            if monotonic() > deadline:
                raise
            sleep(RECONNECT_INTERVAL_S)


def _is_lost(error: object) -> bool:
    return isinstance(error, RequestRejected) and error.code == TASK_LOST_CODE


def next_task(
    calls: Client, tags: Iterable[str], wait: float | None, lease: float | None, *, for_parent: bool = False
) -> WorkerTask | None:
    """Wait for a task and claim it for this process or, with `for_parent`, for the script that ran this command.

    Return None after `wait` seconds. A wait in progress survives a restart of the daemon.
    """
    request = {"tags": list(tags), "lease_s": lease, "for_parent": for_parent}
    deadline = None if wait is None else monotonic() + wait
    lost_at = monotonic() if calls.path in _served_sockets else float("-inf")
    while True:
        remaining_s = REQUEST_WAIT_S_MAX if deadline is None else max(0.0, deadline - monotonic())
        try:
            document = calls.next_task(request, min(remaining_s, REQUEST_WAIT_S_MAX))
        except (StreamEnded, DaemonNotRunning) as error:
            lost_at = monotonic() if isinstance(error, StreamEnded) else lost_at
            if monotonic() - lost_at > RECONNECT_TIMEOUT_S or not remaining_s:
                raise
            sleep(
                RECONNECT_INTERVAL_S
            )  # the daemon may be restarting, and polling is the only way to detect its return
            continue
        if document is not None:
            _served_sockets.add(calls.path)
            return WorkerTask(calls, document, document["attempt"])
        if remaining_s < REQUEST_WAIT_S_MAX:
            return None
