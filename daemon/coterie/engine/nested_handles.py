"""Finding and replacing handles nested inside arbitrary objects.

A workflow function can put a handle anywhere, such as in a dataclass, a model or a closure. The search uses the garbage
collector's reference graph, so it needs no support from the class.
"""

import gc
from collections.abc import Callable
from copy import deepcopy
from types import AsyncGeneratorType, CoroutineType, FrameType, FunctionType, GeneratorType, ModuleType
from typing import Any, Final

from coterie.engine.handle import Handle

OBJECTS_MAX: Final = 100_000
"""The size limit of the breadth-first search of an object. The search finishes its current level, then stops."""

_OPAQUE_TYPES: Final = (Handle, type, ModuleType, FrameType, GeneratorType, CoroutineType, AsyncGeneratorType)
"""Types that are not searched, because they reference the whole program, including the workflow function's locals."""


def find_handles(value: object, seen: set[int] | None = None) -> list[Handle]:
    """Return the handles inside an object.

    Objects whose IDs are in `seen` are skipped. The IDs of visited objects are added to `seen`.
    """
    seen = set() if seen is None else seen
    handles: list[Handle] = []
    level, seen_max = [value], len(seen) + OBJECTS_MAX
    while level and len(seen) < seen_max:
        unvisited = {id(obj): obj for obj in filter(gc.is_tracked, level) if id(obj) not in seen}
        seen.update(unvisited)
        handles += [obj for obj in unvisited.values() if type(obj) is Handle]
        level = [part for obj in unvisited.values() for part in _get_referents(obj)]
    return handles


def _get_referents(value: Any) -> list[object]:
    if type(value) is FunctionType:
        return [value.__closure__, value.__defaults__, value.__kwdefaults__]
    return [] if issubclass(type(value), _OPAQUE_TYPES) else gc.get_referents(value)


def replace_handles(value: Any, result_of: Callable[[Handle], Any]) -> Any:
    """Return a deep copy of the object with handles replaced by results, or the object itself if it has no handles."""
    handles = find_handles(value)
    return deepcopy(value, {id(handle): result_of(handle) for handle in handles}) if handles else value


def check_handles_replaceable(value: object) -> None:
    """Raise TypeError if `replace_handles` would fail or miss a handle, so that this is caught before any step runs."""
    handles = find_handles(value)
    try:
        if not handles or not find_handles(replace_handles(value, lambda _: None)):
            return
        cause = None
    except Exception as error:  # noqa: BLE001 - a user-defined __reduce__ may raise anything
        cause = error
    raise TypeError(
        f"a {type(value).__qualname__} contains the result of {handles[0].step} and cannot be copied: return the "
        "result in a list, tuple or dict, or create the object in a task"
    ) from cause
