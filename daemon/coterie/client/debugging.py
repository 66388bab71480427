"""The client side of `formats.debug_protocol`."""

import io
import re
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from coterie.formats.debug_protocol import (
    DATA_BYTES_MAX,
    Data,
    DebugChannel,
    Describe,
    EndOfData,
    ErrorData,
    Exited,
    Pause,
    Request,
    Resume,
    Resumed,
    RunCommand,
    build_unexpected_error,
    unwrap_errors,
)
from coterie.source.manifest import (
    DELETED,
    MANIFEST_BYTES_MAX,
    Manifest,
    build_manifest,
    compare_manifests,
    decode_manifest_untrusted,
    encode_manifest,
)
from coterie.source.tree import pack_files
from coterie.source.value_files import find_value_files, is_default_value_file
from coterie.system.input_files import read_workflow_in_tree, read_workflow_text
from coterie_protocols.errors import BadMessage, TryLater, UserError

Connector = Callable[[], AbstractAsyncContextManager[trio.abc.Stream]]
SMALL_CHANGE_FILES: Final = 20
"""How many files may always be added or deleted, however small the source tree is."""
_JOBS_KEY: Final = re.compile(r"""^[\s{]*["']?jobs["']?\s*:""", re.MULTILINE)


class DebugClient:
    """Makes requests to one paused job. `connect` opens a new stream to the job.

    `value_files` hold secrets or variables, and are never sent. `workflow_files` locates workflows by name, and is
    needed only for those outside the work tree.

    The methods raise TryLater if the connection fails, SessionEnded if the pause ends, and UserError otherwise.
    """

    def __init__(
        self, connect: Connector, value_files: Collection[Path] = (), workflow_files: Mapping[str, Path] | None = None
    ) -> None:
        self._connect = connect
        self._value_files = value_files
        self._workflow_files = workflow_files or {}

    @asynccontextmanager
    async def open_request(self, request: Request) -> AsyncGenerator[DebugChannel]:
        """Send a request and yield its channel."""
        try:
            with unwrap_errors():
                async with self._connect() as stream:
                    channel = DebugChannel(stream)
                    await channel.send(request)
                    yield channel
        except (trio.BrokenResourceError, ConnectionError) as error:
            raise TryLater(f"lost the connection to the job: {error}", "try again") from None
        except BadMessage as error:
            raise UserError(f"the job sent an invalid reply: {error}") from None

    async def describe(self) -> Pause:
        async with self.open_request(Describe()) as channel:
            return await channel.expect(Pause)

    async def run_command(
        self,
        argv: Sequence[str],
        on_output: Callable[[bytes], object],
        on_error: Callable[[bytes], object],
        stdin: AsyncIterable[bytes] | None = None,
        masked: bool = False,
    ) -> int:
        """Run a command in the job and return its exit code. Cancellation interrupts the command."""
        async with self.open_request(RunCommand(tuple(argv), masked)) as channel, trio.open_nursery() as nursery:
            nursery.start_soon(_send_input, channel, stdin)
            while isinstance(frame := await channel.receive(), Data | ErrorData):
                (on_output if isinstance(frame, Data) else on_error)(frame.content)
            nursery.cancel_scope.cancel()
        if not isinstance(frame, Exited):
            raise UserError(f"the job sent an invalid reply: {build_unexpected_error(frame)}")
        return frame.code

    async def resume(self, choice: str, tree: Path | None = None) -> tuple[str, ...]:
        """Resume the job, and return notes for the user. Unless it is to fail, first copy the changes in `tree`."""
        if tree is None or choice == "fail":
            async with self.open_request(Resume(choice)) as channel:
                return (await channel.expect(Resumed)).notes
        workflow = self._read_workflow(tree, (await self.describe()).workflow)
        async with self.open_request(Resume(choice, with_changes=True)) as channel:
            encoded = bytearray()
            await channel.receive_file(encoded.extend, MANIFEST_BYTES_MAX)
            with TemporaryDirectory(prefix="coterie-changes-") as directory:
                archive, theirs = Path(directory, "changes.tar"), decode_manifest_untrusted(bytes(encoded))
                changes, skipped = await trio.to_thread.run_sync(self._pack_changes, tree, theirs, archive)
                await channel.send_file(io.BytesIO(encode_manifest(changes)))
                async with await trio.open_file(archive, "rb") as file:
                    await channel.send_file(file.wrapped)
            await channel.send_file(io.BytesIO(workflow.encode()))
            return (*(await channel.expect(Resumed)).notes, *(f"Not copied: {name}" for name in skipped))

    def _pack_changes(self, tree: Path, theirs: Manifest, archive: Path) -> tuple[Manifest, Sequence[str]]:
        """Write the files that differ from the job's to `archive`. Return the changes and the paths left out."""
        changes = compare_manifests(theirs, build_manifest(tree)) if theirs else {}
        defaults = list(filter(is_default_value_file, changes))  # also those that only the job has
        for name in (*defaults, *find_value_files(tree, self._value_files, (*theirs, *changes))):
            changes.pop(name, None)
        written = [name for name, version in changes.items() if version != DELETED]
        added, deleted = len(changes.keys() - theirs.keys()), len(changes) - len(written)
        shared = len(theirs) - deleted
        # The wrong directory would otherwise replace the job's files, and disclose another project to the job.
        if changes and (not shared or max(added, deleted) > max(SMALL_CHANGE_FILES, shared)):
            raise UserError(
                f"{tree} does not look like the job's source tree (new files: {added}, missing files: {deleted})",
                "use the work tree of the run's repository, or start a new run",
            )
        packed = pack_files(tree, written, archive)
        sent = {name: version for name, version in changes.items() if version == DELETED or name in packed.names}
        return sent, packed.skipped

    def _read_workflow(self, tree: Path, name: str) -> str:
        """Return the current text of the job's workflow, or an empty string if it is not on this machine."""
        if name in self._workflow_files:
            return read_workflow_text(self._workflow_files[name])
        text = read_workflow_in_tree(tree, name) or ""
        return text if _JOBS_KEY.search(text) else ""  # the job chose the name, and must not get any other file


async def _send_input(channel: DebugChannel, stdin: AsyncIterable[bytes] | None) -> None:
    try:
        if stdin is not None:
            async for data in stdin:
                for start in range(0, len(data), DATA_BYTES_MAX):
                    await channel.send(Data(data[start : start + DATA_BYTES_MAX]))
        await channel.send(EndOfData())
    except trio.BrokenResourceError:
        return  # the command has exited without reading its input; the receiver reports any real disconnection
