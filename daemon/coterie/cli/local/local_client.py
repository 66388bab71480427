"""Read the local runs saved by `coterie run` through the same interface as a daemon's runs."""

from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict
from itertools import islice
from pathlib import Path
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final, cast

from coterie.app.local.store.directories import JOURNAL_FILE, LocalRun, find_local_run, get_runs_dir, iter_local_runs
from coterie.client.calls.client import Client
from coterie.client.calls.client_executions import FINISHED_STATUSES
from coterie.formats.documents import (
    ArtifactDocument,
    ArtifactsDocument,
    ExecutionDocument,
    ExecutionStepDocument,
    ExplanationDocument,
    MembersDocument,
    RunDocument,
    RunOrExecutionDocument,
    RunStepsDocument,
)
from coterie.formats.lines import resolve_log_offset
from coterie_protocols.errors import NotFound, TryLater, UserError

if TYPE_CHECKING:
    from coterie.app.local.local_artifact_store import LocalArtifactStore
    from coterie.engine.service.queries import ExecutionQueries

CHUNK_BYTES: Final = 64 * 1024
POLL_INTERVAL_S: Final = 0.5
"""The polling interval for an active run."""
STEPS_MAX: Final = 100_000


class LocalClient(Client):
    """A client that needs no daemon. Operations that require a coterie raise UserError."""

    def __init__(self) -> None:
        super().__init__(get_runs_dir())

    def list_newest(self, limit: int) -> list[RunOrExecutionDocument]:
        """Return runs (coterie.run/1) and executions (coterie.execution/1), newest first."""
        return [self._summarize(run) for run in islice(iter_local_runs(), limit)]

    def _summarize(self, run: LocalRun) -> RunOrExecutionDocument:
        from coterie.app.local.store.views import describe_run, describe_unreadable_run  # only if there are local runs

        try:
            return describe_run(run) if run.is_actions_run() else self._summarize_execution(run)
        except UserError:  # A corrupt run must not hide the others; `coterie status` shows the error.
            return describe_unreadable_run(run)

    def find(self, name: str) -> RunOrExecutionDocument:
        """Return the run or execution for `last`, an ID or an ID prefix. Raise NotFound if there is none."""
        run = find_local_run(name)
        return self._describe(run) if run.is_actions_run() else self.execution(run.id)

    # --- runs of GitHub Actions workflows ---

    def run(self, prefix: str) -> RunDocument:
        """Describe a run, including its `folder` key."""
        return self._describe(find_local_run(prefix))

    def _describe(self, run: LocalRun) -> RunDocument:
        from coterie.app.local.store.views import describe_run

        return describe_run(run)

    def run_steps(self, prefix: str, summaries: bool = False) -> RunStepsDocument:
        """Return the outcomes of the run's steps."""
        from coterie.app.local.store.views import describe_steps

        return describe_steps(find_local_run(prefix), summaries)

    def members(self) -> MembersDocument:
        """Return no members, because a local run involves no other machines."""
        return {"members": [], "former": [], "shared_invitations": [], "schema": "coterie.members/1"}

    def events(self, run: str | None = None, within_s: float | None = None) -> Generator[tuple[str, Any]]:
        """Yield the run whenever it changes, until it finishes. Raise TimeoutError after `within_s`."""
        previous: RunDocument | None = None
        deadline = None if within_s is None else monotonic() + within_s
        while previous is None or previous["ended_at"] is None:
            if (current := self.run(run or "last")) != previous:
                previous = current
                yield "run", previous
            elif deadline is not None and monotonic() > deadline:
                raise TimeoutError
            else:
                sleep(POLL_INTERVAL_S)

    def log(self, run: str, job: str, attempt: int | None, follow: bool, offset: int = 0) -> Generator[bytes]:
        """Yield a job's output in chunks. With `follow`, continue until the job finishes."""
        from coterie.app.local.store.run_file import load_run

        local_run = find_local_run(run)
        path = load_run(local_run.directory).find_log(job, attempt)
        while True:
            is_running = follow and local_run.is_running() and job in load_run(local_run.directory).running
            for chunk in _read_chunks(path, offset):
                offset += len(chunk)
                yield chunk
            if not is_running:
                return
            sleep(POLL_INTERVAL_S)

    def artifacts(self, prefix: str) -> ArtifactsDocument:
        """Return the artifacts of the run's jobs."""
        from coterie.formats.artifact_file import compute_artifact_id

        artifacts: list[ArtifactDocument] = [
            {
                "name": artifact.name,
                "blob": artifact.blob,
                "size_bytes": artifact.size_bytes,
                "id": compute_artifact_id(artifact),
            }
            for artifact in _open_artifact_store(prefix).list_artifacts()
        ]
        return {"artifacts": artifacts, "schema": "coterie.artifacts/1"}

    def artifact(self, prefix: str, name: str) -> Generator[bytes]:
        """Yield an artifact's zip file in chunks."""
        store = _open_artifact_store(prefix)
        artifact = next((candidate for candidate in store.list_artifacts() if candidate.name == name), None)
        if artifact is None:
            raise NotFound(f"the run has no artifact {name!r}", f"see: coterie artifacts {prefix}")
        yield from _read_chunks(store.path(artifact), 0)

    # --- executions of `coterie: 1` files ---

    def execution(self, name: str) -> ExecutionDocument:
        """Describe an execution. Only a summary is available while it is running."""
        run = find_local_run(name)
        if run.is_running():
            return self._summarize_execution(run)
        with _open_queries(run) as queries:
            view = asdict(queries.get_view(run.id))
            if view["status"] not in FINISHED_STATUSES:  # steps that never started have no row to count
                import trio

                missing = trio.run(queries.count_steps, queries.find(run.id)) - sum(view["counts"].values())
                view["counts"]["pending"] = view["counts"].get("pending", 0) + missing
            return _describe_stopped(run, view)

    def _summarize_execution(self, run: LocalRun) -> ExecutionDocument:
        if run.is_running():
            return cast(ExecutionDocument, {**run.summary, "status": "running", "folder": str(run.directory)})
        return (
            _describe_stopped(run, run.summary) if run.summary else self.execution(run.id)
        )  # older versions saved no summary

    def all_steps(self, name: str) -> Generator[ExecutionStepDocument]:
        """Yield every step, or none while the execution is running, because its process holds the journal."""
        run = find_local_run(name)
        if run.is_running():
            return
        import trio

        with _open_queries(run) as queries:
            for step in trio.run(queries.list_steps, run.id, 0, STEPS_MAX).steps:
                # Interrupted steps restart when the execution resumes.
                state = "pending" if step.state == "running" else step.state
                yield cast(ExecutionStepDocument, asdict(step) | {"state": state})

    def explain(self, name: str, step: str | None = None) -> ExplanationDocument:
        """Explain the state of one step or all steps."""
        run = find_local_run(name)
        with _open_queries(run) as queries:
            return cast(ExplanationDocument, asdict(queries.explain(run.id, step)))

    def step_log(self, name: str, step: str, attempt: int | None, follow: bool, offset: int = 0) -> Generator[bytes]:
        """Yield the output so far of one attempt of a step."""
        yield from _read_chunks(find_local_run(name).find_step_log(step, attempt), offset)

    def execution_events(self, name: str, within_s: float | None = None) -> Generator[tuple[str, Any]]:
        """Wait for the execution to finish, then yield it."""
        run = find_local_run(name)
        while run.is_running():
            sleep(POLL_INTERVAL_S)
        execution = self.execution(run.id)
        if execution["status"] not in FINISHED_STATUSES:
            raise UserError(f"{run.id} was interrupted", f"to resume: coterie run --resume {run.id}")
        yield "execution", execution

    @contextmanager
    def _open(self, *request: Any, **kwargs: Any) -> Generator[Any]:
        raise UserError(
            "this command is not available for local runs",
            "local runs support: coterie status, logs, summary, artifacts, download",
        )
        yield


