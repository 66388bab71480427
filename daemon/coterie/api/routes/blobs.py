"""The routes for `coterie blob`, which store and retrieve files by CID."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from typing import Annotated, Final, Literal

from fastapi import APIRouter, Request
from pydantic import Field
from starlette.responses import Response

from coterie.api.responses import build_json_response, describe_response
from coterie.api.streams import StreamResponse
from coterie.api.uploads import read_with_timeout
from coterie.client.calls.client import SIZE_HEADER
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


def build_blob_router(blobs: SharedBlobs) -> APIRouter:
    """Create the routes under /v1/blobs."""
    router = APIRouter()

    @router.post(BLOBS_PATH, **describe_response(BlobView, 201))
    async def put(request: Request) -> Response:
        """Store the request body as a blob, and return its CID."""
        async with aclosing(request.stream()) as request_stream, aclosing(read_with_timeout(request_stream)) as chunks:
            return build_json_response(BlobView(*await blobs.add(chunks)), 201)

    @router.post(f"{BLOBS_PATH}/remove", **describe_response(BlobView))
    async def remove(body: RemoveBody) -> Response:
        """Remove a file that was added with `coterie blob put`."""
        return build_json_response(BlobView(*await blobs.remove(body.cid)))

    @router.get(
        f"{BLOBS_PATH}/{{cid:path}}",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {"application/octet-stream": {}}}},
    )
    async def get(cid: str, source: str | None = None) -> StreamResponse:
        """Download a file from this machine, from a member, or from the IPFS node `source`.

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

    return router
