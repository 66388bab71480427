"""Results that work with and without `await`, for methods that scripts call in both ways."""

from collections.abc import Callable, Coroutine, Generator
from functools import cached_property
from typing import Any

import anyio


class Completed(Coroutine[Any, Any, Any]):
    """A coroutine that has already finished, so `await` and `asyncio.run` return `value` immediately.

    Unlike a native coroutine, it causes no warning if it is never awaited.
    """

    value: Any = None

    def __await__(self) -> Generator[Any, None, Any]:
        return self.value
        yield  # Makes this method a generator.

    def send(self, _: Any, /) -> Any:
        raise StopIteration(self.value)

    def throw(self, error: Any, instance: Any = None, traceback: Any = None, /) -> Any:
        raise instance or error

    def close(self) -> None:
        pass


class AwaitableResult(str, Completed):
    """Used directly, a string that is empty if `value` is None or False. Awaiting it returns `value`."""

    def __new__(cls, value: str | bool | None) -> "AwaitableResult":
        result = super().__new__(cls, value or "")
        result.value = value
        return result

    def __hash__(self) -> int:
        return hash(self.value)  # `asyncio.gather` merges equal arguments, and None must not merge with False.


class DeferredResult(AwaitableResult):
    """Used directly, an empty string. Awaiting it calls `compute` and returns its result."""

    _compute: Callable[[], Coroutine[Any, Any, Any]]

    def __new__(cls, compute: Callable[[], Coroutine[Any, Any, Any]]) -> "DeferredResult":
        result = str.__new__(cls)
        result._compute = compute
        return result

    @cached_property
    def _coroutine(self) -> Coroutine[Any, Any, Any]:
        return self._compute()

    def __await__(self) -> Generator[Any, None, Any]:
        return self._compute().__await__()

    def send(self, value: Any, /) -> Any:
        return self._coroutine.send(value)

    def throw(self, error: Any, instance: Any = None, traceback: Any = None, /) -> Any:
        return self._coroutine.throw(instance or error)

    def close(self) -> None:
        self._coroutine.close()

    def __hash__(self) -> int:
        return id(self)  # All deferred results are equal strings, which `asyncio.gather` would merge.


def is_in_event_loop() -> bool:
    """Return whether blocking this thread would stall asyncio or trio."""
    try:
        anyio.get_current_task()
    except RuntimeError:
        return False
    return True
