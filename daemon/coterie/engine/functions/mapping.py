"""Argument tuples for a task that is mapped over several lists.

Worker processes import this module, so it may depend only on the standard library.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import zip_longest
from typing import Any, Final

from coterie.engine.error_classes import ValidationFailure
from coterie.engine.functions.binding import get_parameters

_MISSING: Final = object()


class UnequalLists(ValidationFailure, ValueError):
    """The lists differ in length. Raised either while the workflow is recorded or inside a step."""


def together(names: Sequence[str], *lists: Iterable[Any]) -> list[tuple[Any, ...]]:
    """Zip the lists into argument tuples. `names` are the corresponding parameter names, for the error message.

    Raise UnequalLists if the lengths differ, including when one list is infinite. Stored plans refer to this function
    by its import path, so it must not be renamed or moved.
    """
    calls: list[tuple[Any, ...]] = []
    for items in zip_longest(*lists, fillvalue=_MISSING):
        missing = [item is _MISSING for item in items]
        if any(missing):
            short, long = names[missing.index(True)], names[missing.index(False)]
            raise UnequalLists(
                f"the list for '{long}' has more items than the {len(calls)} for '{short}': pass values shared by "
                "all calls as keyword arguments",
                detail="",
            )
        calls.append(items)
    return calls


def get_parameter_names(function: Callable[..., Any], count: int, passed: int) -> list[str]:
    """Return the names of the `count` parameters that follow the first `passed` parameters.

    A position that falls in `*args` gets a name such as "argument 2".
    """
    parameters = get_parameters(function)
    names = [] if parameters is None else [name for name, _ in parameters.positional][passed:]
    return [names[index] if index < len(names) else f"argument {index + 1}" for index in range(count)]
