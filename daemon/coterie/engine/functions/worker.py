"""The worker process, which executes function calls for the engine one at a time.

`worker_pool.py` starts it, possibly with a different interpreter, so it imports little beyond the standard library.
File descriptor 3 is its socket to the engine. stdout and stderr are pipes that the engine reads.
"""

import gc
import io
import logging  # noqa: TID251 - sets the level for the user's functions
import os
import signal
import socket
import stat
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import closing, suppress
from contextvars import copy_context
from inspect import isawaitable, iscoroutinefunction
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast

from coterie.engine.context import CONTEXT, ExecutionContext
from coterie.engine.failures import Classifier, ConfigurationFailure, convert_to_exception
from coterie.engine.functions import messages
from coterie.engine.functions.binding import NO_ITEM
from coterie.engine.functions.callee import Callee
from coterie.engine.functions.iterators import collect_async_items, materialize_iterators
from coterie.engine.functions.result_formats import FORMAT_VARIABLE, ResultFormat, encode_result
from coterie.engine.functions.values import decode_value
from coterie.engine.model import Json, StepState
from coterie.system.wall_clock import unix_ms

if TYPE_CHECKING:
    import asyncio  # noqa: TID251

    from coterie.engine.functions.trio_runner import TrioRunner

CHANNEL: Final = 3
TERMINATED: Final = 128 + signal.SIGTERM
_MESSAGE_BYTES_MAX: Final = 2**62  # the engine is trusted and limits its own messages


def main() -> None:
    """Serve calls until the engine closes the socket or sends SIGTERM."""
    signal.signal(signal.SIGTERM, _terminate)
    for stream in (sys.stdout, sys.stderr):
        cast("Any", stream).reconfigure(line_buffering=True, errors="backslashreplace")
    _configure_logging()
    os.set_inheritable(CHANNEL, False)
    channel = WorkerChannel(socket.socket(fileno=CHANNEL))
    channel.send({"ready": os.getpid()})
    with closing(_Calls(channel)) as calls:
        while (call := channel.receive()) is not None:
            channel.send_body(calls.handle(call))


def _configure_logging() -> None:
    """Send log records of level INFO and above to the run's log, unless user code configures `logging` itself."""
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("%(levelname)s %(name)s: %(message)s"))
    logging.lastResort = handler
    logging.getLogger().setLevel(logging.INFO)


def _terminate(number: int, frame: object) -> NoReturn:
    """Exit via SystemExit, so that the function's `finally` blocks run during the grace period."""
    raise SystemExit(TERMINATED)


class WorkerChannel:
    """The worker's end of the socket. Thread-safe: a lock keeps each query paired with its response."""

    def __init__(self, stream: socket.socket) -> None:
        self._stream = stream
        self._reader = messages.WorkerMessageReader()
        self._lock = threading.RLock()

    def send(self, message: dict[str, Any]) -> None:
        self.send_body(messages.encode_body(message))

    def send_body(self, body: bytes) -> None:
        """Send a message that is already encoded."""
        with self._lock:
            self._stream.sendall(messages.encode_header(body) + body)

    def receive(self) -> dict[str, Any] | None:
        """Return the next message, or None if the engine closed the socket."""
        while (message := self._reader.next(_MESSAGE_BYTES_MAX)) is None:
            data = self._stream.recv(messages.READ_BYTES)
            if not data:
                return None
            self._reader.feed(data)
        return message

    def send_heartbeat(self, text: str) -> None:
        """Send a heartbeat. There is no response."""
        self.send({"beat": text})

    def query(self, method: str, *arguments: Json) -> Json:
        """Query the engine and return the response. Raise KeyError for an unknown step."""
        with self._lock:
            self.send({"ask": method, "arguments": list(arguments)})
            response = self.receive()
        if response is None:
            raise SystemExit(TERMINATED)
        if "unknown" in response:
            raise KeyError(response["unknown"])
        return response["answer"]


class RemoteRunReader:
    """A `RunReader` that forwards each call to the engine."""

    def __init__(self, channel: WorkerChannel) -> None:
        self._channel = channel

    def needs(self, step: str) -> tuple[str, ...]:
        """Return the IDs of the step's dependencies."""
        return tuple(self._channel.query("needs", step))

    def state(self, step: str) -> StepState:
        """Return the state of a step."""
        return cast("StepState", self._channel.query("state", step))

    def result(self, step: str) -> Json:
        """Return the result of a step, or None if it has not completed."""
        return decode_value(self._channel.query("result", step))

    def parallel_results(self, step: str) -> list[Json]:
        """Return the results of a map step's children so far."""
        return cast("list[Json]", decode_value(self._channel.query("parallel_results", step)))

    def errors(self, step: str | None) -> list[Mapping[str, Json]]:
        """Return the failed attempts so far."""
        return cast("list[Mapping[str, Json]]", self._channel.query("errors", step))

    def plan(self) -> Mapping[str, Json]:
        """Return the execution plan."""
        return cast("Mapping[str, Json]", self._channel.query("plan"))


