"""The protocol between a paused job and its clients. Each byte stream carries one request.

A frame is a one-byte kind, a four-byte big-endian length and a payload. The payload is `Data`, `ErrorData` or a message
in JSON, whose unknown keys are ignored. A *file* is any number of `Data` frames followed by `EndOfData`.

| Request | The client then sends | The job sends |
|---|---|---|
| `Describe` | | `Pause` |
| `OpenShell` | `Data`, `Resize` | `ShellOpened`, `Data`, and finally `Exited` |
| `RunCommand` | Standard input, as a file | `Data`, `ErrorData`, and finally `Exited` |
| `Resume` | | `Resumed` |
| `Resume` with changes | After the manifest, three files | Its manifest as a file, and finally `Resumed` |

The three files are a manifest of the changed paths, a tar archive of their content, and the text of the workflow. See
`source/manifest.py`. The job may send `Refused` or `Ended` in place of any frame, and then sends nothing more.
"""

import json
import struct
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, fields
from typing import IO, Final, TypeVar, cast, get_args

import trio

from coterie.system.exception_groups import flatten_exceptions
from coterie_protocols.errors import BadMessage, UserError

DATA_BYTES_MAX: Final = 32 * 1024
FRAME_BYTES_MAX: Final = 1024 * 1024
CHOICES: Final = ("retry", "skip", "fail")
"""The ways to resume a job. At a breakpoint, `retry` runs the step for the first time."""
LOG_PREFIX: Final = "[debug session] "
"""The start of the lines that record a pause in the job's log."""
_HEADER: Final = struct.Struct(">cI")
_MESSAGE, _DATA, _ERROR_DATA = b"m", b"d", b"e"


@dataclass(frozen=True, slots=True)
class Describe:
    """Asks where the job is paused."""


@dataclass(frozen=True, slots=True)
class OpenShell:
    """Attaches to the job's shell, which is started if necessary. Any other client is detached.

    A client that reconnects passes its `session` and the `offset` of the next byte of output that it needs.
    """

    rows: int = 24
    columns: int = 80
    term: str = "dumb"
    session: str = ""
    offset: int = 0


@dataclass(frozen=True, slots=True)
class RunCommand:
    """Runs a command without a terminal. It is interrupted if the stream closes. `masked` hides secrets in output."""

    argv: tuple[str, ...] = ()
    masked: bool = False


@dataclass(frozen=True, slots=True)
class Resume:
    """Ends the pause with one of CHOICES. `with_changes` first updates the job's files from the client's work tree."""

    choice: str = "fail"
    with_changes: bool = False


@dataclass(frozen=True, slots=True)
class Pause:
    """Where and why a job is paused. `workflow` is the path of its workflow file, and `tail` the step's last output."""

    job: str = ""
    step: str = ""
    is_breakpoint: bool = False
    reason: str = ""
    remaining_s: int = 0
    workflow: str = ""
    tail: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ShellOpened:
    """Identifies the shell. `offset` is the position in its output at which the following data starts."""

    session: str = ""
    offset: int = 0


@dataclass(frozen=True, slots=True)
class Resize:
    rows: int = 24
    columns: int = 80


@dataclass(frozen=True, slots=True)
class EndOfData:
    """Ends a file."""


@dataclass(frozen=True, slots=True)
class Exited:
    """The exit code of a shell or command. `choice` is set if the user typed one of CHOICES to leave the shell."""

    code: int = 0
    choice: str = ""


@dataclass(frozen=True, slots=True)
class Resumed:
    """Confirms a `Resume`. `notes` tell the user which changes were applied."""

    notes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Refused:
    """The request failed, and the job is still paused."""

    message: str = ""
    hint: str = ""


@dataclass(frozen=True, slots=True)
class Ended:
    """The pause has ended, or another client has taken over the shell."""

    reason: str = ""


@dataclass(frozen=True, slots=True)
class Data:
    content: bytes


@dataclass(frozen=True, slots=True)
class ErrorData:
    content: bytes


Request = Describe | OpenShell | RunCommand | Resume
Message = Request | Pause | ShellOpened | Resize | EndOfData | Exited | Resumed | Refused | Ended
Frame = Message | Data | ErrorData
_MESSAGE_TYPES: Final[dict[str, type[Message]]] = {kind.__name__: kind for kind in get_args(Message)}

F = TypeVar("F", bound=Frame)


class SessionEnded(UserError):
    """The job sent `Ended`."""


