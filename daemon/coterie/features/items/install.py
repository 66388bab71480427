"""Lets this machine run dispatchers and pilots, and adds the routes that read a list. They are for the owner only."""

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Annotated, Final

from fastapi import Path as PathParameter
from starlette.requests import Request
from starlette.responses import Response

from coterie.actions.runner.built_in.action import ActionCall
from coterie.actions.runner.jobs.feature_actions import RunningJob
from coterie.api.descriptors import accepts_descriptor, respond_with_descriptor
from coterie.api.routing import DASHBOARD
from coterie.api.streams import StreamResponse
from coterie.cluster.repair.exchange import RepairClient
from coterie.cluster.retention.undelivered import explain_lack_of_room
from coterie.cluster.shared_blobs import parse_user_cid
from coterie.features.host import FeatureHost, ListResults
from coterie.features.items.artifacts import ListArtifacts
from coterie.features.items.dispatcher.job import DispatcherJobs
from coterie.features.items.downloads import FailedItemView, ListDownloads
from coterie.features.items.journal.journal import Cursor
from coterie.features.items.journal.stored import StoredJournals
from coterie.features.items.messages import ITEMS_SERVICE
from coterie.features.items.pilot.action import run_pilot_step
from coterie.features.items.pilot.pilot import PilotServices
from coterie.features.items.pilot.slots import LentSlots
from coterie.features.items.reader import ResultReader
from coterie.features.items.service import ItemsService
from coterie.node.interface import Node
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import NotFound
from coterie_protocols.names import PILOT_ACTION, RunId
from coterie_protocols.scheduling.lists.jobs import is_dispatcher
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.stimuli import TaskResult

_BYTES: Final = "application/octet-stream"


def install(host: FeatureHost) -> None:
    node = host.node
    extensions = host.extensions
    service = ItemsService(node.me, host.streams)
    host.streams.register(ITEMS_SERVICE, service.handle_stream)
    [open_saves] = extensions.save_openers
    [publish] = extensions.progress_publishers
    journals = StoredJournals(node, host.run_blobs, open_saves)
    [open_state] = extensions.state_openers
    repair = RepairClient(node, host.streams)
    dispatchers = DispatcherJobs(
        service,
        journals,
        repair,
        publish,
        host.settings.data_dir,
        open_state,
        partial(explain_lack_of_room, host.inventory),
    )
    pilots = PilotServices(service, host.run_blobs, LentSlots(node))
    reader = ResultReader(service, journals)
    artifacts = ListArtifacts(reader, host.settings.data_dir, host.settings.blob_bytes_max)

    def find_task(task: StartTask) -> Callable[[LogWriter, ArtifactStore], Awaitable[TaskResult]] | None:
        return partial(dispatchers.run, task) if _find_list(node, task.run, task.task) else None

    async def run_pilot(call: ActionCall, job: RunningJob) -> None:
        settings = host.jobs.settings
        await run_pilot_step(
            pilots,
            memory=settings.job_limits.memory,
            slots=settings.jobs_max,
            part_bytes=host.settings.blob_bytes_max,
            call=call,
            job=job,
        )

    async def list_artifacts(run: Run, should_build: Callable[[str], bool]) -> list[Artifact]:
        tasks = [spec.id for spec in run.specs.values() if is_dispatcher(spec)]
        return [artifact for task in tasks for artifact in await artifacts.find(run, task, should_build)]

    async def read_page(run: str, job: str, count: int, writer: str) -> bytes:
        return await reader.read(_get_list(node, run, job), job, Cursor(count, writer), follows=False)

    async def fetch_part(run: str, job: str, blob: str) -> Path:
        return await reader.fetch_part(_get_list(node, run, job), job, blob)

    extensions.list_results.append(ListResults(read_page, fetch_part))
    extensions.find_daemon_task = find_task
    extensions.actions[PILOT_ACTION] = run_pilot
    extensions.artifact_sources.append(list_artifacts)
    extensions.tasks.append(pilots.lent_slots.run)
    _add_routes(host, reader)


def _add_routes(host: FeatureHost, reader: ResultReader) -> None:
    routes = host.extensions.routes

    @routes.get("/v1/lists/{run}/{job}/results", media_type=_BYTES, tags=["exec"])
    async def read_list_results(
        run: str,
        job: str,
        count: int = 0,
        writer: str = "",
        opened_count: int = 0,
        opened_digest: str = "",
        follow: bool = False,
    ) -> Response:
        """Return the committed results of a list that follow the first `count`. SPEC.md section 7.14 has the format.

        With `follow`, wait briefly if there are none yet.
        """
        cursor = Cursor(count, writer, opened_count, opened_digest)
        page = await reader.read(_get_list(host.node, run, job), job, cursor, follows=follow)
        return Response(page, media_type=_BYTES)

    @routes.get("/v1/lists/{run}/{job}/blobs/{cid}", media_type=_BYTES, tags=["exec"])
    async def read_list_blob(run: str, job: str, cid: str, request: Request) -> Response:
        """Download a blob that a result of a list names, fetching it from another machine if necessary."""
        list_run = _get_list(host.node, run, job)
        blob = parse_user_cid(cid)
        if accepts_descriptor(request) and (path := await reader.locate(list_run, blob)):
            return respond_with_descriptor(path, _BYTES)
        return StreamResponse(partial(aclosing, reader.read_blob(list_run, blob)), _BYTES)

    def open_downloads(run: str, job: str) -> ListDownloads:
        return ListDownloads(reader, _get_list(host.node, run, job), job, host.settings.data_dir)

    @routes.get("/v1/lists/{run}/{job}/output", DASHBOARD, media_type=_BYTES, tags=["exec"])
    async def download_list_output(run: str, job: str, files: bool = False) -> StreamResponse:
        """Download the standard output of the successful items of an ended list, or a map's results as JSON lines.

        With `files`, return a zip file that has that as `stdout/data`, and the items' files below `files/`.
        """
        open_output = partial(open_downloads(run, job).open_output, with_files=files)
        return StreamResponse(open_output, _BYTES, {"content-disposition": "attachment"})

    @routes.get("/v1/lists/{run}/{job}/failures/{record}", DASHBOARD, tags=["exec"])
    async def get_failed_item(run: str, job: str, record: Annotated[int, PathParameter(ge=0)]) -> FailedItemView:
        """Return the output and the errors of a failed item, given the `record` of an example in a map's `errors`."""
        return await open_downloads(run, job).describe_failure(record)


def _find_list(node: Node, run_id: str, job: str) -> Run | None:
    run = node.runs.get(RunId(run_id))
    return run if run is not None and job in run.specs and is_dispatcher(run.specs[job]) else None


def _get_list(node: Node, run_id: str, job: str) -> Run:
    run = _find_list(node, run_id, job)
    if run is None:
        raise NotFound(f"run {run_id} has no list {job}", "pass the full ID of a run of `coterie exec --each`")
    return run
