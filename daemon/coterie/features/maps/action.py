"""The step `coterie/engine`, which answers the requests of `coterie.generated.runner_socket`."""

import base64
import json
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Annotated, Final, Literal

import trio
from pydantic import Field, TypeAdapter, ValidationError

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed
from coterie.actions.runner.built_in.helper_process import copy_to_job
from coterie.actions.runner.built_in.job_socket import listen_to_job
from coterie.actions.runner.built_in.upload_artifact import store_artifact
from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.actions.runner.jobs.feature_actions import RunningJob
from coterie.cluster.repair.early_copies import copy_artifact
from coterie.cluster.repair.exchange import RepairClient
from coterie.features.host import ListResults
from coterie.features.maps.progress import receive_message
from coterie.generated.runner_socket import EXCHANGE_VARIABLE, FIRST_RUN_VARIABLE, SOCKET_VARIABLE
from coterie_protocols.errors import BadMessage, UserError

CONCURRENT_REQUESTS_MAX: Final = 16


@dataclass(frozen=True, slots=True)
class _Request:
    action: Literal["list", "fetch", "store", "mask", "blob-bytes-max", "page", "part", "add-mask"]
    name: str = ""
    file: Annotated[str, Field(pattern=r"^results-[0-9a-f]{32}$")] = ""
    """A name in the exchange directory. A path could lead to the daemon's own files."""
    text: str = ""
    chars_max: Annotated[int, Field(gt=0)] | None = None
    """About how much of `text` to keep."""
    count: Annotated[int, Field(ge=0)] = 0
    writer: str = ""
    blob: str = ""


_REQUEST: Final = TypeAdapter(_Request)


async def run_engine_step(
    repair: RepairClient,
    list_results: Sequence[ListResults],
    blob_bytes_max: int,
    call: ActionCall,
    job: RunningJob,
) -> None:
    listener = await job.cleanup.enter_async_context(listen_to_job(call, SOCKET_VARIABLE, {}))
    call.env[EXCHANGE_VARIABLE] = call.exchange.get_path("")
    call.env[FIRST_RUN_VARIABLE] = job.attempt.first_run or job.attempt.run
    job.nursery.start_soon(_Server(repair, list_results, blob_bytes_max, call, job).serve, listener)


@dataclass(slots=True)
class _Server:
    repair: RepairClient
    list_results: Sequence[ListResults]
    """Empty if the daemon runs no lists."""
    blob_bytes_max: int
    call: ActionCall
    job: RunningJob
    _fetched: dict[str, str] = field(default_factory=dict[str, str])
    _fetch_locks: dict[str, trio.Lock] = field(default_factory=lambda: defaultdict(trio.Lock))

    async def serve(self, listener: trio.SocketListener) -> None:
        accepting = trio.Lock()
        async with listener, trio.open_nursery() as nursery:  # once it is closed, a stopping job waits for no answer
            for _ in range(CONCURRENT_REQUESTS_MAX):
                nursery.start_soon(self._answer_forever, listener, accepting)

    async def _answer_forever(self, listener: trio.SocketListener, accepting: trio.Lock) -> None:
        while True:
            async with accepting:
                stream = await listener.accept()
            async with stream:
                with suppress(trio.BrokenResourceError):  # the job has killed the process
                    await stream.send_all(json.dumps(await self._answer(stream)).encode())

    async def _answer(self, stream: trio.SocketStream) -> dict[str, object]:
        try:
            return {"value": await self._execute(_REQUEST.validate_json(await receive_message(stream)))}
        except (ActionFailed, BadMessage, UnexpectedFile, UserError, ValidationError) as error:
            return {"error": str(error)}

    async def _execute(self, request: _Request) -> object:
        attempt = self.job.attempt
        match request.action:
            case "list":
                return [artifact.name for artifact in self.call.store.list_artifacts()]
            case "blob-bytes-max":
                return self.blob_bytes_max
            case "fetch":
                return await self._fetch(request.name)
            case "mask":
                masker = self.call.masker
                text = request.text
                if request.chars_max and len(text) > request.chars_max:
                    text = text[: masker.find_split(text, request.chars_max)]
                return masker.mask(text)
            case "add-mask":
                self.call.masker.add(request.text)
            case "page" if self.list_results:
                page = await self.list_results[0].read_page(attempt.run, request.name, request.count, request.writer)
                return base64.b64encode(page).decode()
            case "part" if self.list_results:
                part = await self.list_results[0].fetch_part(attempt.run, request.name, request.blob)
                return await copy_to_job(self.call, part, "part")
            case "store":
                await self._store(request.name, request.file)
        return None

    async def _fetch(self, name: str) -> str:
        artifact = next((artifact for artifact in self.call.store.list_artifacts() if artifact.name == name), None)
        if artifact is None:
            raise ActionFailed(f"the run has no artifact {name}; rerun all jobs")
        async with self._fetch_locks[name]:
            if name not in self._fetched:
                try:
                    blob = await self.call.store.fetch(artifact.blob)
                except UserError as error:
                    hint = "start the machines that have it and rerun the failed jobs, or rerun all jobs"
                    raise ActionFailed(f"cannot fetch {name}: {error.message}; {hint}") from None
                self._fetched[name] = await copy_to_job(self.call, blob, "artifact")
        return self._fetched[name]

    async def _store(self, name: str, file_name: str) -> None:
        with self.call.exchange.consume(file_name) as file:
            artifact = await store_artifact(self.call.store, name, file, overwrite=True)
        if not await copy_artifact(self.repair, artifact, self.job.attempt.owners):
            self.job.write(f"{name} is only on this machine until another one can take a copy.")
