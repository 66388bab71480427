"""The daemon's executions: accepted, performed, taken up again after a crash, commanded."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, ClassVar, Final, Literal, cast

import structlog
import trio
from pydantic import ConfigDict, Field

from coterie.engine import commands
from coterie.engine.engine import WorkflowEngine
from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.journal.sqlite_journal import SqliteJournal
from coterie.engine.model import RUN_ENDED, Json
from coterie.engine.performing.plans import Planned
from coterie.engine.performing.state import Observer
from coterie.engine.performing.submissions import ExecutionRequest
from coterie.engine.service.cleanup import Cleanup, KeepLimits
from coterie.engine.service.folders import ExecutionFolders, SourceBlobs
from coterie.engine.service.following import Following, StepLogs, Watchers
from coterie.engine.service.measuring import Measuring, Timelines
from coterie.engine.service.performing import Performer, Prepare
from coterie.engine.service.planning import Planning
from coterie.engine.service.reading import Reading
from coterie.engine.service.views import ExecutionView
from coterie.engine.settings import EngineSettings
from coterie.formats.request_fields import OPTIONAL, Priority, Short
from coterie.sandbox.processes.client import STEP_NICENESS
from coterie.sandbox.processes.tracking import kill_orphans, tracking_prefix
from coterie.system.wall_clock import unix_ms
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater

JOURNAL_FILE: Final = "engine.db"
DIRECTORY: Final = "executions"
KEY_CHARS_MAX: Final = 512
LARGE_DOCUMENT_STEPS: Final = 500
"""Workflows with so many steps are read and planned in a thread, so that nobody waits for it."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class ExecutionsSettings:
    """The settings of executions. `data_dir` is the daemon's; times in seconds; `env` is what steps see of it."""

    data_dir: Path
    steps: int = 2
    queue_max: int = 1000
    resources: Mapping[str, float] = field(default_factory=dict[str, float])
    durability: Literal["strict", "relaxed"] = "strict"
    keep_s: float = 30 * 86_400.0
    keep_bytes: int = 4 * 1024**3
    grace_s: float = 5.0
    log_bytes_max: int = 1024**3
    env: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(frozen=True, slots=True)
class ExecutionSubmission:
    """A workflow to execute. `document` is a coterie.workflow/1; `source` what /v1/sources answered for its tree.

    The same `key` again gives the execution that was submitted with it.
    """

    __pydantic_config__: ClassVar = ConfigDict(extra="forbid", title="ExecutionBody")  # as its schema is called

    document: dict[str, Json]
    inputs: Annotated[Mapping[str, Json], OPTIONAL] = field(default_factory=dict[str, Json])
    key: Annotated[str, Field(min_length=1, max_length=KEY_CHARS_MAX)] | None = None
    retry: Annotated[bool, OPTIONAL] = False
    """True to run a failed execution of that key as it is now; completed steps that have not changed are kept."""
    priority: Priority | None = None
    source: Short | None = None


