"""Limits the `fetch` requests of the temporary members that may not read every file."""

from collections.abc import AsyncIterator, Callable, Container
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

from coterie.node.ports.network import Serve
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import PeerId, RunId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.sync.requests import LogRequest, decode_request_untrusted


@dataclass(frozen=True, slots=True)
class RestrictedFetches:
    """A `Serve` that passes the permitted requests on to `serve`.

    `list_series` returns the series to which a blob is attached, and `list_image_blobs` the files of the coterie's job
    images, which belong to no run. `may_read_input` admits the blobs that only the index of a run names.
    """

    serve: Serve
    replica: ReplicaQueries
    list_series: Callable[[Cid], Container[RunId]] = lambda _: ()
    list_image_blobs: Callable[[], Container[str]] = tuple
    may_read_input: Callable[[PeerId, Cid], bool] = lambda _peer, _blob: False

    def __call__(self, peer: PeerId, data: bytes) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        if not self.replica.capacity.file_access.may_read_all(peer):
            request = decode_request_untrusted(data)
            if isinstance(request, LogRequest) or not self._may_read(peer, request.blob):
                raise BadMessage("a temporary machine does not get this file")
        return self.serve(peer, data)

    def _may_read(self, peer: PeerId, blob: Cid) -> bool:
        access = self.replica.capacity.file_access
        if access.may_read_blob(peer, blob, self.list_series(blob)):
            return True
        return self.may_read_input(peer, blob) or blob in self.list_image_blobs()
