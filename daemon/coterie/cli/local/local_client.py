"""Reads the runs that `coterie run` kept on this machine by the calls that read a daemon's."""

from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict
from itertools import islice
from pathlib import Path
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final, cast

from coterie.client.calls.client import Client
from coterie.client.calls.client_executions import ENDED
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
from coterie.formats.lines import place_in
from coterie.local.store.directories import JOURNAL_FILE, LocalRun, find_local, local_runs, runs_dir
from coterie_protocols.errors import NotFound, TryLater, UserError

if TYPE_CHECKING:
    from coterie.engine.service.reading import Reading
    from coterie.local.local_artifact_store import LocalArtifactStore

CHUNK_BYTES: Final = 64 * 1024
LOOK_S: Final = 0.5
"""The seconds between two looks at a run that goes on."""
STEPS_MAX: Final = 100_000


class LocalClient(Client):
    """Needs no daemon. What only a coterie can do raises UserError."""

    def __init__(self) -> None:
        super().__init__(runs_dir())

    def newest(self, limit: int) -> list[RunOrExecutionDocument]:
        """Runs (coterie.run/1) and executions (coterie.execution/1), the newest first."""
        return [self._listed(run) for run in islice(local_runs(), limit)]

    def _listed(self, run: LocalRun) -> RunOrExecutionDocument:
        from coterie.local.store.views import describe_run, describe_unreadable_run  # only if there are local runs

        try:
            return describe_run(run) if run.is_actions_run() else self._told(run)
        except UserError:  # one that is damaged does not hide the others; `coterie status` says what is wrong
            return describe_unreadable_run(run)

    def find(self, name: str) -> RunOrExecutionDocument:
        """A run or an execution: `last`, or an id or its beginning. Raises NotFound."""
        run = find_local(name)
        return self._describe(run) if run.is_actions_run() else self.execution(run.id)

    # --- runs of GitHub Actions files ---

    def run(self, prefix: str) -> RunDocument:
        """Describes a run, with its `folder`."""
        return self._describe(find_local(prefix))

    def _describe(self, run: LocalRun) -> RunDocument:
        from coterie.local.store.views import describe_run

        return describe_run(run)

    def run_steps(self, prefix: str, summaries: bool = False) -> RunStepsDocument:
        """The outcomes of its steps."""
        from coterie.local.store.views import describe_steps

        return describe_steps(find_local(prefix), summaries)

    def members(self) -> MembersDocument:
        """No members: the run was on this machine alone."""
        return {"members": [], "schema": "coterie.members/1"}

    def events(self, run: str | None = None, within_s: float | None = None) -> Generator[tuple[str, Any]]:
        """The run each time that a job has ended, until all have. Raises TimeoutError after `within_s`."""
        told: RunDocument | None = None
        until = None if within_s is None else monotonic() + within_s
        while told is None or told["ended_at"] is None:
            if (now := self.run(run or "last")) != told:
                told = now
                yield "run", told
            elif until is not None and monotonic() > until:
                raise TimeoutError
            else:
                sleep(LOOK_S)

    def log(self, run: str, job: str, attempt: int | None, follow: bool, offset: int = 0) -> Generator[bytes]:
        """A job's output in chunks, with `follow` until it ends."""
        from coterie.local.store.run_file import load_run

        found = find_local(run)
        path = load_run(found.folder).find_log(job, attempt)
        while True:
            goes_on = follow and found.is_under_way() and job in load_run(found.folder).running
            for chunk in _chunks(path, offset):
                offset += len(chunk)
                yield chunk
            if not goes_on:
                return
            sleep(LOOK_S)

    def artifacts(self, prefix: str) -> ArtifactsDocument:
        """The artifacts of its jobs."""
        from coterie.formats.artifact_file import artifact_number

        kept: list[ArtifactDocument] = [
            {"name": each.name, "blob": each.blob, "size_bytes": each.size_bytes, "id": artifact_number(each)}
            for each in _store(prefix).artifacts()
        ]
        return {"artifacts": kept, "schema": "coterie.artifacts/1"}

    def artifact(self, prefix: str, name: str) -> Generator[bytes]:
        """An artifact's zip file in chunks."""
        store = _store(prefix)
        found = next((each for each in store.artifacts() if each.name == name), None)
        if found is None:
            raise NotFound(f"the run has no artifact {name!r}", f"see: coterie artifacts {prefix}")
        yield from _chunks(store.path(found), 0)

    # --- executions of `coterie: 1` files ---

    def execution(self, name: str) -> ExecutionDocument:
        """Describes an execution, as far as it is known while it goes on."""
        run = find_local(name)
        if run.is_under_way():
            return self._told(run)
        with _reading(run) as reading:
            view = asdict(reading.view(run.id))
            if view["status"] not in ENDED:  # steps that never began have no row to be counted
                import trio

                missing = trio.run(reading.step_count, reading.find(run.id)) - sum(view["counts"].values())
                view["counts"]["pending"] = view["counts"].get("pending", 0) + missing
            return _stopped(run, view)

    def _told(self, run: LocalRun) -> ExecutionDocument:
        if run.is_under_way():
            return cast(ExecutionDocument, {**run.told, "status": "running", "folder": str(run.folder)})
        return _stopped(run, run.told) if run.told else self.execution(run.id)  # earlier versions told nothing

    def all_steps(self, name: str) -> Generator[ExecutionStepDocument]:
        """Every step; none while the execution goes on, since whoever performs it has its journal."""
        run = find_local(name)
        if run.is_under_way():
            return
        import trio

        with _reading(run) as reading:
            for step in trio.run(reading.steps, run.id, 0, STEPS_MAX).steps:
                # What was interrupted begins anew when the execution goes on.
                state = "pending" if step.state == "running" else step.state
                yield cast(ExecutionStepDocument, asdict(step) | {"state": state})

    def explain(self, name: str, step: str | None = None) -> ExplanationDocument:
        """Explains the state of steps."""
        run = find_local(name)
        with _reading(run) as reading:
            return cast(ExplanationDocument, asdict(reading.explain(run.id, step)))

    def step_log(self, name: str, step: str, attempt: int | None, follow: bool, offset: int = 0) -> Generator[bytes]:
        """The output of one try of a step so far."""
        yield from _chunks(find_local(name).find_step_log(step, attempt), offset)

    def execution_events(self, name: str, within_s: float | None = None) -> Generator[tuple[str, Any]]:
        """The execution, once it has ended."""
        run = find_local(name)
        while run.is_under_way():
            sleep(LOOK_S)
        execution = self.execution(run.id)
        if execution["status"] not in ENDED:
            raise UserError(f"{run.id} was interrupted", f"go on with it: coterie workflow run --resume {run.id}")
        yield "execution", execution

    @contextmanager
    def _open(self, *request: Any, **more: Any) -> Generator[Any]:
        raise UserError(
            "this is for runs of the coterie, and that one ran on this machine alone",
            "what there is for it: coterie status, logs, summary, artifacts, download",
        )
        yield


