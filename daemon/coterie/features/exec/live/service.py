"""Passes the standard output of a running command from the machine that holds its claim to any other member."""

import struct
from base64 import b64encode
from dataclasses import dataclass
from typing import Annotated, Final, Literal

import structlog
import trio
from pydantic import Field, TypeAdapter, ValidationError

from coterie.actions.runner.built_in.action import ActionCall
from coterie.actions.runner.jobs.feature_actions import FeatureAction, RunningJob
from coterie.features.exec.invocation import STEP
from coterie.features.exec.live.job_files import Piece, read_piece
from coterie.features.maps.progress import receive_message
from coterie.formats.checked_secrets import CheckedSecrets
from coterie.node.interface import Node
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie.sandbox.workspace import Workspace
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.runs.run import Run

STDOUT_SERVICE: Final = "exec-stdout"
EXCHANGE_S_MAX: Final = 10.0
CONCURRENT_REQUESTS_MAX: Final = 4
"""All services share the streams to a member, and a preview must not crowd out the others."""
CONCURRENT_READS_MAX: Final = 2
OFFSET_MAX: Final = 2**62
_TRY_NUMBER: Final = struct.Struct(">I")

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class LiveOutputView:
    """The bytes that follow an offset in a running command's standard output, in Base64.

    Offsets count within one `source`, which changes when the command starts again. Without data, it is empty if the
    machine cannot be asked now. The run may later accept other output.
    """

    source: str
    data: str
    schema: Literal["coterie.live-output/1"] = "coterie.live-output/1"


@dataclass(frozen=True, slots=True)
class _Request:
    claim: Cid
    offset: Annotated[int, Field(ge=0, le=OFFSET_MAX)]


@dataclass(frozen=True, slots=True)
class _Command:
    workspace: Workspace
    secrets: CheckedSecrets | None

    def is_readable_by(self, member: PeerId) -> bool:
        return self.secrets is None or member == self.secrets.submitter


_REQUEST: Final = TypeAdapter(_Request)
_NOTHING: Final = LiveOutputView("", "")


class LiveOutputService:
    """Every member with the privilege `files` may read the output, as it may fetch the artifact that will contain it.

    If the command's secrets are checked, only its submitter may, because the output can turn out to contain one.
    """

    def __init__(self, node: Node, streams: MemberStreams) -> None:
        self._node = node
        self._streams = streams
        self._commands: dict[Cid, _Command] = {}
        """Those that run on this machine, by claim."""
        self._requests = trio.CapacityLimiter(CONCURRENT_REQUESTS_MAX)
        self._reads = trio.CapacityLimiter(CONCURRENT_READS_MAX)

    async def run_step(self, engine_step: FeatureAction, call: ActionCall, job: RunningJob) -> None:
        """Run the step that precedes the command in the workflows of every release, and note the job's workspace."""
        claim = job.attempt.claim
        if job.attempt.task == STEP:
            self._commands[claim] = _Command(call.workspace, CheckedSecrets.read(call.variables))
            job.cleanup.callback(self._commands.pop, claim, None)
        await engine_step(call, job)

    async def read(self, run: Run, offset: int) -> LiveOutputView:
        claim = self._node.runs.get_task_state(run, STEP).claim
        if claim is None:
            return _NOTHING
        request = _Request(claim.cid, offset)
        if claim.author == self._node.me:
            piece = await self._read_here(self._node.me, request)
        else:
            piece = await self._ask(claim.author, request)
        if piece is None:
            return _NOTHING
        return LiveOutputView(f"{claim.cid}/{piece.try_number}", b64encode(piece.data).decode())

    async def _read_here(self, reader: PeerId, request: _Request) -> Piece | None:
        command = self._commands.get(request.claim)
        if command is None or not command.is_readable_by(reader):
            return None
        piece = await trio.to_thread.run_sync(
            read_piece, command.workspace, request.offset, limiter=self._reads, abandon_on_cancel=True
        )
        if request.claim not in self._commands:  # the next job may already have had the same directory
            return None
        return piece

    async def _ask(self, member: PeerId, request: _Request) -> Piece | None:
        try:
            with trio.fail_after(EXCHANGE_S_MAX):
                async with self._requests, self._streams.connect(member, STDOUT_SERVICE) as stream:
                    await stream.send_all(_REQUEST.dump_json(request))
                    await stream.send_eof()
                    answer = await receive_message(stream)
        except (BadMessage, Unreachable, trio.TooSlowError, trio.BrokenResourceError) as error:
            log.debug("cannot read a command's output", peer=member, reason=str(error))
            return None
        if len(answer) < _TRY_NUMBER.size:
            return None
        return Piece(_TRY_NUMBER.unpack_from(answer)[0], answer[_TRY_NUMBER.size :])

    async def handle_stream(self, member: PeerId, stream: trio.abc.HalfCloseableStream) -> None:
        if self._node.members.lacks_privilege(member, "files"):
            return
        try:
            with trio.fail_after(EXCHANGE_S_MAX):
                piece = await self._read_here(member, _REQUEST.validate_json(await receive_message(stream)))
                if piece is not None:
                    await stream.send_all(_TRY_NUMBER.pack(piece.try_number) + piece.data)
                await stream.send_eof()
        except (BadMessage, ValidationError, trio.TooSlowError, trio.BrokenResourceError) as error:
            log.debug("cannot send a command's output", peer=member, reason=str(error))
