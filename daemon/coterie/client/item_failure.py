"""The exception for an item of `Client.map` that has failed."""

import builtins
import reprlib
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from coterie.formats.lines import strip_control_characters


class ItemFailed(Exception):
    """An item of `Client.map` has failed in all its attempts.

    `index` and `input` identify it, and `machine` has run its last attempt. `error` is the type and the message of the
    exception, and `traceback` its text. If that exception has a built-in type, this is an instance of it too.
    If the item has returned a value that this process cannot rebuild, `encoded` has that, with those parts encoded.
    """

    index: int
    input: Any
    machine: str
    error: str
    traceback: str
    encoded: Any = None

    def __str__(self) -> str:
        text = f"item {self.index} ({reprlib.repr(self.input)}) failed on {self.machine}: {self.error}"
        return strip_control_characters(f"{text}\n\n{self.traceback}".rstrip())


def build_item_failure(index: int, input: Any, machine: str, error: str, failure: Mapping[str, Any]) -> ItemFailed:
    """Another machine has written `failure`."""
    kind = _find_type(str(failure.get("type")))
    exception = kind.__new__(kind)  # the constructors of some built-in types need arguments
    exception.args = (str(failure.get("message", error)),)
    exception.index = index
    exception.input = input
    exception.machine = machine
    exception.error = error
    exception.traceback = str(failure.get("traceback", ""))
    return exception


@lru_cache
def _find_type(name: str) -> type[ItemFailed]:
    """Some types would end a loop or be shown in another way."""
    base = vars(builtins).get(name)
    if not isinstance(base, type) or not issubclass(base, Exception) or base is Exception:
        return ItemFailed
    if issubclass(base, StopIteration | StopAsyncIteration | ExceptionGroup | SyntaxError):
        return ItemFailed
    return type(ItemFailed.__name__, (base, ItemFailed), {"__module__": "coterie", "__str__": ItemFailed.__str__})
