"""Shares the progress of running lists over streams, so that it writes no events. See SPEC.md section 10."""

from dataclasses import dataclass, replace
from typing import Annotated, Final

import structlog
import trio
from pydantic import AfterValidator, TypeAdapter, ValidationError

from coterie.formats.map_progress import FAILURES_MAX, REPORT_INTERVAL_S, TEXT_CHARS_MAX, TIME_MS_MAX, BatchProgress
from coterie.node.interface import Node
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import PeerId, RunId

PROGRESS_SERVICE: Final = "progress"
MESSAGE_BYTES_MAX: Final = 4 * 1024 * 1024
SEND_S_MAX: Final = 5.0
STREAMS_PER_S_MAX: Final = 2.0
"""In a large coterie, this makes reports less frequent."""
REMEMBERED_REPORTS_MAX: Final = 2048
COUNT_MAX: Final = 2**31
PROGRESS_BYTES_MAX: Final = 512 * 1024
_UNCHECKED: Final = TypeAdapter(BatchProgress)

log = structlog.get_logger(__name__)


def _check_bounds(progress: BatchProgress) -> BatchProgress:
    numbers: tuple[int, ...] = (progress.done, progress.failed, progress.restored, progress.total)
    numbers += tuple(item.index for item in progress.failures)
    numbers += tuple(group.count for group in progress.errors)
    numbers += tuple(number for share in progress.machines for number in (share.done, share.failed, share.running))
    numbers += tuple(count for _, count in progress.history)
    times = [time for share in progress.machines for time in (share.first_ms, share.last_ms)]
    times += (time for time, _ in progress.history)
    if not all(0 <= time <= TIME_MS_MAX for time in times) or not all(group.examples for group in progress.errors):
        raise ValueError("a time is out of range, or an error has no item")
    if not all(0 <= number <= COUNT_MAX for number in numbers) or not 0 <= (progress.output_bytes or 0) < 2**63:
        raise ValueError("a number is out of range")
    failures = (
        replace(item, input=item.input[:TEXT_CHARS_MAX], error=item.error[:TEXT_CHARS_MAX])
        for item in progress.failures[:FAILURES_MAX]
    )
    progress = replace(progress, failures=tuple(failures))
    if len(_UNCHECKED.dump_json(progress)) > PROGRESS_BYTES_MAX:
        raise ValueError("it is too long")
    return progress


BoundedProgress = Annotated[BatchProgress, AfterValidator(_check_bounds)]


@dataclass(frozen=True, slots=True)
class Report:
    run: RunId
    task: str
    claim: Cid
    progress: BoundedProgress


_REPORTS: Final = TypeAdapter(list[Report])


async def receive_message(stream: trio.abc.ReceiveStream) -> bytes:
    """Read to the end of the stream. Raise BadMessage if there is too much."""
    message = bytearray()
    async for data in stream:
        message += data
        if len(message) > MESSAGE_BYTES_MAX:
            raise BadMessage("the message is too long")
    return bytes(message)


class ProgressBoard:
    """The last report of each dispatcher. Reports can be lost, and nothing but views depends on them."""

    def __init__(self, node: Node, streams: MemberStreams) -> None:
        self._node = node
        self._streams = streams
        self._latest = BoundedCache[tuple[str, str], BatchProgress](REMEMBERED_REPORTS_MAX)
        self._unsent: dict[Cid, Report] = {}
        self._has_unsent = trio.Event()

    def get(self, run: str, task: str) -> BatchProgress | None:
        return self._latest.get((run, task))

    def publish(self, report: Report) -> None:
        """Record the report of a job on this machine."""
        self._record(self._node.me, report)
        self._unsent[report.claim] = report
        self._has_unsent.set()

    def _record(self, sender: PeerId, report: Report) -> None:
        run = self._node.runs.get(report.run)
        if run is None or report.task not in run.specs:
            return
        claim = self._node.runs.get_task_state(run, report.task).claim
        if claim is None or claim.cid != report.claim or claim.author != sender:
            return
        if self.get(report.run, report.task) != report.progress:
            self._latest.put((report.run, report.task), report.progress)
            self._node.changes.notify(report.run)

    async def share_periodically(self) -> None:
        members = self._node.members
        while True:
            await self._has_unsent.wait()
            self._has_unsent = trio.Event()
            message = _REPORTS.dump_json(list(self._unsent.values()))
            self._unsent.clear()
            # A report quotes the items that have failed, and their errors.
            receivers = {member for member in members.online if not members.lacks_privilege(member, "files")}
            async with trio.open_nursery() as nursery:
                for member in sorted(receivers - {self._node.me}):
                    nursery.start_soon(self._send, member, message)
                await trio.sleep(max(REPORT_INTERVAL_S, len(receivers) / STREAMS_PER_S_MAX))

    async def _send(self, member: PeerId, message: bytes) -> None:
        try:
            with trio.fail_after(SEND_S_MAX):
                async with self._streams.connect(member, PROGRESS_SERVICE) as stream:
                    await stream.send_all(message)
                    await stream.send_eof()
                    await stream.receive_some()  # closing it earlier could discard the message
        except (Unreachable, trio.TooSlowError, trio.BrokenResourceError) as error:
            log.debug("cannot send progress", peer=member, reason=str(error))

    async def handle_stream(self, member: PeerId, stream: trio.abc.HalfCloseableStream) -> None:
        try:
            with trio.fail_after(SEND_S_MAX):
                for report in _REPORTS.validate_json(await receive_message(stream)):
                    self._record(member, report)
                await stream.send_eof()
        except (BadMessage, ValidationError, trio.TooSlowError, trio.BrokenResourceError) as error:
            log.debug("cannot receive progress", peer=member, reason=str(error))
