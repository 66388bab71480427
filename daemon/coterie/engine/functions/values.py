"""Python values as JSON, and back: so they are kept in a store, and handed from process to process.

What JSON can say stands as it is. Containers that it lacks are objects with one key, {"$python:tuple": [1, 2]}, so that
references may stand in them; anything else is pickled. Who only wants to read it takes `as_json`, which runs no code of
the value's.

Workers import this module too: the standard library is all it may need.
"""

import base64
import json
import math
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from itertools import chain
from typing import Any, Final

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.objects import OBJECT, held_object, pickled, unpickled
from coterie.engine.functions.readable import readable

Json = Any
Leaf = Callable[[Any], Json]
"""Makes JSON of a value that no container is, and that JSON lacks. Raises ConfigurationFailure."""

_MARK: Final = "$python:"
_BYTES: Final = "$python:bytes"
_DICT: Final = "$python:dict"
_LISTED: Final[Mapping[str, type[Any]]] = {f"{_MARK}{kind.__name__}": kind for kind in (tuple, set, frozenset)}
_MARKS: Final[Mapping[type[Any], str]] = {kind: mark for mark, kind in _LISTED.items()}
_TEXT: Final[frozenset[type]] = frozenset({str})
_CHECKED: Final[frozenset[type]] = frozenset({int, float, str})
_ATOMS: Final[frozenset[type]] = _CHECKED | {type(None), bool}
_JSON: Final[frozenset[type]] = _ATOMS | {list, dict}

DEPTH_MAX: Final = 32
"""The depth in lists and objects below which values are pickled whole."""

INTEGER_BITS_MAX: Final = 1024
"""Python reads no numbers of more than 4300 digits from a text."""


def kept(value: Any, leaf: Leaf, reserved: str = _MARK) -> Json:
    """The value as JSON from which `restored` makes an equal one. Raises what `leaf` raises.

    No object in it has a key that begins with `reserved`, but for what is meant for `restored`.
    """
    return value if is_json(value, reserved) else _kept(value, leaf, reserved, ())


def _kept(value: Any, leaf: Leaf, reserved: str, within: tuple[int, ...]) -> Json:
    kind: type[Any] = type(value)
    if kind in _ATOMS and _atoms_fit(kind, [value]):
        return value
    if kind is bytes:
        return {_BYTES: base64.urlsafe_b64encode(value).decode()}
    if (kind not in (list, dict) and kind not in _MARKS) or len(within) == DEPTH_MAX or id(value) in within:
        return leaf(value)
    within = (*within, id(value))
    if kind is not dict:
        entries = [_kept(each, leaf, reserved, within) for each in value]
        if kind in (set, frozenset):
            entries.sort(key=json.dumps)  # the same in each process
        return entries if kind is list else {_MARKS[kind]: entries}
    if _keys_fit(value, reserved):
        return {key: _kept(each, leaf, reserved, within) for key, each in value.items()}
    return {
        _DICT: [
            [_kept(key, leaf, reserved, within), _kept(each, leaf, reserved, within)] for key, each in value.items()
        ]
    }


def is_json(value: Any, reserved: str = _MARK) -> bool:
    """Does JSON give back the very same? All values of one level are looked at together, which is quick."""
    level = [value]
    if type(value) in _ATOMS:
        return type(value) not in _CHECKED or _atoms_fit(type(value), level)
    for _ in range(DEPTH_MAX):
        kinds: set[type[Any]] = set(map(type, level))
        if not kinds <= _JSON:
            return False
        for kind in kinds & _CHECKED:
            if not _atoms_fit(kind, level if len(kinds) == 1 else [each for each in level if type(each) is kind]):
                return False
        objects = [each for each in level if type(each) is dict] if dict in kinds else []
        lists = {id(each): each for each in level if type(each) is list} if list in kinds else {}
        if not objects and not lists:
            return True
        if not _keys_fit({*chain.from_iterable(objects)}, reserved):
            return False
        level = [*chain.from_iterable(map(dict[Any, Any].values, objects)), *chain.from_iterable(lists.values())]
    return False


def _atoms_fit(kind: type, values: list[Any]) -> bool:
    if kind is float:
        return all(map(math.isfinite, values))
    if kind is int:
        return max(map(int.bit_length, values)) <= INTEGER_BITS_MAX
    return kind is not str or _encodable("".join(values))


