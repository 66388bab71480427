"""Finds the handles within objects of any class, and makes copies with the results in their place.

A workflow function may put a handle anywhere: into a dataclass, a model, a closure. No class has to tell what it holds,
since Python's garbage collector knows that of each.
"""

import gc
from collections.abc import Callable
from copy import deepcopy
from types import AsyncGeneratorType, CoroutineType, FrameType, FunctionType, GeneratorType, ModuleType
from typing import Any, Final

from coterie.engine.handle import Handle

OBJECTS_MAX: Final = 100_000
"""The search within one object ends with the level that passes so many: the nearest come first."""

_NOT_ENTERED: Final = (Handle, type, ModuleType, FrameType, GeneratorType, CoroutineType, AsyncGeneratorType)
"""These lead to the whole program, with the variables of the workflow function."""


def handles_in(value: object, seen: set[int] | None = None) -> list[Handle]:
    """The handles within an object. Objects whose ids are in `seen` are passed over, and the others are added to it."""
    seen = set() if seen is None else seen
    found: list[Handle] = []
    level, seen_max = [value], len(seen) + OBJECTS_MAX
    while level and len(seen) < seen_max:
        new = {id(each): each for each in filter(gc.is_tracked, level) if id(each) not in seen}
        seen.update(new)
        found += [each for each in new.values() if type(each) is Handle]
        level = [part for each in new.values() for part in _parts(each)]
    return found


def _parts(value: Any) -> list[object]:
    if type(value) is FunctionType:
        return [value.__closure__, value.__defaults__, value.__kwdefaults__]
    return [] if issubclass(type(value), _NOT_ENTERED) else gc.get_referents(value)


def filled(value: Any, result_of: Callable[[Handle], Any]) -> Any:
    """A copy of the object with results for its handles; the object itself if it has none."""
    handles = handles_in(value)
    return deepcopy(value, {id(handle): result_of(handle) for handle in handles}) if handles else value


def check_fillable(value: object) -> None:
    """Raises TypeError where `filled` would fail, or leave a handle: before any step has run for nothing."""
    handles = handles_in(value)
    try:
        if not handles or not handles_in(filled(value, lambda _: None)):
            return
        cause = None
    except Exception as error:  # noqa: BLE001 - a stranger's __reduce__ may raise anything
        cause = error
    raise TypeError(
        f"a {type(value).__qualname__} holds what {handles[0].step} returns, and cannot be copied: return it "
        "in a list, tuple or dict, or make the object in a task"
    ) from cause
