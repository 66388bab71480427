"""Copying and template escaping of the arguments that a workflow function passes to its tasks."""

from collections.abc import Callable, Iterator, MappingView
from typing import Any, Final

from coterie.engine.functions.iterators import collect_items
from coterie.engine.model import Json

CONTAINERS: Final = (dict, list, tuple, set, frozenset)
_LAZY: Final = (Iterator, MappingView)
_OPEN: Final = "${{"


def map_leaves(value: Any, transform: Callable[[Any], Any]) -> Any:
    """Return a copy of `value` with `transform` applied to every leaf.

    Copying protects against later mutation by the workflow function. Lazy iterators such as generators and `zip` become
    lists, because tasks called inside them record their steps only when iterated. Container subclasses are treated as
    leaves. Raise ConfigurationFailure for an unbounded iterator.
    """
    kind: type[Any] = type(value)
    if kind is dict:
        return {map_leaves(key, transform): map_leaves(item, transform) for key, item in value.items()}
    if kind in CONTAINERS:
        return kind([map_leaves(item, transform) for item in value])
    if _is_lazy(kind):
        return map_leaves(collect_items(value), transform)
    return transform(value)


def _is_lazy(kind: type) -> bool:
    """Return whether `kind` is a built-in iterator or dict view. Files and cursors are left for the task to consume."""
    return kind.__module__ in ("builtins", "itertools") and issubclass(kind, _LAZY)


def is_named_tuple(value: object) -> bool:
    """Return whether the value's class was created by `namedtuple` or `NamedTuple`."""
    return isinstance(value, tuple) and hasattr(value, "_make")


class Template(str):
    """A string that is an intentional template and must not be escaped."""


def escape_templates(document: Json) -> Json:
    """Escape the strings in `document` so that they render literally. Keys are never rendered and stay unchanged."""
    if isinstance(document, Template):
        return str(document)
    if isinstance(document, str):
        return document.replace(_OPEN, f"{_OPEN} '{_OPEN}' }}}}")
    if isinstance(document, dict):
        return {key: escape_templates(item) for key, item in document.items()}
    return [escape_templates(item) for item in document] if isinstance(document, list) else document
