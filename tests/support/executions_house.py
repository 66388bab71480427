"""Runs real executions behind a real control socket, for testing how the daemon uses the engine."""

import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path
from typing import Any

import trio

from coterie.api.server import serve
from coterie.api.services import Services
from coterie.api.socket_file import control_socket
from coterie.cluster.triggers.views import Triggers
from coterie.dashboard.dashboard import Dashboard
from coterie.engine.performing.state import Observer
from coterie.engine.service.service import Executions, ExecutionsSettings, ExecutionSubmission
from coterie.engine.service.views import ExecutionView
from coterie.store.blobs.file_blobs import FileBlobs
from support.control_double import DaemonDouble, NetworkDouble
from support.overview_double import OverviewDouble
from support.trigger_double import TriggerDouble

SERVED_S_MAX = 60.0
ENDED_S_MAX = 60.0
ENV = {"PATH": "/usr/bin:/bin"}
BLOB_BYTES_MAX = 100_000_000


def step(id_: str, *needs: str, type: str = "process", **fields: Any) -> dict[str, Any]:
    """Return a step definition. By default, the step evaluates the expression `true`."""
    config = fields.pop("config", {"expression": "true"} if type == "process" else {})
    definition = {"id": id_, "type": type, "config": config, **fields}
    return {**definition, "needs": list(needs)} if needs else definition


def shell(id_: str, run: str, *needs: str, **fields: Any) -> dict[str, Any]:
    return step(id_, *needs, type="shell", config={"run": run}, **fields)


def document(*steps: dict[str, Any], id: str = "flow", **header: Any) -> dict[str, Any]:
    return {"schema": "coterie.workflow/1", "id": id, "steps": list(steps), **header}


def executions_in(directory: Path, *observers: Observer, **changes: Any) -> Executions:
    """Create the executions service of a daemon whose data directory is `directory`."""
    settings = replace(ExecutionsSettings(directory, env=ENV, grace_s=0.5), **changes)
    return Executions(settings, FileBlobs(directory / "blobs", BLOB_BYTES_MAX), observers)


async def until(executions: Executions, id_: str, predicate: Callable[[ExecutionView], bool]) -> ExecutionView:
    """Wait until the execution satisfies `predicate`, and return its view."""
    with trio.fail_after(ENDED_S_MAX):
        async with executions.following.watch(id_) as watch:
            while not predicate(view := watch.present()):
                await watch.changed()
    return view


async def ended(executions: Executions, id_: str) -> ExecutionView:
    return await until(executions, id_, lambda view: view.status in ("completed", "failed", "cancelled"))


async def done(executions: Executions, *steps: dict[str, Any], **header: Any) -> ExecutionView:
    """Submit a workflow with these steps and return the finished execution."""
    submitted = await executions.submit(ExecutionSubmission(document(*steps, **header)))
    return await ended(executions, submitted.id)


@contextmanager
def served_executions(
    directory: Path, fake_daemon: DaemonDouble | None = None, dashboard: Dashboard | None = None, **changes: Any
) -> Generator[Path]:
    """Serve executions, and optionally a dashboard, in a separate thread. Yield the path of the control socket."""
    ready, failure = threading.Event(), list[BaseException]()
    path, stop = directory / "s", list[Callable[[], object]]()

    async def main() -> None:
        executions = executions_in(directory, **changes)
        with trio.fail_after(SERVED_S_MAX), control_socket(path) as listener:
            async with executions.opened(), trio.open_nursery() as nursery:
                token = trio.lowlevel.current_trio_token()
                stop.append(lambda: token.run_sync_soon(nursery.cancel_scope.cancel))
                daemon = fake_daemon or DaemonDouble()
                daemon.token = token
                nursery.start_soon(_serve, listener, daemon, directory, executions, dashboard)
                ready.set()

    def run() -> None:
        try:
            trio.run(main)
        except BaseException as error:  # noqa: BLE001 - re-raised in the test's thread
            failure.append(error)
        finally:
            ready.set()

    thread = threading.Thread(target=run)
    thread.start()
    assert ready.wait(SERVED_S_MAX)
    try:
        yield path
    finally:
        if stop:
            stop[0]()
        thread.join(SERVED_S_MAX)
        if failure:
            raise failure[0]


async def _serve(
    listener: Any, fake_daemon: DaemonDouble, directory: Path, executions: Executions, dashboard: Dashboard | None
) -> None:
    triggers = TriggerDouble()
    await serve(
        listener,
        fake_daemon,
        Services(
            executions=executions,
            triggers=Triggers(triggers, triggers, triggers),
            overview=OverviewDouble(fake_daemon),
            reporting=NetworkDouble(),
            page=dashboard,
        ),
        incoming_dir=directory / "incoming",
        source_bytes_max=BLOB_BYTES_MAX,
        version=version("coterie"),
    )