def touches_job(request: Request) -> bool:
    """Return whether a request can influence the job's files or result."""
    return not isinstance(request, Describe) and request != Resume("fail")


class DebugChannel:
    """Sends and receives frames. Several tasks may send, but only one may receive.

    The methods raise trio.BrokenResourceError if the stream ends, and BadMessage if a frame is invalid.
    """

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._buffer = bytearray()
        self._send_lock = trio.Lock()
        self._has_partial_frame = False

    async def send(self, frame: Frame) -> None:
        kind, payload = _encode_frame(frame)
        async with self._send_lock:
            if self._has_partial_frame:
                raise trio.BrokenResourceError("an earlier frame was interrupted")
            self._has_partial_frame = True
            await self._stream.send_all(_HEADER.pack(kind, len(payload)) + payload)
            self._has_partial_frame = False

    async def receive(self) -> Frame:
        """Return the next frame. Raise UserError for `Refused`, and SessionEnded for `Ended`."""
        await self._fill(_HEADER.size)
        kind, size = _HEADER.unpack_from(self._buffer)
        if size > FRAME_BYTES_MAX:
            raise BadMessage(f"debug protocol: a frame has more than {FRAME_BYTES_MAX} bytes")
        await self._fill(end := _HEADER.size + size)
        payload = bytes(self._buffer[_HEADER.size : end])
        del self._buffer[:end]
        match frame := _decode_frame(kind, payload):
            case Refused(message, hint):
                raise UserError(message, hint)
            case Ended(reason):
                raise SessionEnded(reason)
            case _:
                return frame

    async def expect(self, kind: type[F]) -> F:
        """Return the next frame, which must be of the given type."""
        if not isinstance(frame := await self.receive(), kind):
            raise build_unexpected_error(frame)
        return frame

    async def send_file(self, file: IO[bytes]) -> None:
        while content := file.read(DATA_BYTES_MAX):
            await self.send(Data(content))
        await self.send(EndOfData())

    async def receive_file(self, write: Callable[[bytes], object], bytes_max: int) -> None:
        size = 0
        while isinstance(frame := await self.receive(), Data):
            if (size := size + len(frame.content)) > bytes_max:
                raise BadMessage(f"debug protocol: a file has more than {bytes_max} bytes")
            write(frame.content)
        if not isinstance(frame, EndOfData):
            raise build_unexpected_error(frame)

    async def _fill(self, size: int) -> None:
        while len(self._buffer) < size:
            if not (data := await self._stream.receive_some()):
                raise trio.BrokenResourceError("the connection was closed")
            self._buffer += data


@contextmanager
def unwrap_errors() -> Generator[None]:
    """Replace an exception group by its first exception. Both directions of a stream usually fail for one reason."""
    try:
        yield
    except ExceptionGroup as group:
        raise next(flatten_exceptions(group)) from group


def build_unexpected_error(frame: Frame) -> BadMessage:
    return BadMessage(f"debug protocol: unexpected {type(frame).__name__}")


def _encode_frame(frame: Frame) -> tuple[bytes, bytes]:
    if isinstance(frame, Data | ErrorData):
        return _DATA if isinstance(frame, Data) else _ERROR_DATA, frame.content
    return _MESSAGE, json.dumps({"type": type(frame).__name__, **asdict(frame)}).encode()


def _decode_frame(kind: bytes, payload: bytes) -> Frame:
    if kind != _MESSAGE:
        if kind not in (_DATA, _ERROR_DATA):
            raise BadMessage(f"debug protocol: unknown kind of frame {kind!r}")
        return Data(payload) if kind == _DATA else ErrorData(payload)
    try:
        document = json.loads(payload)
        message_type = _MESSAGE_TYPES[document["type"]]
    except (ValueError, KeyError, TypeError, RecursionError):
        raise BadMessage("debug protocol: invalid or unknown message") from None
    values = {
        field.name: _check_value(field.name, document[field.name], field.default)
        for field in fields(message_type)
        if field.name in document
    }
    return cast(Callable[..., Message], message_type)(**values)


def _check_value(name: str, value: object, default: object) -> object:
    """Return a field's value if it has the same type as the field's default. All tuples hold strings."""
    if isinstance(default, tuple) and isinstance(value, list) and all(isinstance(item, str) for item in value):
        return tuple(value)
    if type(value) is not type(default):
        raise BadMessage(f"debug protocol: invalid value of {name}")
    return value