class _Calls:
    """What lasts from one call to the next."""

    def __init__(self, channel: WorkerChannel) -> None:
        self._channel = channel
        self._result_format = ResultFormat(os.environ.pop(FORMAT_VARIABLE, ResultFormat.PICKLES))
        self._callee_message: dict[str, Any] = {}
        self._callee: Callee | None = None
        self._runner: asyncio.Runner | None = None
        """The connections of a module's async client belong to one event loop."""
        self._trio_runner: TrioRunner | None = None
        """It lasts only while the same function is called, because another one may call `trio.run`."""
        self._function_name = ""
        self._open_files: list[weakref.ref[io.IOBase]] = []
        """Those that the import has opened. They are flushed after each call, so that its changes can be found."""

    def close(self) -> None:
        self._close_trio_runner()
        if self._runner is not None:
            self._runner.close()

    def _close_trio_runner(self) -> None:
        if self._trio_runner is not None:
            self._trio_runner.close()
            self._trio_runner = None

    def handle(self, call: dict[str, Any]) -> bytes:
        """Execute one call and return the encoded response."""
        os.environ.update(call["env"])
        try:
            result = messages.encode_json_bytes(encode_result(self._execute(call), self._result_format))
            if len(result) > call["bytes_max"]:
                raise ConfigurationFailure(
                    f"the result is {len(result)} bytes of JSON, over the limit of {call['bytes_max']} "
                    "(result_bytes_max): write it to a file and return the path",
                    detail="",
                )
            return b'{"result":' + result + b"}"
        except BaseException as error:
            if isinstance(error, SystemExit) and error.code == TERMINATED:
                raise
            return _encode_failure(convert_to_exception(error))
        finally:
            if not call["keeps_callee"]:
                self._callee = None
                self._callee_message = {}
            sys.stdout.flush()
            sys.stderr.flush()

    def _execute(self, call: dict[str, Any]) -> Any:
        if "callee" in call:
            self._callee = None
            self._callee_message = call["callee"]
            if self._callee_message["function"] != self._function_name:
                self._close_trio_runner()
            self._function_name = self._callee_message["function"]
        if self._callee is None:  # also if loading it has failed before
            self._callee = Callee(self._callee_message)
            self._callee_message = {}
        if "context" not in call:
            self._open_files = _find_written_files()
            return None
        channel = self._channel
        context = ExecutionContext(
            **_decode_context_fields(call["context"]), run=RemoteRunReader(channel), progress=channel.send_heartbeat
        )
        args, kwargs = self._callee.bind(context.item if context.index is not None else NO_ITEM)
        token = CONTEXT.set(context)
        try:
            value = self._call(self._callee.function, args, kwargs)
            for reference in self._open_files:
                with suppress(ValueError):  # it has been closed or detached
                    if file := reference():
                        file.flush()
            return value
        finally:
            CONTEXT.reset(token)

    def _call(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        backend = getattr(function, "coterie_backend", "asyncio")
        if backend == "trio" and iscoroutinefunction(function):
            from coterie.engine.functions.trio_runner import TrioRunner

            self._trio_runner = self._trio_runner or TrioRunner()
            return self._trio_runner.run(lambda: _await_result(function(*args, **kwargs)))
        value = materialize_iterators(function(*args, **kwargs))
        if not isawaitable(value) and not isinstance(value, AsyncIterator):
            return value
        if backend != "asyncio":
            raise ConfigurationFailure(f"coterie_backend must be 'asyncio' or 'trio', got {backend!r}", detail="")
        if self._runner is None:
            import asyncio  # noqa: TID251 - the default backend for users' async functions

            self._runner = asyncio.Runner()
        return self._runner.run(_await_result(value), context=copy_context())


def _find_written_files() -> list[weakref.ref[io.IOBase]]:
    files: list[weakref.ref[io.IOBase]] = []
    for value in gc.get_objects():
        if type(value) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
            with suppress(ValueError, OSError):  # it is closed, or has no descriptor
                if value.writable() and stat.S_ISREG(os.fstat(value.fileno()).st_mode):
                    files.append(weakref.ref(value))
    return files


def _decode_context_fields(fields: dict[str, Any]) -> dict[str, Any]:
    directories = {
        name: None if fields[name] is None else Path(fields[name]) for name in ("source_dir", "work_dir", "state_dir")
    }
    return {**fields, **directories, "item": decode_value(fields["item"])}


async def _await_result(value: Any) -> Any:
    """Await a coroutine, or collect the items of an async generator."""
    if isawaitable(value):
        value = materialize_iterators(await value)
    return await collect_async_items(value) if isinstance(value, AsyncIterator) else value


def _encode_failure(error: Exception) -> bytes:
    return messages.encode_body(
        {"failed": Classifier().classify(error, unix_ms() / 1000, chars_max=messages.ERROR_CHARS_MAX).to_json()}
    )