def _stopped(run: LocalRun, execution: Mapping[str, Any]) -> ExecutionDocument:
    """An execution that nobody performs, with its `folder`: what was interrupted can go on."""
    status = "paused" if execution["status"] in ("pending", "running") else execution["status"]
    return cast(ExecutionDocument, {**execution, "status": status, "folder": str(run.folder)})


def _chunks(path: Path, offset: int) -> Iterator[bytes]:
    with path.open("rb") as file:
        file.seek(place_in(path.stat().st_size, offset))
        while chunk := file.read(CHUNK_BYTES):
            yield chunk


def _store(prefix: str) -> "LocalArtifactStore":
    from coterie.local.local_artifact_store import LocalArtifactStore

    return LocalArtifactStore(find_local(prefix).folder, runs_dir().parent / "caches")


@contextmanager
def _reading(run: LocalRun) -> "Generator[Reading]":
    """The journal of an execution that nobody performs. Raises TryLater."""
    if run.is_under_way():
        raise TryLater(f"{run.id} is still running", f"wait for its end: coterie watch {run.id}")
    from coterie.engine.engine import WorkflowEngine
    from coterie.engine.journal.sqlite_journal import SqliteJournal
    from coterie.engine.service.reading import Reading

    journal = SqliteJournal(run.folder / JOURNAL_FILE)
    engine = WorkflowEngine(journal=journal)
    try:
        yield Reading(engine, journal)
    finally:
        engine.close()
