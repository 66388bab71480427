"""The in-process engine that `coterie workflow run` executes on a background thread."""

import os
import queue
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, cast

import anyio
import trio

from coterie.app.local.store.directories import JOURNAL_FILE, LOGS, WORK, write_run_metadata
from coterie.cli.runs.follow import INITIAL_STEPS_MAX
from coterie.client.calls.client import Document
from coterie.engine import commands
from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor.state import ExecutionState
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, JournalNote, StepRow
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import RUN_ENDED
from coterie.engine.service.queries import ExecutionQueries, build_step_view
from coterie.engine.service.views import ExecutionView
from coterie.engine.settings import EngineSettings
from coterie.formats.documents import ExecutionStepDocument, ExplainedStepDocument, ExplanationDocument
from coterie.formats.log_file import LOCAL_LOG_BYTES_MAX, LogFile, open_log
from coterie.sandbox.processes.tracking import kill_orphans, make_tracking_prefix
from coterie.system.disk import translate_disk_errors
from coterie.system.exception_groups import unwrap_single
from coterie.system.machine import get_machine_resources
from coterie.system.wall_clock import unix_ms

LINES_WAITING_MAX = 10_000
"""The queue length at which the display starts to drop lines. Dropped lines are still written to the logs."""
STOP_S_MAX = 30.0

StartExecution = Callable[[WorkflowEngine], ExecutionRecord]
"""A callback that submits a new execution to the engine, or finds an execution to resume."""

EngineEvent = tuple[str, Document] | BaseException | None


