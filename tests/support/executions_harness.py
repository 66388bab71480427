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
from coterie.api.services import ApiServices
from coterie.api.socket_file import open_control_socket
from coterie.cluster.triggers.views import TriggerServices
from coterie.engine.executor.state import ExecutionObserver
from coterie.engine.service.service import ExecutionService, ExecutionsSettings, ExecutionSubmission
from coterie.engine.service.views import ExecutionView
from coterie.features.dashboard.dashboard import Dashboard
from coterie.node.store.blobs.file_blobs import FileBlobs
from support.fake_daemon import FakeDaemon, FakeNetworkReporter, build_extensions
from support.fake_overview import FakeOverview
from support.fake_triggers import FakeTriggers

SERVED_S_MAX = 60.0
FINISH_S_MAX = 60.0
ENV = {"PATH": "/usr/bin:/bin"}
BLOB_BYTES_MAX = 100_000_000


def make_step(id_: str, *needs: str, type: str = "process", **fields: Any) -> dict[str, Any]:
    """Return a step definition. By default, the step evaluates the expression `true`."""
    config = fields.pop("config", {"expression": "true"} if type == "process" else {})
    definition = {"id": id_, "type": type, "config": config, **fields}
    return {**definition, "needs": list(needs)} if needs else definition


def make_shell_step(id_: str, run: str, *needs: str, **fields: Any) -> dict[str, Any]:
    return make_step(id_, *needs, type="shell", config={"run": run}, **fields)


def make_workflow_document(*steps: dict[str, Any], id: str = "flow", **header: Any) -> dict[str, Any]:
    return {"schema": "coterie.workflow/1", "id": id, "steps": list(steps), **header}


def make_executions(directory: Path, *observers: ExecutionObserver, **changes: Any) -> ExecutionService:
    """Create the executions service of a daemon whose data directory is `directory`."""
    settings = replace(ExecutionsSettings(directory, env=ENV, grace_s=0.5), **changes)
    return ExecutionService(settings, FileBlobs(directory / "blobs", BLOB_BYTES_MAX), observers)


async def wait_for_execution(
    executions: ExecutionService, id_: str, predicate: Callable[[ExecutionView], bool]
) -> ExecutionView:
    """Wait until the execution satisfies `predicate`, and return its view."""
    with trio.fail_after(FINISH_S_MAX):
        async with executions.streams.watch(id_) as watch:
            while not predicate(view := watch.get_view()):
                await watch.wait_for_change()
    return view


async def wait_until_finished(executions: ExecutionService, id_: str) -> ExecutionView:
    return await wait_for_execution(executions, id_, lambda view: view.status in ("completed", "failed", "cancelled"))


async def run_to_completion(executions: ExecutionService, *steps: dict[str, Any], **header: Any) -> ExecutionView:
    """Submit a workflow with these steps and return the finished execution."""
    submitted = await executions.submit(ExecutionSubmission(make_workflow_document(*steps, **header)))
    return await wait_until_finished(executions, submitted.id)


@contextmanager
def serve_executions(
    directory: Path, fake_daemon: FakeDaemon | None = None, dashboard: Dashboard | None = None, **changes: Any
) -> Generator[Path]:
    """Serve executions, and optionally a dashboard, in a separate thread. Yield the path of the control socket."""
    ready, failure = threading.Event(), list[BaseException]()
    path, stop = directory / "s", list[Callable[[], object]]()

    async def main() -> None:
        executions = make_executions(directory, **changes)
        with trio.fail_after(SERVED_S_MAX), open_control_socket(path) as listener:
            async with executions.open(), trio.open_nursery() as nursery:
                token = trio.lowlevel.current_trio_token()
                stop.append(lambda: token.run_sync_soon(nursery.cancel_scope.cancel))
                daemon = fake_daemon or FakeDaemon()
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
    listener: Any, fake_daemon: FakeDaemon, directory: Path, executions: ExecutionService, dashboard: Dashboard | None
) -> None:
    triggers = FakeTriggers()
    await serve(
        listener,
        fake_daemon,
        ApiServices(
            executions=executions,
            triggers=TriggerServices(triggers, triggers, triggers, triggers),
            overview=FakeOverview(fake_daemon),
            network_reporter=FakeNetworkReporter(),
            extensions=build_extensions(dashboard),
        ),
        incoming_dir=directory / "incoming",
        source_bytes_max=BLOB_BYTES_MAX,
        version=version("coterie"),
    )
