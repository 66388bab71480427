"""Control API calls for engine executions, whose IDs start with `ex-`."""

# mypy: no-warn-return-any
# The return annotations assign a type to the JSON of each route.

from collections.abc import Generator, Mapping
from typing import Any

from coterie.client.calls.connection import Connection, quote_segment
from coterie.formats.documents import (
    ExecutionDocument,
    ExecutionsDocument,
    ExecutionStepDocument,
    ExecutionStepsDocument,
    ExplanationDocument,
    MetricsDocument,
    ResultDocument,
)

STEPS_PAGE = 1000
END_TIMEOUT_S = 120.0  # cancel responds only after running steps have exited, which may take SIGTERM and SIGKILL
FINISHED_STATUSES = frozenset({"completed", "failed", "cancelled"})


class ExecutionCalls(Connection):
    """Calls for executions. `name` is an ID, a unique prefix, @last, @last-failed, or a workflow ID (latest run)."""

    def execute(self, request: Mapping[str, object]) -> ExecutionDocument:
        """Submit an execution. `request` has the keys document, inputs, key, priority and source."""
        return self.post("/v1/executions", request)

    def executions(self, limit: int, workflow: str | None = None) -> list[ExecutionDocument]:
        """Return up to `limit` executions, newest first."""
        document: ExecutionsDocument = self.get("/v1/executions", limit=limit, workflow=workflow)
        return document["executions"]

    def execution(self, name: str) -> ExecutionDocument:
        return self.get(_build_path(name))

    def all_steps(self, name: str) -> Generator[ExecutionStepDocument]:
        """Yield every step, fetching one page at a time."""
        start: int | None = 0
        while start is not None:
            page: ExecutionStepsDocument = self.get(f"{_build_path(name)}/steps", start=start, limit=STEPS_PAGE)
            yield from page["steps"]
            start = page["next"]

    def result(self, name: str, step: str) -> Any:
        """Return the result of a step. Raise RequestRejected (not-found) if it has not completed."""
        document: ResultDocument = self.get(f"{_build_path(name)}/steps/{quote_segment(step)}/result")
        return document["result"]

    def step_log(self, name: str, step: str, attempt: int | None, follow: bool, offset: int = 0) -> Generator[bytes]:
        """Stream a step's log. With `follow`, continue until the step ends, reconnecting after idle timeouts."""
        return self._log(f"{_build_path(name)}/logs/{quote_segment(step)}", attempt, follow, offset)

    def execution_metrics(self, name: str, start: int = 0, limit: int = STEPS_PAGE) -> MetricsDocument:
        """Return durations, wait times, retries and parallel efficiency. `by_step` is paginated."""
        return self.get(f"{_build_path(name)}/metrics", start=start, limit=limit)

    def explain(self, name: str, step: str | None = None) -> ExplanationDocument:
        """Explain the states of steps. Each entry of `steps` has step, state, attempt, why and history."""
        return self.get(f"{_build_path(name)}/explain", step=step)

    def timeline_text(self, name: str, format: str, columns: int | None = None) -> str:
        """Render the timeline as `text` (at most `columns` wide) or `svg`."""
        return self._get_text(f"{_build_path(name)}/timeline", format=format, columns=columns)

    def execution_events(self, name: str, within_s: float | None = None) -> Generator[tuple[str, Any]]:
        """Yield ("execution", coterie.execution/1) and ("step", step) for each change until the execution finishes.

        The current state comes first. Raise StreamEnded if the daemon stops, and TimeoutError after `within_s` seconds.
        """
        status = ""
        for event, document in self._events(f"{_build_path(name)}/events", within_s):
            if event == "execution":
                status = document["status"]
            yield event, document
        if status not in FINISHED_STATUSES:
            raise self._build_stopped_error()

    def command(self, name: str, verb: str, body: Mapping[str, object] | None = None) -> ExecutionDocument:
        """Send cancel, pause, resume, retry, rerun, skip, signal or answer.

        Return the updated execution or, for rerun, the new one.
        """
        return self.post(f"{_build_path(name)}/{verb}", body or {}, timeout_s=END_TIMEOUT_S)


def _build_path(name: str) -> str:
    return f"/v1/executions/{quote_segment(name)}"