def _keys_fit(keys: Collection[Any], reserved: str) -> bool:
    if not set(map(type, keys)) <= _TEXT:
        return False
    text = "\n".join(keys)
    return _encodable(text) and (reserved not in text or not any(key.startswith(reserved) for key in keys))


def _encodable(text: str) -> bool:
    """Half a surrogate pair is no text to UTF-8."""
    if text.isascii():
        return True
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def portable(document: Json) -> Json:
    """The document with the objects of this process that it refers to pickled. Raises ConfigurationFailure."""
    if isinstance(document, dict):
        mapping: dict[str, Json] = document
        if OBJECT in mapping:
            return pickled(held_object(mapping[OBJECT]))
        return {key: portable(each) for key, each in mapping.items()}
    return [portable(each) for each in document] if isinstance(document, list) else document


def holds_values(document: Json) -> bool:
    """Is there anything in it, however deep, that stands for what JSON lacks?"""
    if isinstance(document, dict):
        return is_marked(document) or any(map(holds_values, document.values()))
    return isinstance(document, list) and any(map(holds_values, document))


# --- and back ---


def entries_of(document: Json) -> list[Json] | None:
    """The documents of what a tuple or a set holds; None for other documents."""
    mark = next(iter(document), "") if isinstance(document, dict) else ""
    return document[mark] if mark in _LISTED else None


def is_marked(document: Json) -> bool:
    """Does it stand for something that JSON lacks? What lies below it is not looked at."""
    first = next(iter(document), None) if isinstance(document, dict) else None
    return isinstance(first, str) and first.startswith(_MARK)


def restored_text(document: bytes) -> Any:
    """Restores the value of a document that is a text."""
    value = json.loads(document)
    return restored(value) if _MARK.encode() in document else value


def restored(document: Json, below: Callable[[Json], Any] | None = None) -> Any:
    """The value of which `kept` made the document; `below` restores what lies in containers, if not this function.

    Raises ConfigurationFailure for what there is no more.
    """
    below = below or restored
    if type(document) is list:
        return [below(each) for each in document]
    if type(document) is not dict:
        return document
    mapping: dict[str, Json] = document
    match next(iter(mapping), ""):
        case mark if mark in _LISTED:
            return _LISTED[mark](map(below, mapping[mark]))
        case "$python:dict":
            return {below(key): below(each) for key, each in mapping[_DICT]}
        case "$python:bytes":
            return base64.urlsafe_b64decode(mapping[_BYTES])
        case "$python:object":
            return held_object(mapping[OBJECT])
        case "$python:pickle":
            return unpickled(mapping)
        case _:
            return {key: below(each) for key, each in mapping.items()}


# --- for people, templates and other programs ---


def as_json(value: Any) -> Json:
    """Shows a value, or its document, as JSON: dates as texts, sets as lists, models and dataclasses as objects.

    Raises ConfigurationFailure for what there is no JSON of.
    """
    if is_json(value):
        return value
    if isinstance(value, list):
        return [as_json(each) for each in value]
    if not is_marked(value):
        return {key: as_json(each) for key, each in value.items()} if _is_plain_object(value) else readable(value)
    match next(iter(value)):
        case mark if mark in _LISTED:
            return as_json(value[mark])
        case "$python:dict":
            return {str(as_json(key)): as_json(each) for key, each in value[_DICT]}
        case "$python:bytes":
            return value[_BYTES]
        case "$python:object":
            return readable(held_object(value[OBJECT]))
        case _ if "json" in value:
            return value["json"]
        case _:
            raise ConfigurationFailure("there is no JSON of it: take it in a Python function", detail="")


def json_or_document(document: Json) -> Json:
    """The JSON of a document; the document itself where there is no JSON of the value."""
    with suppress(ConfigurationFailure):
        return as_json(document)
    return document


def json_text(document: bytes) -> bytes:
    """The JSON of a document that is a text, as a text."""
    if _MARK.encode() not in document:
        return document
    return json.dumps(json_or_document(json.loads(document)), separators=(",", ":")).encode()


def _is_plain_object(value: Any) -> bool:
    return type(value) is dict and set(map(type, value)) <= {str}
