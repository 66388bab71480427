"""What runs tasks, and takes in their output and files."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from coterie_protocols.clock.ops import Artifact, Cache, RunId, Submit
    from coterie_protocols.effects import StartTask, StartWorkflow
    from coterie_protocols.encoding import Cid
    from coterie_protocols.replica.replica import Replica
    from coterie_protocols.stimuli import TaskResult


class ArtifactStore(Protocol):
    """Artifacts and caches, as one attempt sees them; all of them are blobs."""

    def artifacts(self) -> tuple[Artifact, ...]:
        """The artifacts of the run: those of ended jobs, and those that this attempt has kept."""
        ...

    def artifacts_of(self, run: str) -> tuple[Artifact, ...]:
        """The artifacts of another run; none where nothing is known of it."""
        ...

    def is_taken(self, name: str) -> bool:
        """Has the run an artifact of that name, which another one must not replace unasked?"""
        ...

    def keep_artifact(self, artifact: Artifact) -> None:
        """Adds one to the run; others see it when the attempt has ended."""
        ...

    def drop_artifact(self, name: str) -> None:
        """Takes an artifact out of the run, if there is one of that name."""
        ...

    def caches(self) -> Iterable[Cache]:
        """All caches that the coterie knows, newest first."""
        ...

    def keep_cache(self, cache: Cache) -> None:
        """Adds one, unless there is one of that key, version and scope; others see it when the attempt has ended."""
        ...

    def put_file(self, path: Path) -> Cid:
        """Stores a file's bytes durably, in constant memory."""
        ...

    async def bring(self, blob: Cid) -> Path:
        """The blob's file on this machine, fetched from whoever has it. Raises UserError where nobody has."""
        ...


class LogWriter(Protocol):
    """Takes an attempt's output, line by line."""

    def line(self, text: str) -> None:
        """Adds a line with the present time. Secrets are masked before."""
        ...


class Runner(Protocol):
    """Runs one task on this machine."""

    async def run(
        self, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        """Runs all steps and returns the result; on cancellation kills the whole process tree before it ends.

        Every blob that the task names is present. `report` is told the name of each step (or job) as it starts.
        What the steps keep goes into the `store`, and is no part of the result.
        """
        ...

    def interrupt(self, claim: Cid, reason: str) -> bool:
        """Has a task end as GitHub cancels jobs: what asks for always() or cancelled() still runs, for a while.

        False where there is no such task yet, or no more.
        """
        ...


class Launcher(Protocol):
    """Knows registered workflows by their blobs."""

    def prepare(self, start: StartWorkflow, replica: Replica) -> Submit | None:
        """The run to submit for an occasion; None where the filters of the workflow want none.

        Every blob that `start` names is present, but for the source tree. Raises UserError, BadMessage.
        """
        ...


class Logs(Protocol):
    """The output of attempts on this machine, while they run and after."""

    def open(self, run: RunId, task: str, attempt: int) -> AbstractAsyncContextManager[LogWriter]:
        """A new log; leaving the context closes it, and it can no longer grow."""
        ...

    def finished(self, run: RunId, task: str, attempt: int) -> Path | None:
        """The file of a closed log."""
        ...

    def read(self, run: RunId, task: str, attempt: int, offset: int, follow: bool) -> AsyncIterator[bytes]:
        """The bytes from `offset` on; with `follow`, until the log is closed. Raises NotFound."""
        ...
