"""Goes through what a workflow function passes: copies its containers, and keeps its texts from being templates."""

from collections.abc import Callable, Iterator, MappingView
from typing import Any, Final

from coterie.engine.functions.iterators import listed
from coterie.engine.model import Json

CONTAINERS: Final = (dict, list, tuple, set, frozenset)
_LAZY: Final = (Iterator, MappingView)
_OPEN: Final = "${{"


def mapped(value: Any, change: Callable[[Any], Any]) -> Any:
    """A copy of `value` with every leaf changed: the workflow function may go on to fill its list anew.

    Generators, `zip` and the like become lists, since the tasks that they call make steps only now. Subclasses of
    containers are leaves. Raises ConfigurationFailure for an iterator without an end.
    """
    kind: type[Any] = type(value)
    if kind is dict:
        return {mapped(key, change): mapped(each, change) for key, each in value.items()}
    if kind in CONTAINERS:
        return kind([mapped(each, change) for each in value])
    if _is_lazy(kind):
        return mapped(listed(value), change)
    return change(value)


def _is_lazy(kind: type) -> bool:
    """Is it one of Python's own iterators, or a view of a dict? Files and cursors are for the task to use."""
    return kind.__module__ in ("builtins", "itertools") and issubclass(kind, _LAZY)


def is_named_tuple(value: object) -> bool:
    """Was its class made by `namedtuple` or `NamedTuple`?"""
    return isinstance(value, tuple) and hasattr(value, "_make")


class Template(str):
    """A text that is meant as a template, among others that are not."""


def escaped(document: Json) -> Json:
    """The document with templates that give its texts as they are. Keys are no templates anyway."""
    if isinstance(document, Template):
        return str(document)
    if isinstance(document, str):
        return document.replace(_OPEN, f"{_OPEN} '{_OPEN}' }}}}")
    if isinstance(document, dict):
        return {key: escaped(each) for key, each in document.items()}
    return [escaped(each) for each in document] if isinstance(document, list) else document