def _describe_stopped(run: LocalRun, execution: Mapping[str, Any]) -> ExecutionDocument:
    """Describe an execution that no process is running. An interrupted one is reported as paused."""
    status = "paused" if execution["status"] in ("pending", "running") else execution["status"]
    return cast(ExecutionDocument, {**execution, "status": status, "folder": str(run.directory)})


def _read_chunks(path: Path, offset: int) -> Iterator[bytes]:
    with path.open("rb") as file:
        file.seek(resolve_log_offset(path.stat().st_size, offset))
        while chunk := file.read(CHUNK_BYTES):
            yield chunk


def _open_artifact_store(prefix: str) -> "LocalArtifactStore":
    from coterie.app.local.local_artifact_store import LocalArtifactStore

    return LocalArtifactStore(find_local_run(prefix).directory, get_runs_dir().parent / "caches")


@contextmanager
def _open_queries(run: LocalRun) -> "Generator[ExecutionQueries]":
    """Open the journal of a stopped execution. Raise TryLater if it is still running."""
    if run.is_running():
        raise TryLater(f"{run.id} is still running", f"wait for it to finish: coterie watch {run.id}")
    from coterie.engine.engine import WorkflowEngine
    from coterie.engine.journal.sqlite_journal import SqliteJournal
    from coterie.engine.service.queries import ExecutionQueries

    journal = SqliteJournal(run.directory / JOURNAL_FILE)
    engine = WorkflowEngine(journal=journal)
    try:
        yield ExecutionQueries(engine, journal)
    finally:
        engine.close()
