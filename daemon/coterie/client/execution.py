"""A handle for inspecting and controlling an execution in the daemon."""

from collections.abc import Callable, Generator, Iterator, Mapping
from typing import TYPE_CHECKING, Any, cast

from coterie.client.calls.client import Client, Document
from coterie.client.calls.client_executions import FINISHED_STATUSES
from coterie.client.calls.connection import RequestRejected, iter_lines
from coterie.formats.documents import ExecutionDocument
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.engine.outcome import WorkflowResult

ERRORS_MAX = 100
TRACEBACKS_MAX = 5
NOT_FOUND_EXIT_CODE = 5


class Execution:
    """A handle to an execution. Its properties are cached; `refresh()` and every command update them.

    `document` is the daemon's coterie.execution/1 document. `returned` computes the workflow function's return value
    from the step results.
    """

    def __init__(
        self, calls: Client, document: ExecutionDocument, returned: "Callable[[WorkflowResult], Any] | None" = None
    ) -> None:
        self._calls = calls
        self.document = document
        self._returned = returned

    def __repr__(self) -> str:
        return f"<Execution {self.id} of {self.workflow}: {self.status}>"

    @property
    def id(self) -> str:
        """The execution ID, `ex-...`."""
        return self.document["id"]

    @property
    def workflow(self) -> str:
        """The workflow ID."""
        return self.document["workflow"]

    @property
    def status(self) -> str:
        """One of pending, running, paused, completed, failed or cancelled."""
        return self.document["status"]

    @property
    def done(self) -> bool:
        """Whether the execution has completed, failed or been cancelled."""
        return self.status in FINISHED_STATUSES

    @property
    def counts(self) -> Mapping[str, int]:
        """The number of steps in each state."""
        return self.document["counts"]

    @property
    def reason(self) -> str:
        """The reason why the execution failed, was cancelled or is waiting."""
        return self.document["reason"]

    @property
    def outputs(self) -> Mapping[str, Any]:
        """The workflow's outputs, available once it has completed."""
        return self.document["outputs"]

    @property
    def asks(self) -> list[Document]:
        """The pending input requests, each with step, form (a JSON Schema) and deadline_at. See `answer`."""
        return cast(list[Document], self.document["asks"])

    # --- inspection ---

    def refresh(self) -> "Execution":
        """Reload the execution from the daemon and return self."""
        return self._update(self._calls.execution(self.id))

    def wait(self, timeout: float | None = None) -> "WorkflowResult":
        """Wait for the execution to finish and return its result. This does not poll.

        Raise WorkflowFailed if it did not complete, and TimeoutError after `timeout` seconds. Raise StreamEnded if the
        daemon stops; the execution resumes when the daemon restarts.
        """
        if not self.done:
            try:
                for _ in self._events(timeout):
                    pass
            except TimeoutError:
                raise TimeoutError(f"{self.id} is {self.status} after {timeout:g} s") from None
        return _build_result(self._calls, self.document).raise_for_status()

    def steps(self) -> Iterator[Document]:
        """Yield every step, with its id, position, name, type, state, attempt, times, reason and needs."""
        return cast(Iterator[Document], self._calls.all_steps(self.id))

    def result(self, step: str | None = None) -> Any:
        """Return the JSON result of `step`. Raise RequestRejected if the step has not completed.

        Without `step`, wait like `wait` and return the workflow function's return value. This requires an execution
        started with the function's own `submit` method, as in `etl.submit(...)`.
        """
        if step is not None:
            return self._calls.result(self.id, step)
        if self._returned is None:
            raise UserError(
                "the return value is only available for executions started with etl.submit(...)",
                'specify a step: result("total")',
            )
        return self._returned(self.wait())

    def logs(self, step: str, *, attempt: int | None = None, follow: bool = False) -> Iterator[str]:
        """Yield the timestamped log lines of a step's `attempt`, by default the latest.

        With `follow`, continue until that attempt ends.
        """
        return iter_lines(self._calls.step_log(self.id, step, attempt, follow))

    def events(self) -> Generator[tuple[str, Document]]:
        """Yield ("execution", document) and ("step", step) for each change until the execution finishes."""
        return self._events(None)

    def explain(self, step: str | None = None) -> list[Document]:
        """Explain the state of `step`, or of every step that did not complete normally.

        Each entry has the keys step, state, why and history.
        """
        return cast(list[Document], self._calls.explain(self.id, step)["steps"])

    def metrics(self) -> Document:
        """Return durations, wait times, retries and parallel efficiency."""
        return cast(Document, self._calls.execution_metrics(self.id))

    # --- commands; each raises RequestRejected if the execution's state does not allow it ---

    def cancel(self, reason: str = "") -> "Execution":
        """Stop running steps and start no new ones. Return self once the execution has finished."""
        return self._command("cancel", {"reason": reason})

    def pause(self) -> "Execution":
        """Start no new steps until `resume` is called. Running steps continue. Return self."""
        return self._command("pause")

    def resume(self) -> "Execution":
        """Resume a paused execution and return self."""
        return self._command("resume")

    def retry(self, step: str | None = None) -> "Execution":
        """Retry all failed steps, or only `step`, within this execution. Return self."""
        return self._command("retry", {} if step is None else {"step": step})

    def rerun(self, *, failed: bool = False, step: str | None = None) -> "Execution":
        """Start and return a new execution of the same plan.

        By default all steps run. With `failed`, only steps that did not complete run. With `step`, only that step and
        its dependents run.
        """
        body: Document = {"failed": failed} if step is None else {"failed": failed, "step": step}
        return Execution(self._calls, self._calls.command(self.id, "rerun", body))

    def skip(self, step: str, reason: str = "") -> "Execution":
        """Mark a step as done without a result, stopping it if it is running. Return self."""
        return self._command("skip", {"step": step, "reason": reason})

    def signal(self, name: str, data: Any = None) -> "Execution":
        """Send a signal to a current or future `wait` step. Return self."""
        return self._command("signal", {"name": name, "data": data})

    def answer(self, step: str, value: Mapping[str, Any]) -> "Execution":
        """Answer an `input` step with a mapping of field names to values. Return self."""
        return self._command("answer", {"step": step, "value": dict(value)})

    def _command(self, verb: str, body: Document | None = None) -> "Execution":
        return self._update(self._calls.command(self.id, verb, body))

    def _events(self, within_s: float | None) -> Generator[tuple[str, Document]]:
        for event, document in self._calls.execution_events(self.id, within_s):
            if event == "execution":
                self.document = document
            yield event, document

    def _update(self, document: ExecutionDocument) -> "Execution":
        self.document = document
        return self


