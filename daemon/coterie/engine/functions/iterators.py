"""Makes lists of what functions return as iterators: these can be read once, and the next reader gets nothing.

Workers import this module too: the standard library is all it may need.
"""

from collections.abc import AsyncIterator, Iterable, Iterator, MappingView, Sequence
from itertools import islice
from typing import Any, Final, cast

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.values import is_json

ITERATED_MAX: Final = 10_000_000
"""The number of entries that one may give: some never end."""


_ATOMS: Final[frozenset[type]] = frozenset({type(None), bool, int, float, str, bytes})


def without_iterators(value: Any, within: tuple[int, ...] = ()) -> Any:
    """The value with lists for generators, `zip`, `map`, open files and the like, also within lists, tuples and dicts.

    Raises what they raise, and ConfigurationFailure for one without an end.
    """
    kind: type[Any] = type(value)
    if kind in _ATOMS or id(value) in within or (not within and is_json(value)):
        return value
    within = (*within, id(value))
    if kind in (list, tuple):
        entries = _changed(value, within)
        return value if entries is value else kind(entries)
    if kind is dict:
        fields = cast("dict[Any, Any]", value)
        values = list(fields.values())
        entries = _changed(values, within)
        return value if entries is values else dict(zip(fields, entries, strict=True))
    if isinstance(value, Iterator | MappingView) and not _is_for_writing(value):
        return _changed(listed(cast("Iterable[Any]", value)), within)
    return value


async def gathered(value: AsyncIterator[Any]) -> list[Any]:
    """Gathers the entries of an async generator."""
    entries: list[Any] = []
    async for each in value:
        entries.append(without_iterators(each))
        if len(entries) > ITERATED_MAX:
            raise _endless(value)
    return entries


def _changed(entries: Sequence[Any], within: tuple[int, ...]) -> Sequence[Any]:
    """The entries without iterators; themselves where there are none."""
    if set(map(type, entries)) <= _ATOMS:
        return entries
    found = [without_iterators(each, within) for each in entries]
    return entries if all(new is old for new, old in zip(found, entries, strict=True)) else found


def _is_for_writing(value: object) -> bool:
    """Is it a file that can be written, or a database's cursor without rows? Read from where it stands, it is empty."""
    if hasattr(value, "execute"):
        return getattr(value, "description", "") is None
    writable = getattr(value, "writable", None)
    return callable(writable) and bool(writable())


def listed(value: Iterable[Any]) -> list[Any]:
    """The entries of an iterator, which is closed then. Raises ConfigurationFailure for one without an end."""
    entries = list(islice(value, ITERATED_MAX + 1))
    if callable(close := getattr(value, "close", None)):
        close()
    if len(entries) > ITERATED_MAX:
        raise _endless(value)
    return entries


def _endless(value: object) -> ConfigurationFailure:
    return ConfigurationFailure(
        f"a {type(value).__qualname__} has more than {ITERATED_MAX} entries: hand on a part of them",
        detail="",
    )
