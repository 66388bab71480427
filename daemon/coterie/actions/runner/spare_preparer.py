"""Builds the spare copies that jobs have requested, while no job is running and the machine is not paused."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final
from uuid import uuid4

import structlog
import trio

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.built_in.helper_process import call_helper, get_response_int
from coterie.actions.runner.files.exchange import ExchangeDirectory
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import SEARCH_PATH
from coterie.actions.runner.spares import Spare, SpareKey
from coterie.node.ports.blobs import Blobs
from coterie.sandbox.isolation.job_processes import Grace, LimitExceeded, job_processes
from coterie.sandbox.output_reader import OutputListener
from coterie.sandbox.workspace import Workspace, make_workspace
from coterie.system.exception_groups import unwrap_single
from coterie_protocols.errors import UserError

IDLE_S: Final = 5.0
"""How long the machine must be idle first. The jobs of one run follow each other more quickly."""
PAUSE_POLL_S: Final = 5.0
PREPARATION_S_MAX: Final = 900.0
_NO_GRACE: Final = Grace(interrupt_s=0.0, terminate_s=0.0)

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class SparePreparer:
    """Builds the spares of `jobs`. `get_bytes_max` returns the disk space that they may use, as of the last `scan`."""

    jobs: JobRunner
    blobs: Blobs
    scan: Callable[[], Awaitable[None]]
    get_bytes_max: Callable[[], int]
    is_paused: Callable[[], bool]

    async def run(self) -> None:
        """Prepare spares whenever the machine becomes idle, until cancelled."""
        while True:
            with await self.jobs.spares.wait_until_idle():
                await trio.sleep(IDLE_S)
                await self.prepare_all()

    async def prepare_all(self) -> None:
        """Build the pending spares, most recently used first."""
        is_scanned = False
        while True:
            if not (is_scanned or self.is_paused()) and (
                self.jobs.spares.size_bytes or self.jobs.spares.find_pending()
            ):
                await self.scan()  # the jobs have added blobs and images
                is_scanned = True
            await self.jobs.spares.trim(self.get_bytes_max())
            if (pending := self.jobs.spares.find_pending()) is None:
                return
            if self.is_paused() or not is_scanned:
                is_scanned = False
                await trio.sleep(PAUSE_POLL_S)
                continue
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._cancel_on_pause, nursery.cancel_scope)
                await self._prepare(*pending)
                nursery.cancel_scope.cancel()

    async def _cancel_on_pause(self, scope: trio.CancelScope) -> None:
        while not self.is_paused():  # noqa: ASYNC110 - the owner's activity is itself polled
            await trio.sleep(PAUSE_POLL_S)
        scope.cancel()

    async def _prepare(self, key: SpareKey, spare: Spare, newer_bytes: int) -> None:
        spares, blob = self.jobs.spares, spare.recipe.blob
        bytes_max = self.get_bytes_max() - newer_bytes
        # Under Landlock, a job can change the modes of files whose paths it knows, so both names are random.
        workspace, directory = Workspace(spares.directory / uuid4().hex), spares.directory / uuid4().hex
        try:
            if not (self.blobs.touch(blob) and self.blobs.get_size(blob) < bytes_max and await self.blobs.verify(blob)):
                spares.forget(key)  # the next job can ask again
                return
            with trio.fail_after(PREPARATION_S_MAX):
                size_bytes = await self._build(spare, workspace, bytes_max)
            await trio.lowlevel.checkpoint_if_cancelled()  # a job that has started may have seen the path
            workspace.source.rename(directory)
            spares.publish(key, directory, size_bytes)
            log.debug("prepared a spare copy", blob=blob, bytes=size_bytes)
        except* (ActionFailed, LimitExceeded, UserError, OSError, KeyError, trio.TooSlowError) as errors:
            spare.has_failed = True
            log.info("cannot prepare a spare copy", blob=blob, reason=str(unwrap_single(errors)))
        finally:
            spares.discard(workspace.root)
            spares.discard(workspace.layers)

    async def _build(self, spare: Spare, workspace: Workspace, bytes_max: int) -> int:
        """Build a spare in `workspace.source`, in a sandbox of its own, and return its size."""
        (function, blob, arguments), settings = spare.recipe, self.jobs.settings
        archive = await self.blobs.materialize(blob)
        make_workspace(workspace)
        with ExchangeDirectory(workspace.files) as exchange:
            await trio.to_thread.run_sync(exchange.copy_in, archive, "archive", trio.from_thread.check_cancelled)
            request = {**arguments, "archive": exchange.get_path("archive")}
        limits = replace(settings.job_limits, disk=bytes_max + archive.stat().st_size)
        confinement = spare.isolation.build_job_confinement(workspace, limits, network=False)
        env = {"HOME": str(workspace.home), "TMPDIR": str(workspace.temp), "LANG": "C.UTF-8"}
        env["PATH"] = settings.env.get("PATH", SEARCH_PATH)
        async with job_processes(self.jobs.supervisors, _NO_GRACE, confinement) as processes:
            task, output = f"spares.spare_preparation.{function}", OutputListener(lambda _: None)
            response = await call_helper(processes, task, request, env, workspace.source, output)
        if (size_bytes := get_response_int(response, "bytes")) > bytes_max:
            raise UserError("the files exceed the disk budget")
        return size_bytes
