"""Tasks for workers, as the client of the control socket asks for them."""

# mypy: no-warn-return-any
# The return annotations assign a type to the JSON of each route.

from collections.abc import Mapping
from typing import Final

from coterie.client.calls.connection import REQUEST_TIMEOUT_S, Connection, segment
from coterie.formats.documents import TaskDocument, TasksDocument
from coterie_protocols.errors import NotFound

LOOK_S: Final = 20.0
"""The daemon answers a question for the end of a task after so long, whether it has ended or not."""


class TaskCalls(Connection):
    """Asks one daemon about tasks for workers. Every call raises as `Connection` says."""

    def submit_task(self, request: Mapping[str, object]) -> TaskDocument:
        """Submits a task; the keys are those of `TaskRequest` in coterie.cluster.tasks.views."""
        return self._post("/v1/tasks", request)

    def tasks(self, limit: int) -> TasksDocument:
        """The newest first, without what goes in and comes out."""
        return self._get("/v1/tasks", limit=limit)

    def task(self, name: str, wait_s: float = 0.0) -> TaskDocument:
        """One task, by its id, a unique prefix or its key; waits for its end up to LOOK_S."""
        return self._get(_path(name), wait_s=min(wait_s, LOOK_S) or None)

    def next_task(self, request: Mapping[str, object], wait_s: float = 0.0) -> TaskDocument | None:
        """The next task for a worker; the keys are those of `NextRequest`. None if there is none within `wait_s`."""
        answer = self._post("/v1/tasks/next", {**request, "wait_s": wait_s}, wait_s + REQUEST_TIMEOUT_S)
        return answer["task"]

    def keep_task(self, name: str) -> TaskDocument:
        """Tells that the worker is still at work. Raises Refused where the task is no longer its own."""
        return self._post(f"{_path(name)}/heartbeat", {})

    def complete_task(self, name: str, output: object) -> TaskDocument:
        """Records what the worker made of its task."""
        return self._post(f"{_path(name)}/complete", {"output": output})

    def fail_task(self, name: str, reason: str, retry: bool) -> TaskDocument:
        """Records that the worker could not do its task; with `retry` another one may try."""
        return self._post(f"{_path(name)}/fail", {"reason": reason, "retry": retry})

    def cancel_task(self, name: str, reason: str) -> TaskDocument:
        """Ends a task; one that has ended stays as it is."""
        return self._post(f"{_path(name)}/cancel", {"reason": reason})


def _path(name: str) -> str:
    if not name:  # as of an unset variable in a script
        raise NotFound("the task's id is empty", "see: coterie task list")
    return f"/v1/tasks/{segment(name)}"