class _LazyResults(Mapping[str, Any]):
    """The results of completed steps by ID. Each result is fetched on access."""

    def __init__(self, calls: Client, execution: str) -> None:
        self._calls = calls
        self._execution = execution

    def __getitem__(self, step: str) -> Any:
        try:
            return self._calls.result(self._execution, step)
        except RequestRejected as error:
            if error.exit_code == NOT_FOUND_EXIT_CODE:
                raise KeyError(step) from None
            raise

    def __iter__(self) -> Iterator[str]:
        for step in self._calls.all_steps(self._execution):
            if step["id"].endswith("]"):
                return  # children of map steps come last, and are included in their parents' results
            if step["state"] == "completed":
                yield step["id"]

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __repr__(self) -> str:
        return f"<results of {self._execution}: {', '.join(self)}>"


def _build_result(calls: Client, document: ExecutionDocument) -> "WorkflowResult":
    from datetime import datetime

    from coterie.engine.outcome import WorkflowResult

    errors = _fetch_errors(calls, document)
    started, finished = (
        datetime.fromisoformat(timestamp) if timestamp else None
        for timestamp in (document["started_at"], document["ended_at"])
    )
    return WorkflowResult(
        workflow_id=document["workflow"],
        execution_id=document["id"],
        status=document["status"],
        counts=document["counts"],
        results=_LazyResults(calls, document["id"]),
        outputs=document["outputs"] or {},
        errors=errors,
        execution_time=(finished - started).total_seconds() if started and finished else 0.0,
        reason=document["reason"] or "",
        tracebacks=_fetch_tracebacks(calls, document["id"], list(errors)[:TRACEBACKS_MAX]),
    )


def _fetch_tracebacks(calls: Client, execution: str, failed: list[str]) -> dict[str, str]:
    tracebacks: dict[str, str] = {}
    for step in failed:
        for explanation in calls.explain(execution, step)["steps"]:
            details = [
                entry["detail"] for entry in explanation["history"] if entry["kind"] == "failed" and entry["detail"]
            ]
            if details:
                tracebacks[step] = details[-1]
    return tracebacks


def _fetch_errors(calls: Client, document: ExecutionDocument) -> dict[str, str]:
    errors: dict[str, str] = {}
    if document["counts"].get("failed"):
        for step in calls.all_steps(document["id"]):
            if step["state"] == "failed" and len(errors) < ERRORS_MAX:
                errors[step["id"]] = step["reason"]
    return errors
