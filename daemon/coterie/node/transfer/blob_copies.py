"""Copies the blobs of an automatic run or a registration to a second member before it is recorded.

Members normally fetch the blobs once they see the run. If its submitter failed in between, no member could start the
run, and none would submit it again, because its trigger already has a run.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.node.ports.network import MemberStreams, Unreachable
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.encoding import Cid, blob_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries

COPY_SERVICE: Final = "copy"
COPY_S_MAX: Final = 10.0
"""How long a run waits for the copy. It is then recorded anyway."""
MEMBERS_ASKED_MAX: Final = 3
REQUEST_BYTES_MAX: Final = 256
_COPIED: Final = b"\n"

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class BlobCopier:
    """Both ends of the `copy` service.

    `list_workers` returns the other connected members that run jobs, and `accepts` whether this machine stores the runs
    of a member.
    """

    streams: MemberStreams
    fetcher: BlobFetcher
    list_workers: Callable[[], Sequence[PeerId]]
    accepts: Callable[[PeerId], bool]

    async def copy(self, blobs: Sequence[Cid]) -> None:
        """Return once one member has the blobs, none can store them, or COPY_S_MAX has passed."""
        with trio.move_on_after(COPY_S_MAX):
            async with trio.open_nursery() as nursery:
                for member in self.list_workers()[:MEMBERS_ASKED_MAX]:
                    nursery.start_soon(self._ask, member, blobs, nursery.cancel_scope)

    async def _ask(self, member: PeerId, blobs: Sequence[Cid], requests: trio.CancelScope) -> None:
        try:
            async with self.streams.connect(member, COPY_SERVICE) as stream:
                await stream.send_all(" ".join(blobs).encode() + b"\n")
                if await stream.receive_some() == _COPIED:
                    requests.cancel()
        except (Unreachable, trio.BrokenResourceError) as error:
            log.debug("blobs not copied", peer=member, reason=str(error))

    async def handle_stream(self, member: PeerId, stream: trio.abc.HalfCloseableStream) -> None:
        """Fetch the blobs that a member names, at the expense of its quota, and confirm that."""
        if not self.accepts(member):
            return
        line = b""
        with trio.move_on_after(COPY_S_MAX):
            while not line.endswith(b"\n") and len(line) <= REQUEST_BYTES_MAX and (data := await stream.receive_some()):
                line += data
        if not line.endswith(b"\n") or len(line) > REQUEST_BYTES_MAX:
            return
        try:
            blobs = [blob_cid_from_text_untrusted(text) for text in line.decode(errors="replace").split()]
            await self.fetcher.require(blobs, (member,), member=member)
        except (BadMessage, UserError) as error:
            log.debug("blobs not copied", peer=member, reason=str(error))
        else:
            await stream.send_all(_COPIED)


def build_copier(
    replica: ReplicaQueries, streams: MemberStreams, connected: Callable[[], Collection[PeerId]], fetcher: BlobFetcher
) -> BlobCopier:
    """Return a copier that stores blobs only where they would be replicated anyway."""

    def list_workers() -> list[PeerId]:
        members, peers = replica.members, connected()
        workers = [peer for peer in members.find_permanent_workers() if peer in peers and members.is_online(peer)]
        workers = list(filter(replica.capacity.fitness.is_fit, workers))
        return list(filter(replica.capacity.get_slots, workers)) or workers

    def accepts(member: PeerId) -> bool:
        return replica.local.may("work") and replica.members.may(member, "submit")

    return BlobCopier(streams, fetcher, list_workers, accepts)
