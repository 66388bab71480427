"""Finds the blob of a submission's source tree."""

from pathlib import Path

import trio

from coterie.cluster.requests import SubmitRequest
from coterie.cluster.shared_blobs import parse_user_cid
from coterie.node.ports.blobs import Blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError


async def store_source(blobs: Blobs, request: SubmitRequest, upload: Path | None) -> Cid | None:
    """Return the source tree of a request, after storing it if it is an `upload`. May raise UserError."""
    if request.stored_source is None:
        return None if upload is None else await trio.to_thread.run_sync(blobs.put_file, upload)
    if upload is not None:
        raise UserError("the request has two source trees", "set either `source` or `stored_source`")
    cid = parse_user_cid(request.stored_source)
    if not blobs.touch(cid):
        raise UserError(f"the source tree {cid} is not on this machine", "submit again, to upload it")
    return cid