class EmbeddedRun:
    """An execution stored in a directory; implements `ExecutionSource`.

    After an unsuccessful execution, `explanation` describes what went wrong.
    """

    def __init__(self, directory: Path, start_execution: StartExecution) -> None:
        self._directory = directory
        self._start_execution = start_execution
        self._events = queue.SimpleQueue[EngineEvent]()
        self._initial_steps: list[ExecutionStepDocument] = []
        self._token: trio.lowlevel.TrioToken | None = None
        self._scope = trio.CancelScope()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.explanation: list[ExplainedStepDocument] = []
        self.engine: WorkflowEngine | None = None
        self.execution = ""

    # --- called from the display thread ---

    def events(self) -> Iterator[tuple[str, Document]]:
        """Start the execution and yield its events until it finishes. Re-raise any error from the engine thread.

        In addition to "execution" and "step", there are "line" events, {step, text}, for step output.
        """
        self._thread.start()
        while (event := self._events.get()) is not None:
            if isinstance(event, BaseException):
                raise event
            yield event

    def steps(self) -> Iterator[ExecutionStepDocument]:
        """Return the first page of steps, as of the start of the execution."""
        return iter(self._initial_steps)

    def lines(self, step: str) -> Iterator[str]:
        """Return no lines, because output arrives as events."""
        return iter(())

    def answer(self, step: str, value: Mapping[str, Any]) -> None:
        """Answer an `input` step. Raise NotAsked or BadAnswer if the answer is rejected."""
        assert self.engine is not None
        trio.from_thread.run(self.engine.answer, self.execution, step, dict(value), trio_token=self._token)

    def stop(self) -> None:
        """Stop the running steps and wait for the engine to exit. The execution can be resumed later."""
        if self._token is not None:
            try:
                self._token.run_sync_soon(self._scope.cancel)
            except trio.RunFinishedError:
                return
        if self._thread.is_alive():
            self._thread.join(STOP_S_MAX)

    # --- called from the engine thread ---

    def _run(self) -> None:
        try:
            anyio.run(self._main, backend="trio")
        except BaseException as error:  # noqa: BLE001 - re-raised by the display thread
            self._events.put(unwrap_single(error))
        self._events.put(None)

    async def _main(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        with self._scope:
            await kill_orphans(make_tracking_prefix(self._directory))
            journal = SqliteJournal(self._directory / JOURNAL_FILE)
            output = LocalOutput(self._directory / LOGS, self._events)
            engine = self.engine = WorkflowEngine(settings=_build_engine_settings(self._directory), journal=journal)
            engine.core.output = output
            engine.submissions.directories = LocalDirectories(self._directory / WORK)
            queries = ExecutionQueries(engine, journal)
            engine.core.observers += [queries, self]
            self._queries = queries
            try:
                async with engine:
                    await self._execute(engine, queries)
            finally:
                output.close()

    async def _execute(self, engine: WorkflowEngine, queries: ExecutionQueries) -> None:
        record = self._start_execution(engine)
        self.execution = record.id
        write_run_metadata(self._directory, record.id, ended=False, summary=_summarize(queries.get_view(record.id)))
        prepare = None
        if record.state in ("failed", "cancelled"):
            record, prepare = await commands.prepare_retry(engine.submissions, record.id, None)
        page = await queries.list_steps(record.id, 0, INITIAL_STEPS_MAX)
        self._initial_steps = [cast(ExecutionStepDocument, asdict(step)) for step in page.steps]
        self._publish(queries.get_view(record.id))
        if record.state not in RUN_ENDED or prepare is not None:
            async with engine.hosting() as host:
                await engine.submissions.run(record, host, prepare)
        view = queries.get_view(record.id)
        write_run_metadata(self._directory, record.id, ended=view.status in RUN_ENDED, summary=_summarize(view))
        if view.status != "completed":
            self.explanation = cast(ExplanationDocument, asdict(queries.explain(record.id, None)))["steps"]
        self._publish(view)

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        """Implement `ExecutionObserver.committed`."""
        if live.record.id != self.execution:
            return  # a nested workflow
        for row in rows:
            self._events.put(("step", asdict(build_step_view(live.steps, row))))
        if live.state not in RUN_ENDED:  # the final state is published once its record is complete
            self._publish(self._queries.build_view(live.record))

    def _publish(self, view: Any) -> None:
        self._events.put(("execution", asdict(view)))


class LocalDirectories:
    """Directories for local executions. Steps run in place, in the source tree `record.source`."""

    def __init__(self, work: Path) -> None:
        self._work = work

    def source_dir(self, record: ExecutionRecord) -> Path | None:
        """Return the source tree that contains the workflow file."""
        return None if record.source is None else Path(record.source)

    def work_dir(self, record: ExecutionRecord) -> Path | None:
        """Create and return the execution's private working directory."""
        directory = self._work / record.id
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        return directory


class LocalOutput:
    """Step output, written to `<execution>/<step>.<attempt>.log` and forwarded to the display."""

    def __init__(self, directory: Path, events: "queue.SimpleQueue[EngineEvent]") -> None:
        self._directory = directory
        self._events = events
        self._files: dict[Path, LogFile] = {}

    def line(self, record: ExecutionRecord, step: str, attempt: int, text: str) -> None:
        """Write one line of an attempt's output. Raise DiskFailed on an I/O error."""
        path = self._get_log_path(record, step, attempt)
        if path not in self._files:
            with translate_disk_errors(path):
                self._files[path] = open_log(path, LOCAL_LOG_BYTES_MAX, unix_ms, append=True)
        self._files[path].handle_line(text)
        if self._events.qsize() < LINES_WAITING_MAX:
            self._events.put(("line", {"step": step, "text": text}))

    def ended(self, record: ExecutionRecord, step: str, attempt: int) -> None:
        """Close an attempt's log. Raise DiskFailed if a line could not be written."""
        self._close(self._get_log_path(record, step, attempt))

    def close(self) -> None:
        """Close all open logs."""
        for path in list(self._files):
            self._close(path)

    def _close(self, path: Path) -> None:
        if file := self._files.pop(path, None):
            with translate_disk_errors(path):
                file.close()

    def _get_log_path(self, record: ExecutionRecord, step: str, attempt: int) -> Path:
        return self._directory / record.id / f"{step}.{attempt}.log"


def _summarize(view: ExecutionView) -> Document:
    """Return the execution without its inputs and outputs, which can be large and are not shown in lists."""
    return {**asdict(view), "inputs": {}, "outputs": {}}


def _build_engine_settings(directory: Path) -> EngineSettings:
    return EngineSettings(
        isolate_functions=True, resources=get_machine_resources(), env=dict(os.environ), work_dir=directory
    )
