"""One pause of a job: serves the requests of `formats.debug_protocol` until the job resumes."""

import io
import shlex
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from coterie.actions.runner.debug.checkouts import Checkouts
from coterie.actions.runner.debug.shell_session import ShellSession
from coterie.actions.runner.debug.step_environment import StepEnvironment
from coterie.actions.runner.jobs.job_state import JobRuntimeState
from coterie.formats.debug_protocol import (
    CHOICES,
    DATA_BYTES_MAX,
    LOG_PREFIX,
    Data,
    DebugChannel,
    Describe,
    Ended,
    EndOfData,
    ErrorData,
    Exited,
    Message,
    OpenShell,
    Pause,
    Refused,
    Request,
    Resume,
    Resumed,
    RunCommand,
    SessionEnded,
    build_unexpected_error,
    unwrap_errors,
)
from coterie.formats.humanize import truncate
from coterie.formats.lines import LineSplitter
from coterie.sandbox.isolation.command_streams import Endpoint, open_pipes
from coterie.source.manifest import MANIFEST_BYTES_MAX, encode_manifest
from coterie.source.work_tree import BYTES_MAX
from coterie.system.disk import translate_disk_errors
from coterie_protocols.errors import BadMessage, UserError

REQUESTS_MAX: Final = 16
REQUEST_S_MAX: Final = 30.0
"""How long a client has to send its request."""
REPLY_S_MAX: Final = 5.0
"""How long the last message of a request waits for a client that does not read."""
WORKFLOW_BYTES_MAX: Final = 4 * 1024 * 1024
LOGGED_CHARS_MAX: Final = 500