class Executions:
    """All executions of one daemon. Use it within `opened`."""

    def __init__(self, settings: ExecutionsSettings, blobs: SourceBlobs, observers: tuple[Observer, ...] = ()) -> None:
        directory = settings.data_dir / DIRECTORY
        self.folders = ExecutionFolders(directory, blobs)
        self.watchers = Watchers()
        self.logs = StepLogs(directory / "logs", settings.log_bytes_max, unix_ms, self.watchers.tell)
        self._settings = settings
        self._work_dir = directory
        self.journal = SqliteJournal(settings.data_dir / JOURNAL_FILE, durability=settings.durability)
        self.engine = WorkflowEngine(
            settings=_engine_settings(settings, directory),
            journal=self.journal,
            output=self.logs,
            observers=(*observers, self.watchers),
        )
        self.engine.submissions.folders = self.folders
        self.reading = Reading(self.engine, self.journal)
        self.engine.core.observers.append(self.reading)
        self.following = Following(self.reading, self.journal, self.logs, self.watchers)
        self.measuring = Measuring(self.reading, self.journal)
        self.timelines = Timelines(self.reading, self.journal)
        self.planning = Planning(self.engine, self.reading, self.journal)
        keep = KeepLimits(settings.keep_s, settings.keep_bytes)
        self._cleanup = Cleanup(self.engine, self.journal, self.folders, self.logs, keep)
        self._performing = trio.CancelScope()
        self._all_stopped = trio.Event()

    @asynccontextmanager
    async def opened(self) -> AsyncGenerator[None]:
        """Takes up what an earlier daemon left, and performs until it is left. What was not over then goes on later."""
        try:
            killed = await kill_orphans(tracking_prefix(self._work_dir))
            if killed:
                log.warning("killed what an earlier daemon left running", processes=killed)
            async with self.engine, trio.open_nursery() as nursery:
                await nursery.start(self._perform_all)
                nursery.start_soon(self._cleanup.run)
                yield
                await self.stop()
                nursery.cancel_scope.cancel()
        finally:
            self.close()

    def sources(self) -> set[Cid]:
        """The blobs with the source trees of executions that are known: they can be run again."""
        return set(map(Cid, self.journal.sources()))

    def close(self) -> None:
        """Lets go of the files. May be called again."""
        self.logs.close()
        self.journal.close()

    async def stop(self) -> None:
        """Stops all steps, and begins no more; returns when they have ended."""
        self._performing.cancel()
        await self._all_stopped.wait()

    async def _perform_all(self, *, task_status: trio.TaskStatus[None]) -> None:
        try:
            with self._performing:
                async with trio.open_nursery() as nursery:
                    self.performer = Performer(self.engine, self.folders, nursery, self._ended)
                    self.engine.core.observers.append(self.performer)
                    self._resume()
                    task_status.started()
                    await trio.sleep_forever()
        finally:
            self._all_stopped.set()

    def _resume(self) -> None:
        unfinished = {record.id: record for record in self.journal.unfinished()}
        for record in unfinished.values():
            if parent_of(record) not in unfinished:  # else the step that it belongs to goes on with it
                self.performer.start(record)
        if unfinished:
            log.info("executions taken up again", count=len(unfinished))

    def _ended(self, id_: str) -> None:
        self._cleanup.one_ended()
        self.watchers.tell(id_)

    # --- submitting ---

    async def submit(
        self, submission: ExecutionSubmission, submitter: str = "", tree: Path | None = None
    ) -> ExecutionView:
        """Accepts and begins an execution, with the source `tree` in a tar file; both are durable when it returns.

        Raises InvalidWorkflow, QueueFull, BadSource, UserError for inputs that do not fit, DiskFailed.
        """
        source = None if tree is None else await self.folders.keep(tree)
        planned = await self._planned(submission.document)
        request = ExecutionRequest(
            planned.spec,
            submission.inputs,
            key=submission.key,
            submitter=submitter,
            priority=submission.priority,
            source=source,
            planned=planned,
        )
        self._check_going()
        async with self.engine.hosting() as host:
            record = self.engine.submissions.begin(request, host)
        if submission.retry and record.state in ("failed", "cancelled"):
            record = commands.renew(self.engine.submissions, record, request)
        if record.state not in RUN_ENDED:
            await self._begun(record, None)
        return self.reading.view_of(record)

    async def _planned(self, document: object) -> Planned:
        plan = self.engine.submissions.plans.of_document
        if _steps_in(document) < LARGE_DOCUMENT_STEPS:
            return plan(document)
        return await trio.to_thread.run_sync(plan, document)

    # --- commands; each raises NotFound, NotPossible ---

    async def cancel(self, id_: str, reason: str) -> ExecutionView:
        """Stops what runs and starts nothing more; returns once it has ended."""
        id_ = await self._commanded(id_)
        await self.engine.cancel_workflow(id_, reason)
        return self.reading.view(id_)

    async def pause(self, id_: str) -> ExecutionView:
        """Starts nothing more until it is resumed; what runs goes on."""
        id_ = await self._commanded(id_)
        await self.engine.pause_workflow(id_)
        return self.reading.view(id_)

    async def resume(self, id_: str) -> ExecutionView:
        """Goes on with a paused execution."""
        id_ = await self._commanded(id_)
        await self.engine.resume_workflow(id_)
        return self.reading.view(id_)

    async def skip(self, id_: str, step: str, reason: str) -> ExecutionView:
        """Has a step count as done without a result."""
        id_ = await self._commanded(id_)
        await self.engine.skip_step(id_, step, reason)
        return self.reading.view(id_)

    async def signal(self, id_: str, name: str, data: Json) -> ExecutionView:
        """Sends a signal, which a `wait` step takes."""
        id_ = await self._commanded(id_)
        await self.engine.signal(id_, name, data)
        return self.reading.view(id_)

    async def answer(self, id_: str, step: str, value: Json) -> ExecutionView:
        """Answers an `input` step. Raises NotAsked, BadAnswer."""
        id_ = await self._commanded(id_)
        await self.engine.answer(id_, step, value)
        return self.reading.view(id_)

    async def retry(self, id_: str, step: str | None) -> ExecutionView:
        """Tries failed and cancelled steps (or one) again, in the same execution; returns once that is durable."""
        id_ = await self._commanded(id_)
        record, prepare = await commands.revival(self.engine.submissions, id_, step)
        if prepare is not None:
            await self._begun(record, prepare)
        return self.reading.view(id_)

    async def rerun(self, id_: str, failed: bool, step: str | None) -> ExecutionView:
        """Executes the same plan again, as a new execution that takes over what it can (`commands.rerun`)."""
        await self.folders.prepare(self.reading.find(id_))
        self._check_going()
        record = commands.rerun(self.engine.submissions, self.reading.find(id_).id, failed=failed, step=step)
        await self._begun(record, None)
        return self.reading.view(record.id)

    async def _begun(self, record: ExecutionRecord, prepare: Prepare | None) -> None:
        performance = self.performer.start(record, prepare)
        if not performance.begun.is_set():  # a wait for what has happened lets others go first
            await performance.begun.wait()
        if prepare is not None:
            await performance.committed.wait()

    def _check_going(self) -> None:
        """Raises TryLater where nothing begins any more."""
        if self._performing.cancel_called:
            raise TryLater("this daemon is stopping", "try again when it has started again")

    async def _commanded(self, id_: str) -> str:
        """The whole id of an execution that can take commands now. Raises NotFound, TryLater."""
        self._check_going()
        record = self.reading.find(id_)
        performance = self.performer.of(record.id)
        if performance is not None and performance.interrupted:
            raise TryLater(f"{record.id} waits for the disk", "free some space; the daemon's log says more")
        if performance is not None and record.state in RUN_ENDED:
            await performance.ended.wait()  # its last turn is over: a command would never be heard
        return record.id


def parent_of(record: ExecutionRecord) -> str | None:
    """The execution that runs this one as a step of its own: it gave it the idempotency key of that step."""
    return None if record.key is None else record.key.partition("/")[0]


def _steps_in(document: object) -> int:
    steps = cast("Mapping[str, object]", document).get("steps") if isinstance(document, dict) else None
    return len(cast("list[object]", steps)) if isinstance(steps, list) else 0


def _engine_settings(settings: ExecutionsSettings, directory: Path) -> EngineSettings:
    return EngineSettings(
        max_concurrent_tasks=settings.steps,
        threads_max=settings.steps,
        queue_max=settings.queue_max,
        resources=settings.resources,
        grace_s=settings.grace_s,
        isolate_functions=True,
        env=settings.env,
        work_dir=directory,
        niceness=STEP_NICENESS,
    )
