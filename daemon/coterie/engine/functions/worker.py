"""The worker process, which executes function calls for the engine one at a time.

`worker_pool.py` starts it, possibly with a different interpreter, so it imports little beyond the standard library.
File descriptor 3 is its socket to the engine. stdout and stderr are pipes that the engine reads.
"""

import logging  # noqa: TID251 - sets the level for the user's functions
import os
import signal
import socket
import sys
import threading
from collections.abc import AsyncIterator, Callable, Mapping
from functools import lru_cache
from inspect import isawaitable, iscoroutinefunction
from pathlib import Path
from typing import Any, Final, NoReturn, cast

from coterie.engine.context import CONTEXT, ExecutionContext
from coterie.engine.failures import Classifier, ConfigurationFailure, as_exception
from coterie.engine.functions import messages
from coterie.engine.functions.binding import NO_ITEM, bind_arguments, given_arguments, parameters_of
from coterie.engine.functions.iterators import gathered, without_iterators
from coterie.engine.functions.location import load_function
from coterie.engine.functions.objects import pickled_and_readable
from coterie.engine.functions.values import kept, restored
from coterie.engine.model import Json, StepState

CHANNEL: Final = 3
TERMINATED: Final = 128 + signal.SIGTERM
FUNCTIONS_MAX: Final = 1024
_MESSAGE_BYTES_MAX: Final = 2**62  # the engine is trusted and limits its own messages


def main() -> None:
    """Serve calls until the engine closes the socket or sends SIGTERM."""
    signal.signal(signal.SIGTERM, _terminate)
    for stream in (sys.stdout, sys.stderr):
        cast("Any", stream).reconfigure(line_buffering=True, errors="backslashreplace")
    _show_logging()
    os.set_inheritable(CHANNEL, False)
    channel = WorkerChannel(socket.socket(fileno=CHANNEL))
    channel.send({"ready": os.getpid()})
    while (call := channel.receive()) is not None:
        channel.send_body(_answer(channel, call))


def _show_logging() -> None:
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
        self._reader = messages.Reader()
        self._lock = threading.RLock()

    def send(self, message: dict[str, Any]) -> None:
        self.send_body(messages.body_of(message))

    def send_body(self, body: bytes) -> None:
        """Send a message that is already encoded."""
        with self._lock:
            self._stream.sendall(messages.header_of(body) + body)

    def receive(self) -> dict[str, Any] | None:
        """Return the next message, or None if the engine closed the socket."""
        while (message := self._reader.next(_MESSAGE_BYTES_MAX)) is None:
            data = self._stream.recv(messages.READ_BYTES)
            if not data:
                return None
            self._reader.feed(data)
        return message

    def beat(self, text: str) -> None:
        """Send a heartbeat. There is no response."""
        self.send({"beat": text})

    def ask(self, method: str, *arguments: Json) -> Json:
        """Query the engine and return the response. Raise KeyError for an unknown step."""
        with self._lock:
            self.send({"ask": method, "arguments": list(arguments)})
            response = self.receive()
        if response is None:
            raise SystemExit(TERMINATED)
        if "unknown" in response:
            raise KeyError(response["unknown"])
        return response["answer"]


class DistantRun:
    """A `RunReader` that forwards each call to the engine."""

    def __init__(self, channel: WorkerChannel) -> None:
        self._channel = channel

    def needs(self, step: str) -> tuple[str, ...]:
        """Return the IDs of the step's dependencies."""
        return tuple(self._channel.ask("needs", step))

    def state(self, step: str) -> StepState:
        """Return the state of a step."""
        return cast("StepState", self._channel.ask("state", step))

    def result(self, step: str) -> Json:
        """Return the result of a step, or None if it has not completed."""
        return restored(self._channel.ask("result", step))

    def parallel_results(self, step: str) -> list[Json]:
        """Return the results of a map step's children so far."""
        return cast("list[Json]", restored(self._channel.ask("parallel_results", step)))

    def errors(self, step: str | None) -> list[Mapping[str, Json]]:
        """Return the failed attempts so far."""
        return cast("list[Mapping[str, Json]]", self._channel.ask("errors", step))

    def plan(self) -> Mapping[str, Json]:
        """Return the execution plan."""
        return cast("Mapping[str, Json]", self._channel.ask("plan"))


def _answer(channel: WorkerChannel, call: dict[str, Any]) -> bytes:
    """Execute one call and return the encoded response."""
    os.environ.update(call["env"])
    try:
        result = messages.text_of(kept(_perform(channel, call), pickled_and_readable))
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
        return _failed(as_exception(error))
    finally:
        sys.stdout.flush()
        sys.stderr.flush()


def _perform(channel: WorkerChannel, call: dict[str, Any]) -> Any:
    function = _function(call["function"], call["source_dir"])
    context = ExecutionContext(**_typed(call["context"]), run=DistantRun(channel), progress=channel.beat)
    item = context.item if context.index is not None else NO_ITEM
    results: dict[str, Any] = restored(call["results"])
    parameters = parameters_of(function)
    if call["args"] is None and call["kwargs"] is None:
        args, kwargs = bind_arguments(parameters, results, item)
    else:
        args, kwargs = given_arguments(parameters, call["args"], call["kwargs"], results.__getitem__, item)
    token = CONTEXT.set(context)
    try:
        return _call(function, args, kwargs)
    finally:
        CONTEXT.reset(token)


@lru_cache(maxsize=FUNCTIONS_MAX)
def _function(path: str, source_dir: str | None) -> Callable[..., Any]:
    return load_function(path, None if source_dir is None else Path(source_dir))


def _typed(fields: dict[str, Any]) -> dict[str, Any]:
    directories = {name: None if fields[name] is None else Path(fields[name]) for name in ("source_dir", "work_dir")}
    return {**fields, **directories, "item": restored(fields["item"])}


def _call(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    if iscoroutinefunction(function) and getattr(function, "coterie_backend", "asyncio") == "trio":
        import trio

        return trio.run(lambda: _finished(function(*args, **kwargs)))
    value = without_iterators(function(*args, **kwargs))
    if not isawaitable(value) and not isinstance(value, AsyncIterator):
        return value
    backend = getattr(function, "coterie_backend", "asyncio")
    if backend != "asyncio":
        raise ConfigurationFailure(f"coterie_backend must be 'asyncio' or 'trio', got {backend!r}", detail="")
    import asyncio  # noqa: TID251 - the default backend for users' async functions

    return asyncio.run(_finished(value))


async def _finished(value: Any) -> Any:
    """Await a coroutine, or collect the items of an async generator."""
    if isawaitable(value):
        value = without_iterators(await value)
    return await gathered(value) if isinstance(value, AsyncIterator) else value


def _failed(error: Exception) -> bytes:
    return messages.body_of({"failed": Classifier().classify(error).to_json()})
