"""A task for workers, as a handle: `Client().submit_task(...)` for who wants it done, `next_task()` for who does it."""

from collections.abc import Iterable
from time import monotonic, sleep
from traceback import print_exception
from typing import Any

from coterie.client.calls.client import Client
from coterie.client.calls.client_tasks import LOOK_S
from coterie.client.calls.connection import DaemonNotRunning, Refused, StreamEnded
from coterie.client.run import ENDED
from coterie.formats.documents import TaskDocument

REASON_CHARS_MAX = 512
NOT_YOURS = "not-your-task"
RETURN_S = 120.0
"""The time for a daemon to come back."""
LOOK_AGAIN_S = 0.5
ENDLESS_S = 86_400.0
"""A wait without an end is asked for anew after so long."""


class TaskFailed(Exception):
    """A task did not succeed; `task` has the rest."""

    def __init__(self, task: "WorkerTask") -> None:
        super().__init__(f"{task.id} {task.status}: {task.reason or 'no reason was given'}")
        self.task = task


class WorkerTask:
    """A task as last read from the daemon, which is `document` (coterie.task/1); commands read it again.

    A worker ends it by `complete` or `fail`, or works on it in a `with` block: an exception there is printed and fails
    the task, and the worker goes on with its next one. A task that was cancelled meanwhile, or went to another worker,
    just ends the block.
    """

    def __init__(self, calls: Client, document: TaskDocument) -> None:
        self._calls = calls
        self.document = document

    def __repr__(self) -> str:
        return f"<WorkerTask {self.id} {self.document['name']}: {self.status}>"

    @property
    def id(self) -> str:
        """Its id, the same on every peer."""
        return self.document["task"]

    @property
    def name(self) -> str:
        """The name that its submitter gave it."""
        return self.document["name"]

    @property
    def input(self) -> Any:
        """The data that it was submitted with."""
        return self.document["input"]

    @property
    def output(self) -> Any:
        """The data that its worker returned; None until then."""
        return self.document["output"]

    @property
    def status(self) -> str:
        """queued, running, success, failure or cancelled."""
        return self.document["status"]

    @property
    def reason(self) -> str:
        """The reason why it failed, or was cancelled."""
        return self.document["reason"]

    @property
    def done(self) -> bool:
        """Has it ended, well or not?"""
        return self.status in ENDED

    def refresh(self) -> "WorkerTask":
        """Asks the daemon again, and returns itself."""
        self.document = self._calls.task(self.id)
        return self

    def wait(self, timeout: float | None = None) -> "WorkerTask":
        """Waits for its end, and returns itself. `timeout` is in seconds. Raises TaskFailed, TimeoutError."""
        until = None if timeout is None else monotonic() + timeout
        while not self.done:
            left = LOOK_S if until is None else until - monotonic()
            if left <= 0:
                raise TimeoutError(f"{self.id} is {self.status} after {timeout:g} s")
            self.document = self._calls.task(self.id, left)
        if self.status != "success":
            raise TaskFailed(self)
        return self

    def cancel(self, reason: str = "") -> "WorkerTask":
        """Ends it, whoever works on it."""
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
        except Refused as refused:
            if not _is_lost(refused):
                raise
        return isinstance(error, Exception)  # what ends the process leaves the task to others

    # -- for its worker ---------------------------------------------------------------------------------------------

    def heartbeat(self) -> None:
        """Tells that the worker is still at work. Raises Refused where the task is no longer its own: then stop."""
        self._calls.keep_task(self.id)

    def complete(self, output: Any = None) -> "WorkerTask":
        """Records what it came to, which must have a form in JSON. Raises Refused where it is no longer its own."""
        self.document = {**self._calls.complete_task(self.id, output), "input": self.input, "output": output}
        return self

    def fail(self, reason: str = "", *, retry: bool = False) -> "WorkerTask":
        """Records that it cannot be done; with `retry` another worker may try. Raises Refused as `complete` does."""
        self.document = {**self._calls.fail_task(self.id, reason, retry), "input": self.input}
        return self


def _is_lost(error: object) -> bool:
    return isinstance(error, Refused) and error.code == NOT_YOURS


def next_task(
    calls: Client, tags: Iterable[str], wait: float | None, lease: float | None, *, for_parent: bool = False
) -> WorkerTask | None:
    """Waits for a task for this process, or `for_parent`, for the script that started this command.

    None if there is none within `wait` seconds. Who waits already goes on when the daemon is restarted.
    """
    request = {"tags": list(tags), "lease_s": lease, "for_parent": for_parent}
    until = None if wait is None else monotonic() + wait
    lost_at = float("-inf")
    while True:
        left = ENDLESS_S if until is None else max(0.0, until - monotonic())
        try:
            document = calls.next_task(request, min(left, ENDLESS_S))
        except (StreamEnded, DaemonNotRunning) as error:
            lost_at = monotonic() if isinstance(error, StreamEnded) else lost_at
            if monotonic() - lost_at > RETURN_S or not left:
                raise
            sleep(LOOK_AGAIN_S)  # the daemon may just be restarted: nobody else tells us when it is back
            continue
        if document is not None:
            return WorkerTask(calls, document)
        if left < ENDLESS_S:
            return None
