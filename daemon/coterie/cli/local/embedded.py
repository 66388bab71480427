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

from coterie.cli.workflow.follow import STEPS_FIRST_MAX
from coterie.client.calls.client import Document
from coterie.engine import commands
from coterie.engine.engine import WorkflowEngine
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, KeptNote, StepRow
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import RUN_ENDED
from coterie.engine.performing.state import ExecutionState
from coterie.engine.service.reading import Reading, step_view
from coterie.engine.service.views import ExecutionView
from coterie.engine.settings import EngineSettings
from coterie.formats.documents import ExecutionStepDocument, ExplainedStepDocument, ExplanationDocument
from coterie.formats.log_file import LOCAL_LOG_BYTES_MAX, LogFile, open_log
from coterie.local.store.directories import JOURNAL_FILE, LOGS, WORK, mark
from coterie.sandbox.processes.tracking import kill_orphans, tracking_prefix
from coterie.system.blame import alone
from coterie.system.disk import disk_errors
from coterie.system.machine import resources
from coterie.system.wall_clock import unix_ms

LINES_WAITING_MAX = 10_000
"""The backlog at which further lines are dropped from the display. The logs still have them."""
STOP_S_MAX = 30.0

Begin = Callable[[WorkflowEngine], ExecutionRecord]
"""A callback that accepts a new execution, or finds one to resume."""

News = tuple[str, Document] | BaseException | None


class EmbeddedRun:
    """An execution stored in a directory; implements `ExecutionSource`.

    After an unsuccessful execution, `explanation` describes what went wrong.
    """

    def __init__(self, directory: Path, start_execution: Begin) -> None:
        self._folder = directory
        self._begin = start_execution
        self._news = queue.SimpleQueue[News]()
        self._first: list[ExecutionStepDocument] = []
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
        while (event := self._news.get()) is not None:
            if isinstance(event, BaseException):
                raise event
            yield event

    def steps(self) -> Iterator[ExecutionStepDocument]:
        """Return the first page of steps, as of the start of the execution."""
        return iter(self._first)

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
            self._news.put(alone(error))
        self._news.put(None)

    async def _main(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        with self._scope:
            await kill_orphans(tracking_prefix(self._folder))
            journal = SqliteJournal(self._folder / JOURNAL_FILE)
            output = LocalOutput(self._folder / LOGS, self._news)
            engine = self.engine = WorkflowEngine(settings=_settings(self._folder), journal=journal)
            engine.core.output = output
            engine.submissions.folders = LocalFolders(self._folder / WORK)
            queries = Reading(engine, journal)
            engine.core.observers += [queries, self]
            self._reading = queries
            try:
                async with engine:
                    await self._perform(engine, queries)
            finally:
                output.close()

    async def _perform(self, engine: WorkflowEngine, queries: Reading) -> None:
        record = self._begin(engine)
        self.execution = record.id
        mark(self._folder, record.id, ended=False, told=_told(queries.view(record.id)))
        prepare = None
        if record.state in ("failed", "cancelled"):
            record, prepare = await commands.revival(engine.submissions, record.id, None)
        page = await queries.steps(record.id, 0, STEPS_FIRST_MAX)
        self._first = [cast(ExecutionStepDocument, asdict(step)) for step in page.steps]
        self._tell(queries.view(record.id))
        if record.state not in RUN_ENDED or prepare is not None:
            async with engine.hosting() as host:
                await engine.submissions.run(record, host, prepare)
        view = queries.view(record.id)
        mark(self._folder, record.id, ended=view.status in RUN_ENDED, told=_told(view))
        if view.status != "completed":
            self.explanation = cast(ExplanationDocument, asdict(queries.explain(record.id, None)))["steps"]
        self._tell(view)

    def committed(
        self, live: ExecutionState, rows: Sequence[StepRow], notes: Sequence[KeptNote], change: ExecutionChange | None
    ) -> None:
        """Implement `engine.core.Observer`."""
        if live.record.id != self.execution:
            return  # a nested workflow
        for row in rows:
            self._news.put(("step", asdict(step_view(live.steps, row))))
        if live.state not in RUN_ENDED:  # the final state is published once its record is complete
            self._tell(self._reading.view_of(live.record))

    def _tell(self, view: Any) -> None:
        self._news.put(("execution", asdict(view)))


class LocalFolders:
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

    def __init__(self, directory: Path, events: "queue.SimpleQueue[News]") -> None:
        self._directory = directory
        self._news = events
        self._files: dict[Path, LogFile] = {}

    def line(self, record: ExecutionRecord, step: str, attempt: int, text: str) -> None:
        """Write one line of an attempt's output. Raise DiskFailed on an I/O error."""
        path = self._path(record, step, attempt)
        if path not in self._files:
            with disk_errors(path):
                self._files[path] = open_log(path, LOCAL_LOG_BYTES_MAX, unix_ms, append=True)
        self._files[path].line(text)
        if self._news.qsize() < LINES_WAITING_MAX:
            self._news.put(("line", {"step": step, "text": text}))

    def ended(self, record: ExecutionRecord, step: str, attempt: int) -> None:
        """Close an attempt's log. Raise DiskFailed if a line could not be written."""
        self._close(self._path(record, step, attempt))

    def close(self) -> None:
        """Close all open logs."""
        for path in list(self._files):
            self._close(path)

    def _close(self, path: Path) -> None:
        if file := self._files.pop(path, None):
            with disk_errors(path):
                file.close()

    def _path(self, record: ExecutionRecord, step: str, attempt: int) -> Path:
        return self._directory / record.id / f"{step}.{attempt}.log"


def _told(view: ExecutionView) -> Document:
    """Return the execution without its inputs and outputs, which can be large and are not shown in lists."""
    return {**asdict(view), "inputs": {}, "outputs": {}}


def _settings(directory: Path) -> EngineSettings:
    return EngineSettings(isolate_functions=True, resources=resources(), env=dict(os.environ), work_dir=directory)
