"""Control API calls for worker tasks."""

# mypy: no-warn-return-any
# The return annotations assign a type to the JSON of each route.

from collections.abc import Mapping
from typing import Final

from coterie.client.calls.connection import REQUEST_TIMEOUT_S, Connection, add_query, quote_segment
from coterie.formats.documents import DiscoveredRunDocument, NextTaskDocument, TaskDocument, TasksDocument
from coterie_protocols.errors import NotFound

LONG_POLL_S: Final = 20.0
"""The longest that one request waits for a task to finish."""


class TaskCalls(Connection):
    """Calls for worker tasks. See `Connection` for the exceptions."""

    def submit_task(self, request: Mapping[str, object]) -> TaskDocument:
        """Submit a task. `request` has the fields of `TaskRequest` in coterie.cluster.tasks.views."""
        return self.post("/v1/tasks", request)

    def start_discovered_run(self, request: Mapping[str, object]) -> DiscoveredRunDocument:
        """Run a discovered workflow. `request` has the fields of `DiscoveredRunRequest`."""
        return self.post("/v1/discovered-runs", request)

    def tasks(self, limit: int) -> TasksDocument:
        """Return up to `limit` tasks, newest first, without inputs and outputs."""
        return self.get("/v1/tasks", limit=limit)

    def task(self, name: str, wait_s: float = 0.0) -> TaskDocument:
        """Return a task by ID, unique prefix or key. Wait up to `wait_s` (at most LONG_POLL_S) for it to finish."""
        return self.get(_build_path(name), wait_s=min(wait_s, LONG_POLL_S) or None)

    def next_task(self, request: Mapping[str, object], wait_s: float = 0.0) -> TaskDocument | None:
        """Claim the next task, or return None after `wait_s`. `request` has the fields of `NextRequest`."""
        body = {**request, "wait_s": wait_s}
        response: NextTaskDocument = self.post("/v1/tasks/next", body, timeout_s=wait_s + REQUEST_TIMEOUT_S)
        return response["task"]

    def heartbeat_task(self, name: str, attempt: int | None = None) -> TaskDocument:
        """Renew the worker's lease. Raise RequestRejected if the worker no longer holds the task."""
        return self.post(_build_worker_path(name, "heartbeat", attempt), {})

    def complete_task(self, name: str, output: object, attempt: int | None = None) -> TaskDocument:
        """Complete a task with its output."""
        return self.post(_build_worker_path(name, "complete", attempt), {"output": output})

    def fail_task(self, name: str, reason: str, retry: bool, attempt: int | None = None) -> TaskDocument:
        """Report that a task failed. With `retry`, another worker may attempt it."""
        return self.post(_build_worker_path(name, "fail", attempt), {"reason": reason, "retry": retry})

    def cancel_task(self, name: str, reason: str) -> TaskDocument:
        """Cancel a task. This has no effect on a finished task."""
        return self.post(f"{_build_path(name)}/cancel", {"reason": reason})


def _build_worker_path(name: str, action: str, attempt: int | None) -> str:
    return add_query(f"{_build_path(name)}/{action}", {"attempt": attempt})


def _build_path(name: str) -> str:
    if not name:  # e.g. an unset shell variable
        raise NotFound("the task ID is empty", "see: coterie task list")
    return f"/v1/tasks/{quote_segment(name)}"
