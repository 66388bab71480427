"""Finds the paused jobs of a debug run and connects to them through the daemon. Shared by commands and MCP tools."""

from collections.abc import AsyncGenerator, Collection, Iterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Final

import trio

from coterie.cli.render.formatting import map_job_names, shorten_run_id
from coterie.cli.runs.clone import Clone
from coterie.cli.runs.targets import find_target, is_execution
from coterie.client.calls.client import Client
from coterie.client.calls.connection import DaemonNotRunning, RequestRejected
from coterie.client.debugging import DebugClient
from coterie.formats.debug_protocol import unwrap_errors
from coterie.formats.documents import PauseDocument, RunDocument
from coterie.formats.humanize import format_names
from coterie.formats.short_names import match_named_jobs
from coterie.source.git.git_command import query_git
from coterie_protocols.errors import NotFound, TryLater, UserError

RESUME_WAIT_S_MAX: Final = 10.0


def find_cluster_run(client: Client, name: str) -> RunDocument:
    """Return a run of a GitHub Actions workflow. Raise UserError if there is none."""
    run = find_target(client, name)
    if is_execution(run):
        raise UserError("an execution has no jobs to attach to", "pass a run of a GitHub Actions workflow")
    return run


def list_pauses(run: RunDocument, job: str | None = None) -> list[PauseDocument]:
    """Return the pauses of a run, or of the jobs that an ID or a short name selects."""
    pauses = [pause for entry in run["jobs"] for pause in entry.get("pauses", ())]
    if not job:
        return pauses
    names = {pause["job"]: pause["job"] for pause in pauses} | map_job_names(run)
    selected = match_named_jobs(job, names)
    return [pause for pause in pauses if pause["job"] in selected]


def select_pause(run: RunDocument, job: str | None) -> PauseDocument:
    """Return the only pause that `job` selects. Raise UserError if there are none or several."""
    pauses, name = list_pauses(run, job), shorten_run_id(run["run"])
    if len(pauses) > 1:
        raise UserError(
            f"several jobs are paused: {format_names([pause['job'] for pause in pauses])}", "name one of them"
        )
    if pauses:
        return pauses[0]
    if others := list_pauses(run):
        raise NotFound(f"{job} is not paused", f"paused jobs: {format_names([pause['job'] for pause in others])}")
    if run.get("is_debug") and not run["ended_at"]:
        raise NotFound(f"no job of run {name} is paused yet", "a job pauses when one of its steps fails")
    state = f"has ended with the status {run['status']}" if run.get("is_debug") else "is not a debug run"
    raise NotFound(f"no job is paused: run {name} {state}", f"coterie rerun {name} --failed --debug")


def wait_for_pause(client: Client, run: str, job: str | None, resumed: Collection[str] = ()) -> RunDocument:
    """Return the run once `job` has ended or has a pause that is not among the IDs in `resumed`.

    Without `job`, wait for a pause of any job, or for the end of the run.
    """
    with closing(client.events(run)) as events:
        states: Iterator[RunDocument] = (state for event, state in events if event == "run")
        return next(state for state in states if _is_settled(state, job, resumed))


def _is_settled(run: RunDocument, job: str | None, resumed: Collection[str]) -> bool:
    if run["ended_at"] or any(pause["id"] not in resumed for pause in list_pauses(run, job)):
        return True
    selected = match_named_jobs(job, map_job_names(run)) if job else ()
    statuses = {entry["status"] for entry in run["jobs"] if entry["id"] in selected}
    return bool(statuses) and statuses.isdisjoint(("waiting", "queued", "running"))


def wait_until_resumed(client: Client, pause: PauseDocument) -> None:
    """Wait until the daemon has learned that a pause has ended, so that it is not mistaken for a new one."""
    with suppress(TimeoutError), closing(client.events(pause["run"], RESUME_WAIT_S_MAX)) as events:
        next(state for event, state in events if event == "run" and pause not in list_pauses(state))


def connect_to_pause(client: Client, pause: PauseDocument) -> DebugClient:
    """Return a client for a paused job on any machine."""

    @asynccontextmanager
    async def connect() -> AsyncGenerator[trio.abc.Stream]:
        target = f"/v1/runs/{pause['run']}/pauses/{pause['id']}"
        try:
            tunnel, relay_limit = await trio.to_thread.run_sync(client.open_tunnel, target, abandon_on_cancel=True)
        except (DaemonNotRunning, RequestRejected) as error:
            if error.exit_code in (DaemonNotRunning.exit_code, TryLater.exit_code):
                raise TryLater(error.message, error.hint) from None
            raise
        async with trio.SocketStream(trio.socket.from_stdlib_socket(tunnel)) as stream:
            try:
                with unwrap_errors():
                    yield stream
            except trio.BrokenResourceError:
                if not relay_limit:
                    raise
                message = f"lost the connection to the job: a public relay ends each connection after {relay_limit}"
                raise TryLater(message, "try again; to avoid that limit, follow `coterie network status`") from None

    return DebugClient(connect)


def find_work_tree(client: Client, run: str, directory: Path) -> Path | None:
    """Return the work tree that contains `directory`, if it belongs to the run's repository.

    Outside Git, `directory` itself counts if the run has no commit either, and its workflow file is there.
    """
    row, top = client.run_row(run), query_git(directory, "rev-parse", "--show-toplevel")
    root = Path(top) if top else directory.absolute()
    if row["head"]:
        return root if top and Clone(root, "").identify([row]) else None
    return root if row["file"] and (root / row["file"]).is_file() else None
