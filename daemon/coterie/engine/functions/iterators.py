"""Conversion of returned iterators to lists, since an iterator can be consumed only once.

Worker processes import this module, so it may depend only on the standard library.
"""

from collections.abc import AsyncIterator, Iterable, Iterator, MappingView, Sequence
from itertools import islice
from typing import Any, Final, cast

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.values import is_json

ITERATOR_ITEMS_MAX: Final = 10_000_000
"""The maximum number of items read from an iterator, as a guard against infinite ones."""


_ATOMS: Final[frozenset[type]] = frozenset({type(None), bool, int, float, str, bytes})


def materialize_iterators(value: Any, ancestor_ids: tuple[int, ...] = ()) -> Any:
    """Replace iterators such as generators, `zip` and open files with lists, recursing into lists, tuples and dicts.

    Exceptions from the iterators propagate. Raise ConfigurationFailure if one exceeds ITERATOR_ITEMS_MAX.
    """
    kind: type[Any] = type(value)
    if kind in _ATOMS or id(value) in ancestor_ids or (not ancestor_ids and is_json(value)):
        return value
    ancestor_ids = (*ancestor_ids, id(value))
    if kind in (list, tuple):
        entries = _materialize_entries(value, ancestor_ids)
        return value if entries is value else kind(entries)
    if kind is dict:
        fields = cast("dict[Any, Any]", value)
        values = list(fields.values())
        entries = _materialize_entries(values, ancestor_ids)
        return value if entries is values else dict(zip(fields, entries, strict=True))
    if isinstance(value, Iterator | MappingView) and not _is_for_writing(value):
        return _materialize_entries(collect_items(cast("Iterable[Any]", value)), ancestor_ids)
    return value


async def collect_async_items(value: AsyncIterator[Any]) -> list[Any]:
    """Collect the items of an async iterator into a list."""
    entries: list[Any] = []
    async for item in value:
        entries.append(materialize_iterators(item))
        if len(entries) > ITERATOR_ITEMS_MAX:
            raise _build_too_many_items_error(value)
    return entries


def _materialize_entries(entries: Sequence[Any], ancestor_ids: tuple[int, ...]) -> Sequence[Any]:
    """Materialize the iterators in `entries`. Return the same object if there are none."""
    if set(map(type, entries)) <= _ATOMS:
        return entries
    converted = [materialize_iterators(item, ancestor_ids) for item in entries]
    return entries if all(new is old for new, old in zip(converted, entries, strict=True)) else converted


def _is_for_writing(value: object) -> bool:
    """Return whether `value` is a writable file or a database cursor without rows.

    Iterating over either would yield nothing.
    """
    if hasattr(value, "execute"):
        return getattr(value, "description", "") is None
    writable = getattr(value, "writable", None)
    return callable(writable) and bool(writable())


def collect_items(value: Iterable[Any]) -> list[Any]:
    """Collect an iterator's items and close it. Raise ConfigurationFailure if it exceeds ITERATOR_ITEMS_MAX."""
    entries = list(islice(value, ITERATOR_ITEMS_MAX + 1))
    if callable(close := getattr(value, "close", None)):
        close()
    if len(entries) > ITERATOR_ITEMS_MAX:
        raise _build_too_many_items_error(value)
    return entries


def _build_too_many_items_error(value: object) -> ConfigurationFailure:
    return ConfigurationFailure(
        f"a {type(value).__qualname__} yielded more than {ITERATOR_ITEMS_MAX} items: pass a smaller slice",
        detail="",
    )
