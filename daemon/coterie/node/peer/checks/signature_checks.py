"""The daemon's client for the verifier: submits frames on arrival and collects the results when they are processed.

Signatures are a third of the cost of handling an event. Threads do not help, because each check releases the GIL for
about 50 us and then waits to reacquire it. The daemon never waits for the verifier. The core verifies any frame whose
result is not ready, so a slow or dead verifier only costs time.
"""

import socket
import subprocess
import sys
from typing import Final

import structlog
import trio

from coterie.node.peer.checks import checker
from coterie.node.peer.checks.checker import NUMBER_BYTES
from coterie_protocols.clock.event import NO_VERIFIED_SIGNATURES, VerifiedSignatures
from coterie_protocols.sync.messages import EVENTS_PER_FRAME_MAX

DIGEST_BYTES: Final = 32
RESPONSE_BYTES_MAX: Final = NUMBER_BYTES + DIGEST_BYTES * EVENTS_PER_FRAME_MAX
EXIT_TIMEOUT_S: Final = 1.0
RETRY_S: Final = 30.0
FRAMES_BEFORE_START: Final = 4
"""The number of large frames that must arrive before the verifier is started.

Starting the verifier costs as much as verifying about 30 frames. That would delay a reconnecting peer that missed only
one or two frames. Until it has started, the daemon verifies the frames itself.
"""

log = structlog.get_logger(__name__)


class SubprocessVerifier:
    """A signature verifier that runs in a subprocess, which is started on demand."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        self._start_requested = trio.Event()
        self._skipped_frames = 0
        self._last_request_id = 0
        self._request_ids: dict[int, int] = {}
        """The request ID of each queued frame, by the frame's `id()`."""
        self._unsent: dict[int, bytes] = {}
        self._results: dict[int, VerifiedSignatures] = {}

    async def run(self) -> None:
        """Start the subprocess whenever it is needed and let it exit when idle, until cancelled."""
        while True:
            await self._start_requested.wait()
            parent_socket, child_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            parent_socket.setblocking(False)
            try:
                with parent_socket, child_socket:
                    await self._serve(parent_socket, child_socket)
            except OSError as error:  # the machine cannot start another process
                log.warning("cannot start the signature verifier; verifying in the daemon", reason=str(error))
                await trio.sleep(RETRY_S)
            self._start_requested, self._skipped_frames = trio.Event(), 0

    async def _serve(self, parent_socket: socket.socket, child_socket: socket.socket) -> None:
        command = [sys.executable, "-P", "-m", checker.__name__]
        process = await trio.lowlevel.open_process(command, stdin=child_socket, stdout=subprocess.DEVNULL)
        child_socket.close()
        self._socket = parent_socket
        try:
            await process.wait()
        finally:
            self._reset()
            parent_socket.close()
            with trio.CancelScope(deadline=trio.current_time() + EXIT_TIMEOUT_S, shield=True):
                await process.wait()

    def _reset(self) -> None:
        self._socket = None
        for table in (self._request_ids, self._unsent, self._results):
            table.clear()

    def offer(self, frame: bytes) -> None:
        """Submit a queued frame of events for verification."""
        if self._socket is None:
            self._skipped_frames += 1
            if self._skipped_frames >= FRAMES_BEFORE_START:
                self._start_requested.set()
            return
        self._last_request_id += 1
        self._request_ids[id(frame)] = self._last_request_id
        self._unsent[self._last_request_id] = frame
        self._send_requests(self._socket)

    def get_result(self, frame: bytes) -> VerifiedSignatures:
        """Return the verification result for a frame that is about to be processed, if it is ready."""
        request_id = self._request_ids.get(id(frame))
        if self._socket is None or request_id is None:
            return NO_VERIFIED_SIGNATURES
        self._collect(self._socket)
        del self._request_ids[id(frame)]
        self._unsent.pop(request_id, None)
        self._send_requests(self._socket)
        return self._results.pop(request_id, NO_VERIFIED_SIGNATURES)

    def _send_requests(self, connection: socket.socket) -> None:
        """Send as many requests as the socket accepts."""
        for request_id, frame in [*self._unsent.items()]:
            try:
                connection.send(request_id.to_bytes(NUMBER_BYTES, "big") + frame)
            except OSError:  # the verifier is busy or has just exited
                return
            del self._unsent[request_id]

    def _collect(self, connection: socket.socket) -> None:
        """Read the available responses, discarding those for frames that have already been processed."""
        pending_ids = set(self._request_ids.values())
        while True:
            try:
                response = connection.recv(RESPONSE_BYTES_MAX)
            except OSError:
                return
            if not response:
                return
            request_id, digests = int.from_bytes(response[:NUMBER_BYTES], "big"), response[NUMBER_BYTES:]
            if request_id in pending_ids:
                split_digests = (
                    digests[offset : offset + DIGEST_BYTES] for offset in range(0, len(digests), DIGEST_BYTES)
                )
                self._results[request_id] = VerifiedSignatures(frozenset(split_digests))
