"""The routes for `coterie state`. Each state is selected by the parameters of `Selection`."""

from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager
from typing import Annotated

import trio
from fastapi import Depends, Query, Request

from coterie.api.routing import Routes
from coterie.api.streams import StreamResponse
from coterie.api.uploads import open_body
from coterie.cluster.named_state_views import NamedStatesView, NamedStateView, StateProblemsView
from coterie.features.state.named.name_claims import NameClaimRequest, NameClaims, NameClaimView
from coterie.features.state.named.service import NamedService, Selection
from coterie.features.state.named.tree_stream import encode_tree
from coterie.features.state.snapshots import ENTRIES_MAX, STATE_BYTES_MAX
from coterie_protocols.names import RunId


async def _select(name: str, repository: str = "", ref: str = "", machine: str = "") -> Selection:
    return Selection(name, repository, ref, machine)


Selected = Annotated[Selection, Depends(_select)]


def add_query_routes(routes: Routes, service: NamedService) -> None:
    @routes.get("/v1/states", tags=["state"])
    async def list_states() -> NamedStatesView:
        """Return the named states, with their versions and the machines that have them."""
        return NamedStatesView(await service.describe_all())

    @routes.get("/v1/state", tags=["state"])
    async def describe_state(selection: Selected) -> NamedStateView:
        """Return one named state. A new one has no versions."""
        return await service.describe(service.resolve(selection))

    @routes.get("/v1/states/waits", tags=["state"])
    async def explain_state_waits(run: str) -> StateProblemsView:
        """Return why the running jobs of a run wait for their named states."""
        return StateProblemsView(await service.explain_waits(RunId(run)))

    @routes.post("/v1/states/fetch", tags=["state"])
    async def fetch_states() -> StateProblemsView:
        """Copy all named states to this machine, for a backup."""
        return StateProblemsView(await service.fetch_all())

    @routes.get("/v1/states/content", media_type="application/octet-stream", tags=["state"])
    async def download_state(selection: Selected, version: int | None = None) -> StreamResponse:
        """Download the blocks of a version of a named state."""

        @asynccontextmanager
        async def download() -> AsyncGenerator[AsyncIterator[bytes]]:
            async with (
                service.open_version(service.resolve(selection), version) as (database, found),
                aclosing(_read_in_thread(encode_tree(database, found.root))) as chunks,
            ):
                yield chunks

        return StreamResponse(download, "application/octet-stream")


def add_change_routes(routes: Routes, service: NamedService) -> None:
    @routes.post("/v1/states/check", tags=["state"])
    async def check_state(selection: Selected) -> NamedStateView:
        """Fail unless this machine may change a named state now."""
        address = service.resolve(selection)
        await service.require_changeable(address)
        return await service.describe(address)

    @routes.post("/v1/states/content", streams_body=True, tags=["state"])
    async def upload_state(
        request: Request,
        selection: Selected,
        files: Annotated[int, Query(ge=0, le=ENTRIES_MAX)],
        size: Annotated[int, Query(ge=0, le=STATE_BYTES_MAX)],
        only_if_new: bool = False,
    ) -> NamedStateView:
        """Make the blocks in the request body the current version of a named state."""
        address = service.resolve(selection)
        async with open_body(request) as chunks:
            await service.upload(address, chunks, files, size, only_if_new)
        return await service.describe(address)

    @routes.post("/v1/states/rollback", tags=["state"])
    async def roll_back_state(selection: Selected, version: int) -> NamedStateView:
        """Make a copy of an earlier version the current one."""
        address = service.resolve(selection)
        await service.roll_back(address, version)
        return await service.describe(address)

    @routes.post("/v1/states/remove", tags=["state"])
    async def remove_state(selection: Selected) -> NamedStateView:
        """Delete all versions of a named state."""
        address = service.resolve(selection)
        await service.remove(address)
        return await service.describe(address)


def add_claim_route(routes: Routes, service: NamedService, claims: NameClaims) -> None:
    @routes.post("/v1/states/claim", tags=["state"])
    async def claim_name(body: NameClaimRequest) -> NameClaimView:
        """Give the name of a command's state or schedule to its project. Fail if another project has it."""
        return await claims.claim(service.resolve(Selection(body.name)), body)


async def _read_in_thread(chunks: Iterator[bytes]) -> AsyncGenerator[bytes]:
    while chunk := await trio.to_thread.run_sync(lambda: next(chunks, b"")):
        yield chunk
