"""An engine in a thread of this process: what `coterie workflow run` executes with, and looks at."""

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
"""More lines than these are not shown where nobody looks; the logs have them all."""
STOP_S_MAX = 30.0

Begin = Callable[[WorkflowEngine], ExecutionRecord]
"""Accepts an execution, or finds one to go on with."""

News = tuple[str, Document] | BaseException | None


class EmbeddedRun:
    """An execution in `folder`, an `ExecutionSource`. `explanation` has what went wrong, once it has ended."""

    def __init__(self, folder: Path, begin: Begin) -> None:
        self._folder = folder
        self._begin = begin
        self._news = queue.SimpleQueue[News]()
        self._first: list[ExecutionStepDocument] = []
        self._token: trio.lowlevel.TrioToken | None = None
        self._scope = trio.CancelScope()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.explanation: list[ExplainedStepDocument] = []
        self.engine: WorkflowEngine | None = None
        self.execution = ""

    # --- for the thread that shows it ---

    def events(self) -> Iterator[tuple[str, Document]]:
        """Starts it, and tells of it until it has ended. Raises what kept it from that.

        Beside "execution" and "step" there is "line": {step, text}, as the steps put it out.
        """
        self._thread.start()
        while (news := self._news.get()) is not None:
            if isinstance(news, BaseException):
                raise news
            yield news

    def steps(self) -> Iterator[ExecutionStepDocument]:
        """Its first steps, as they were when it began."""
        return iter(self._first)

    def lines(self, step: str) -> Iterator[str]:
        """None: they come as events."""
        return iter(())

    def answer(self, step: str, value: Mapping[str, Any]) -> None:
        """Answers an `input` step. Raises NotAsked, BadAnswer."""
        assert self.engine is not None
        trio.from_thread.run(self.engine.answer, self.execution, step, dict(value), trio_token=self._token)

    def stop(self) -> None:
        """Stops what runs, and returns when it has ended; the execution can go on later."""
        if self._token is not None:
            try:
                self._token.run_sync_soon(self._scope.cancel)
            except trio.RunFinishedError:
                return
        if self._thread.is_alive():
            self._thread.join(STOP_S_MAX)

    # --- in the engine's thread ---

    def _run(self) -> None:
        try:
            anyio.run(self._main, backend="trio")
        except BaseException as error:  # noqa: BLE001 - handed to the thread that shows it, which raises it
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
            reading = Reading(engine, journal)
            engine.core.observers += [reading, self]
            self._reading = reading
            try:
                async with engine:
                    await self._perform(engine, reading)
            finally:
                output.close()

    async def _perform(self, engine: WorkflowEngine, reading: Reading) -> None:
        record = self._begin(engine)
        self.execution = record.id
        mark(self._folder, record.id, ended=False, told=_told(reading.view(record.id)))
        prepare = None
        if record.state in ("failed", "cancelled"):
            record, prepare = await commands.revival(engine.submissions, record.id, None)
        page = await reading.steps(record.id, 0, STEPS_FIRST_MAX)
        self._first = [cast(ExecutionStepDocument, asdict(step)) for step in page.steps]
        self._tell(reading.view(record.id))
        if record.state not in RUN_ENDED or prepare is not None:
            async with engine.hosting() as host:
                await engine.submissions.run(record, host, prepare)
        view = reading.view(record.id)
        mark(self._folder, record.id, ended=view.status in RUN_ENDED, told=_told(view))
        if view.status != "completed":
            self.explanation = cast(ExplanationDocument, asdict(reading.explain(record.id, None)))["steps"]
        self._tell(view)

    def committed(
        self, live: ExecutionState, rows: Sequence[StepRow], notes: Sequence[KeptNote], change: ExecutionChange | None
    ) -> None:
        """Implements `engine.core.Observer`."""
        if live.record.id != self.execution:
            return  # a workflow within the workflow
        for row in rows:
            self._news.put(("step", asdict(step_view(live.steps, row))))
        if live.state not in RUN_ENDED:  # the end is told when its record is complete
            self._tell(self._reading.view_of(live.record))

    def _tell(self, view: Any) -> None:
        self._news.put(("execution", asdict(view)))


class LocalFolders:
    """Steps run in the source tree where it lies; `record.source` names it."""

    def __init__(self, work: Path) -> None:
        self._work = work

    def source_dir(self, record: ExecutionRecord) -> Path | None:
        """The tree around the file."""
        return None if record.source is None else Path(record.source)

    def work_dir(self, record: ExecutionRecord) -> Path | None:
        """A folder of the execution's own."""
        folder = self._work / record.id
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        return folder


class LocalOutput:
    """Keeps the lines of steps in a file for each attempt, `<execution>/<step>.<attempt>.log`, and shows them."""

    def __init__(self, directory: Path, news: "queue.SimpleQueue[News]") -> None:
        self._directory = directory
        self._news = news
        self._files: dict[Path, LogFile] = {}

    def line(self, record: ExecutionRecord, step: str, attempt: int, text: str) -> None:
        """Writes a line of an attempt. Raises DiskFailed."""
        path = self._path(record, step, attempt)
        if path not in self._files:
            with disk_errors(path):
                self._files[path] = open_log(path, LOCAL_LOG_BYTES_MAX, unix_ms, append=True)
        self._files[path].line(text)
        if self._news.qsize() < LINES_WAITING_MAX:
            self._news.put(("line", {"step": step, "text": text}))

    def ended(self, record: ExecutionRecord, step: str, attempt: int) -> None:
        """Closes the log of an attempt. Raises DiskFailed where a line could not be written."""
        self._close(self._path(record, step, attempt))

    def close(self) -> None:
        """Closes what is open."""
        for path in list(self._files):
            self._close(path)

    def _close(self, path: Path) -> None:
        if file := self._files.pop(path, None):
            with disk_errors(path):
                file.close()

    def _path(self, record: ExecutionRecord, step: str, attempt: int) -> Path:
        return self._directory / record.id / f"{step}.{attempt}.log"


def _told(view: ExecutionView) -> Document:
    """The part of an execution that lists show; inputs and outputs may be large."""
    return {**asdict(view), "inputs": {}, "outputs": {}}


def _settings(folder: Path) -> EngineSettings:
    return EngineSettings(isolate_functions=True, resources=resources(), env=dict(os.environ), work_dir=folder)
