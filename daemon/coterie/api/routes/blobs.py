"""The routes for `coterie blob`, which store and retrieve files by CID."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Annotated, Final, Literal

from fastapi import Query, Request
from pydantic import Field

from coterie.api.routing import Routes
from coterie.api.streams import StreamResponse
from coterie.api.uploads import open_body
from coterie.client.calls.connection import SIZE_HEADER
from coterie.cluster.shared_blobs import SharedBlobs

BLOBS_PATH: Final = "/v1/blobs"


@dataclass(frozen=True, slots=True)
class BlobView:
    """A file that is stored on this machine."""

    cid: str
    size_bytes: int
    schema: Literal["coterie.blob/1"] = "coterie.blob/1"


@dataclass(frozen=True, slots=True)
class RemoveBody:
    """The CID of the file to remove."""

    cid: Annotated[str, Field(max_length=256)]


def add_blob_routes(routes: Routes, blobs: SharedBlobs) -> None:
    @routes.post(BLOBS_PATH, streams_body=True, status=201)
    async def put(request: Request) -> BlobView:
        """Store the request body as a blob, and return its CID."""
        async with open_body(request) as chunks:
            return BlobView(*await blobs.add(chunks))

    @routes.post(f"{BLOBS_PATH}/remove")
    async def remove(body: RemoveBody) -> BlobView:
        """Remove a file that was added with `coterie blob put`."""
        return BlobView(*await blobs.remove(body.cid))

    @routes.post("/v1/sources/find")
    async def find_source(cid: Annotated[str, Query(max_length=256)]) -> BlobView:
        """Check that this machine has an intact source tree, which a submission can then name as `stored_source`."""
        return BlobView(*await blobs.find(cid))

    @routes.get(f"{BLOBS_PATH}/{{cid:path}}", media_type="application/octet-stream")
    async def get(cid: str, source: str | None = None) -> StreamResponse:
        """Download a file from this machine, from another one, or from the IPFS node `source`.

        The coterie-blob-bytes header contains the size, if it is known.
        """

        @asynccontextmanager
        async def download() -> AsyncGenerator[AsyncIterator[bytes]]:
            async with blobs.get(cid, source) as file:
                if file.size_bytes is not None:
                    response.headers[SIZE_HEADER] = str(file.size_bytes)
                yield file.chunks

        response = StreamResponse(download, "application/octet-stream")
        return response
