"""Running synchronous functions in daemon threads, which never block interpreter exit.

Under asyncio, the interpreter joins anyio's worker threads at exit, even if one hangs.
"""

import os
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Any, Final, ParamSpec, TypeVar

import anyio
import anyio.lowlevel
import anyio.to_thread

try:
    from anyio._core import _eventloop

    _inside: Any = _eventloop
except ImportError:
    _inside = None
CAN_USE_DAEMON_THREADS: Final = hasattr(_inside, "threadlocals") and hasattr(_inside, "set_current_async_library")
"""`anyio.from_thread` needs these two internals to work in our threads. Without them, anyio's threads are used."""

P = ParamSpec("P")
T = TypeVar("T")
EXECUTOR_THREADS_MAX: Final = 32
"""The same limit as asyncio's default executor."""
IDLE_S_MAX: Final = 10.0
"""How long an idle thread waits for work before it exits."""


async def call_in_thread(call: Callable[[], Any], limiter: anyio.CapacityLimiter) -> Any:
    """Run `call` in a thread and return its result. `anyio.from_thread` works inside it.

    A thread cannot be interrupted. On cancellation it keeps running, no longer counts against `limiter`, and its result
    is discarded.
    """
    async with limiter:
        loop = anyio.lowlevel.current_token().native_token
        if not CAN_USE_DAEMON_THREADS or not hasattr(
            loop, "call_soon_threadsafe"
        ):  # trio's threads are already daemon threads
            unshared_limiter = anyio.CapacityLimiter(1)
            return await anyio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=unshared_limiter)
        with anyio.CancelScope() as scope:
            pending_call = _Call(call, scope)
            thread = _acquire_thread()
            thread.calls.put(pending_call)
            await pending_call.ended.wait()
        return pending_call.result()


class _Call:
    """A call shared between the waiting event loop and the executing thread."""

    def __init__(self, call: Callable[[], Any], scope: anyio.CancelScope) -> None:
        self.ended = anyio.Event()
        self._call = call
        self._token = anyio.lowlevel.current_token()
        self._scope = scope
        self._context = copy_context()
        self._context.run(_inside.set_current_async_library, None)
        self._value: Any = None
        self._error: BaseException | None = None

    def execute(self) -> None:
        """Call the function. Runs in the worker thread."""
        thread_locals = _inside.threadlocals
        thread_locals.current_token, thread_locals.current_cancel_scope = self._token, self._scope
        try:
            self._value = self._context.run(self._call)
        except BaseException as error:  # noqa: BLE001 - re-raised in the waiting task
            self._error = error
        finally:
            del thread_locals.current_token, thread_locals.current_cancel_scope

    def notify_loop(self) -> None:
        """Wake the waiting task. Runs in the worker thread, after the thread has been marked idle."""
        loop: Any = self._token.native_token
        try:
            loop.call_soon_threadsafe(self.ended.set)
        except RuntimeError:
            if not loop.is_closed():  # a closed loop has no waiter left
                raise

    def result(self) -> Any:
        """Return the function's result or raise its exception."""
        if self._error is not None:
            raise self._error
        return self._value


class _CallingThread(Thread):
    def __init__(self) -> None:
        super().__init__(name="coterie step", daemon=True)
        self.calls: SimpleQueue[_Call] = SimpleQueue()

    def run(self) -> None:
        while True:
            try:
                call = self.calls.get(timeout=IDLE_S_MAX)
            except Empty:
                if _IDLE.pop(self, False):
                    return
                continue  # this thread was just claimed for a call
            call.execute()
            _IDLE[self] = True
            call.notify_loop()
            del call  # release the result


_IDLE: Final[dict[_CallingThread, bool]] = {}
os.register_at_fork(after_in_child=_IDLE.clear)


def _acquire_thread() -> _CallingThread:
    try:
        return _IDLE.popitem()[0]
    except KeyError:
        thread = _CallingThread()
        thread.start()
        return thread


def install_daemon_executor() -> None:
    """Make `asyncio.to_thread` use daemon threads too. Call this only on an event loop that we created."""
    loop: Any = anyio.lowlevel.current_token().native_token
    loop.set_default_executor(_DaemonThreadExecutor())


class _DaemonThreadExecutor(ThreadPoolExecutor):
    """An executor for `asyncio.to_thread` that uses daemon threads.

    asyncio requires a ThreadPoolExecutor, but the base class joins its threads at exit.
    """

    def __init__(self) -> None:
        super().__init__(EXECUTOR_THREADS_MAX)
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], Any]] | None] = SimpleQueue()
        self._count = 0

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Schedule `fn` on a daemon thread."""
        future = Future[T]()
        self._calls.put((future, partial(fn, *args, **kwargs)))
        if self._count < EXECUTOR_THREADS_MAX:
            self._count += 1
            Thread(target=self._work, name="coterie to_thread", daemon=True).start()
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop idle threads without waiting for busy ones."""
        for _ in range(self._count):
            self._calls.put(None)

    def _work(self) -> None:
        while (work_item := self._calls.get()) is not None:
            future, call = work_item
            if not future.set_running_or_notify_cancel():
                continue
            try:
                result = call()
            except BaseException as error:  # noqa: BLE001 - re-raised by the future
                future.set_exception(error)
            else:
                future.set_result(result)
            del future, call, work_item  # release the result
