"""Results that work with and without `await`, for methods that scripts call in both ways."""

from collections.abc import Coroutine, Generator
from typing import Any, NoReturn


class Completed(Coroutine[Any, Any, Any]):
    """A coroutine that has already finished, so `await` and `asyncio.run` return `value` immediately.

    Unlike a native coroutine, it causes no warning if it is never awaited.
    """

    value: Any = None

    def __await__(self) -> Generator[Any, None, Any]:
        return self.value
        yield  # Makes this method a generator.

    def send(self, _: Any, /) -> NoReturn:
        raise StopIteration(self.value)

    def throw(self, error: Any, instance: Any = None, traceback: Any = None, /) -> NoReturn:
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