class PausedStep:
    """A job that is paused at a step (ports.debugger.PausedJob).

    `edit_workflow` applies a new text of the workflow and returns notes. After `run`, `choice` is the user's choice,
    or empty if there was none, and `end_reason` explains why the pause ended.
    """

    def __init__(
        self,
        job: JobRuntimeState,
        pause: Pause,
        environment: StepEnvironment,
        checkouts: Checkouts,
        edit_workflow: Callable[[str], list[str]],
        nursery: trio.Nursery,
    ) -> None:
        self._job = job
        self._pause = pause
        self._environment = environment
        self._checkouts = checkouts
        self._edit_workflow = edit_workflow
        self._nursery = nursery
        self._expires_at = trio.current_time() + pause.remaining_s
        self._shell: ShellSession | None = None
        self._requests: dict[trio.CancelScope, trio.Event] = {}
        self._resume_lock = trio.Lock()
        self._ended = trio.Event()
        self.choice = self.end_reason = ""

    def describe(self) -> Pause:
        return replace(self._pause, remaining_s=max(0, round(self._expires_at - trio.current_time())))

    def abandon(self, reason: str) -> None:
        if not self._ended.is_set():
            self.end_reason = reason
            self._ended.set()

    async def run(self) -> None:
        """Wait until the pause ends. Then, or on cancellation, end the requests that are still in progress."""
        try:
            with trio.move_on_at(self._expires_at):
                await self._ended.wait()
            self.abandon("the time limit for a paused job has passed")
        finally:
            self.abandon("the job was cancelled")
            requests = dict(self._requests)
            for scope in requests:
                scope.cancel()
            with trio.CancelScope(shield=True):  # their commands must not overlap with the job's next step
                for finished in requests.values():
                    await finished.wait()

    async def serve(self, stream: trio.abc.Stream, admit: Callable[[Request], None]) -> None:
        channel, reply = DebugChannel(stream), None
        scope, finished = trio.CancelScope(), trio.Event()
        self._requests[scope] = finished
        try:
            with scope:
                reply = await self._try_request(channel, admit)
            with trio.move_on_after(REPLY_S_MAX), suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await channel.send(reply or Ended(self.end_reason))
        finally:
            del self._requests[scope]
            finished.set()

    async def _try_request(self, channel: DebugChannel, admit: Callable[[Request], None]) -> Message:
        """Serve a request and return its last message."""
        try:
            with unwrap_errors():
                return await self._handle_request(channel, admit)
        except SessionEnded as error:
            return Ended(error.message)
        except UserError as error:
            return Refused(self._job.masker.mask(error.message), error.hint)
        except (BadMessage, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError) as error:
            return Refused(str(error) or "timed out waiting for the request")

    async def _handle_request(self, channel: DebugChannel, admit: Callable[[Request], None]) -> Message:
        with trio.fail_after(REQUEST_S_MAX):
            request = await channel.receive()
        if not isinstance(request, Request):
            raise build_unexpected_error(request)
        if self._ended.is_set():
            raise SessionEnded(self.end_reason)
        if len(self._requests) > REQUESTS_MAX:
            raise UserError(f"the job is already serving {REQUESTS_MAX} requests", "wait for one of them to finish")
        if isinstance(request, RunCommand):  # the audit log records the command
            admit(RunCommand(tuple(map(self._job.masker.mask, request.argv)), request.masked))
        else:
            admit(request)
        match request:
            case Describe():
                return self.describe()
            case OpenShell():
                return await self._open_shell(channel, request)
            case RunCommand():
                return await self._run_command(channel, request)
            case Resume():
                return await self._resume(channel, request)

    async def _open_shell(self, channel: DebugChannel, request: OpenShell) -> Exited:
        shell = self._shell
        if request.session and (shell is None or shell.id != request.session):
            raise SessionEnded("the shell has ended")
        if shell is None or (shell.result is not None and not request.session):
            shell = self._shell = ShellSession()
            self._job.write(f"{LOG_PREFIX}opened a shell.")
            self._nursery.start_soon(shell.run, request, self._environment.run_shell)
        return await shell.attach(channel, request)

    async def _run_command(self, channel: DebugChannel, request: RunCommand) -> Exited:
        if not request.argv:
            raise UserError("the command is empty")
        text = " ".join(shlex.join(map(self._job.masker.mask, request.argv)).splitlines())
        self._job.write(f"{LOG_PREFIX}ran {truncate(text, LOGGED_CHARS_MAX)}")
        forward = self._forward_masked_output if request.masked else _forward_output
        with open_pipes() as pipes:
            async with trio.open_nursery() as reader:
                reader.start_soon(_forward_input, channel, pipes.stdin)
                async with trio.open_nursery() as writers:
                    writers.start_soon(forward, pipes.stdout, lambda data: channel.send(Data(data)))
                    writers.start_soon(forward, pipes.stderr, lambda data: channel.send(ErrorData(data)))
                    code = await self._environment.run(request.argv, pipes.streams)
                    pipes.stdout.stop_waiting()
                    pipes.stderr.stop_waiting()
                reader.cancel_scope.cancel()
        return Exited(code)

    async def _forward_masked_output(self, pipe: Endpoint, send: Callable[[bytes], Awaitable[None]]) -> None:
        masker, is_open = self._job.masker, True
        splitter = LineSplitter(split_policy=masker)
        while is_open:
            is_open = bool(data := await pipe.read())
            lines = splitter.feed(data) if is_open else splitter.finish()
            masked = "".join(f"{masker.mask(line)}\n" for line in lines).encode()
            for start in range(0, len(masked), DATA_BYTES_MAX):
                await send(masked[start : start + DATA_BYTES_MAX])

    async def _resume(self, channel: DebugChannel, request: Resume) -> Resumed:
        if request.choice not in CHOICES:
            raise UserError(f"cannot resume a job with {request.choice!r}", f"use one of: {', '.join(CHOICES)}")
        if self._resume_lock.locked() and request.with_changes:
            raise UserError("another client is already copying its changes into the job", "wait for it to finish")
        notes: list[str] = []
        if request.with_changes:
            async with self._resume_lock:
                notes = [self._job.masker.mask(note) for note in await self._receive_changes(channel)]
        if self._ended.is_set():
            raise SessionEnded(self.end_reason)
        for note in notes:
            self._job.write(f"{LOG_PREFIX}{' '.join(note.splitlines())}")
        self.choice = request.choice
        self.abandon(f"a user chose to {request.choice} the step")
        return Resumed(tuple(notes))

    async def _receive_changes(self, channel: DebugChannel) -> list[str]:
        manifest = await trio.to_thread.run_sync(encode_manifest, self._checkouts.merge_manifests())
        await channel.send_file(io.BytesIO(manifest))
        work_dir = self._job.config.workspace.root.parent  # out of the job's reach
        with translate_disk_errors(work_dir), TemporaryDirectory(prefix="changes-", dir=work_dir) as directory:
            changes, archive, workflow = Path(directory, "manifest"), Path(directory, "archive"), bytearray()
            for path, bytes_max in ((changes, MANIFEST_BYTES_MAX), (archive, BYTES_MAX)):
                with path.open("wb") as file:
                    await channel.receive_file(file.write, bytes_max)
            await channel.receive_file(workflow.extend, WORKFLOW_BYTES_MAX)
            notes = await self._checkouts.apply(changes, archive)
        return [*notes, *self._edit_workflow(workflow.decode("utf-8", "replace"))]


async def _forward_input(channel: DebugChannel, pipe: Endpoint) -> None:
    """Copy the client's input to the command, and keep reading afterward in order to notice a disconnection."""
    while True:
        match frame := await channel.receive():
            case Data(content):
                await pipe.write(content)
            case EndOfData():
                pipe.close()
            case _:
                raise build_unexpected_error(frame)


async def _forward_output(pipe: Endpoint, send: Callable[[bytes], Awaitable[None]]) -> None:
    while data := await pipe.read():
        await send(data)
