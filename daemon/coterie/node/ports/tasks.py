"""Interfaces for running tasks and storing their logs, artifacts and caches."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from coterie_protocols.clock.ops import Artifact, Cache, RunId
    from coterie_protocols.effects import StartTask, StartWorkflow
    from coterie_protocols.encoding import Cid
    from coterie_protocols.stimuli import TaskResult


class ArtifactStore(Protocol):
    """The artifacts and caches that one attempt can see. All of them are blobs."""

    def list_artifacts(self) -> tuple[Artifact, ...]:
        """Return the run's artifacts: those of finished jobs and those added by this attempt."""
        ...

    def list_run_artifacts(self, run: str) -> tuple[Artifact, ...]:
        """Return the artifacts of another run. Raise UserError if the job may not read them."""
        ...

    def has_artifact(self, name: str) -> bool:
        """Return whether the run has an artifact with this name. Replacing it requires an explicit overwrite."""
        ...

    def add_artifact(self, artifact: Artifact) -> None:
        """Add an artifact to the run. Its other jobs see it once the attempt has finished."""
        ...

    async def publish_artifact(self, artifact: Artifact) -> None:
        """Let other runs see that the running attempt has added or deleted an artifact. May raise UserError."""
        ...

    def delete_artifact(self, name: str) -> None:
        """Delete an artifact from the run, if it exists."""
        ...

    def list_caches(self) -> Iterable[Cache]:
        """Return all caches in the coterie, newest first."""
        ...

    def add_cache(self, cache: Cache) -> None:
        """Add a cache unless an existing cache has the same key, version and scope.

        Other jobs see the cache once the attempt has finished.
        """
        ...

    async def publish_cache(self, cache: Cache) -> None:
        """Let other jobs see an added cache now, even if the attempt never finishes. May raise UserError."""
        ...

    def put_file(self, path: Path) -> Cid:
        """Store a file durably, using constant memory, and return its CID."""
        ...

    async def fetch(self, blob: Cid, size_bytes: int = 0) -> Path:
        """Return the local path of a blob, fetching it if needed. Raise UserError if no peer has it.

        Given the size of a blob that is neither an artifact nor a cache, nearby members can share its download.
        """
        ...


class LogWriter(Protocol):
    """A line-oriented writer for an attempt's output."""

    def handle_line(self, text: str) -> None:
        """Append a line with the current time. Secrets must already be masked."""
        ...


class Runner(Protocol):
    """An executor of tasks on this machine."""

    async def run(
        self, task: StartTask, log: LogWriter, report: Callable[[str | None], None], store: ArtifactStore
    ) -> TaskResult:
        """Run all steps and return the result. If cancelled, kill the whole process tree before returning.

        Every blob that the task references is present. `report` is called with the name of each step (or job) as it
        starts, and before that with None once a single job's `if` holds. Artifacts and caches are added to `store` and
        are not part of the result.
        """
        ...

    async def find_skip_reason(self, task: StartTask) -> str | None:
        """Evaluate only a job's `if`, and return why the job is skipped, or None if it is not.

        The plan and the outputs of the needs are present. Raise UserError if this machine cannot run the job.
        """
        ...

    def interrupt(self, claim: Cid, reason: str) -> bool:
        """Cancel a task gracefully, as GitHub does: always() and cancelled() steps still run, for a limited time.

        Return False if the task has not started yet or has already finished.
        """
        ...

    def skip_grace(self, claim: Cid) -> None:
        """End the grace periods of a task that is being stopped, so that its processes are killed at once."""
        ...

    def cancel_workflow(self, claim: Cid, reason: str) -> None:
        """Report that a running job's workflow was cancelled. The job is interrupted unless its `if` still holds."""
        ...


class Launcher(Protocol):
    """Starts the runs of registered workflows."""

    async def launch(self, start: StartWorkflow) -> None:
        """Submit the run for a trigger. A failure is only logged, because the replica retries the trigger."""
        ...


class Logs(Protocol):
    """The logs of running and finished attempts on this machine."""

    def open(self, run: RunId, task: str, attempt: int) -> AbstractAsyncContextManager[LogWriter]:
        """Create a log. It is closed, and can no longer grow, when the context exits."""
        ...

    def find_finished(self, run: RunId, task: str, attempt: int) -> Path | None:
        """Return the file of a closed log, or None."""
        ...

    def read(self, run: RunId, task: str, attempt: int, offset: int, follow: bool) -> AsyncIterator[bytes]:
        """Yield a log from `offset`. With `follow`, continue until the log is closed.

        Raise NotFound if the log does not exist.
        """
        ...


class PlanReader(Protocol):
    """Answers the questions about a task that depend on its plan, which the node does not decode."""

    def is_trusted(self, task: StartTask) -> bool:
        """Return whether a task executes trusted code."""
        ...

    def find_rejection(self, task: StartTask) -> RunId | None:
        """Return the run in which the commit of a task, which is from a fork, was rejected."""
        ...


@runtime_checkable
class WorkerProcess(Protocol):
    """The process of a worker, which loses its task when it exits."""

    pid: int

    async def wait_for_exit(self) -> None: ...

    def close(self) -> None: ...
