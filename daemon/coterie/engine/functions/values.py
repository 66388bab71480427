"""Lossless JSON encoding of Python values, for storage and for passing between processes.

JSON values are unchanged. Tuples, sets and other non-JSON containers become single-key objects such as
{"$python:tuple": [1, 2]}, so that they can still contain references. Everything else is pickled, unless
it is described as data (see `data/`). To display a value
without executing its code, use `as_json`.

Worker processes import this module, so it may depend only on the standard library.
"""

import base64
import json
import math
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import cache
from itertools import chain
from typing import Any, Final

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.data import Builders
from coterie.engine.functions.objects import OBJECT, STORED, get_local_object, pickle_value, read_stored, unpickle_value
from coterie.engine.functions.readable import to_readable_json

Json = Any
Leaf = Callable[[Any], Json]
"""An encoder for values that are neither JSON nor containers. Raises ConfigurationFailure."""

_MARK: Final = "$python:"
DATA: Final = "$python:data"
_BYTES: Final = "$python:bytes"
_DICT: Final = "$python:dict"
_CONTAINERS_BY_MARK: Final[Mapping[str, type[Any]]] = {
    f"{_MARK}{kind.__name__}": kind for kind in (tuple, set, frozenset)
}
_MARKS: Final[Mapping[type[Any], str]] = {kind: mark for mark, kind in _CONTAINERS_BY_MARK.items()}
_TEXT: Final[frozenset[type]] = frozenset({str})
_CHECKED: Final[frozenset[type]] = frozenset({int, float, str})
_ATOMS: Final[frozenset[type]] = _CHECKED | {type(None), bool}
_JSON: Final[frozenset[type]] = _ATOMS | {list, dict}

DEPTH_MAX: Final = 32
"""The nesting depth beyond which values are pickled whole."""

INTEGER_BITS_MAX: Final = 1024
"""Larger integers are pickled, because Python cannot parse more than 4300 digits."""


def encode_value(value: Any, leaf: Leaf, reserved: str = _MARK) -> Json:
    """Encode a value as JSON that `decode_value` turns back into an equal value. Exceptions from `leaf` propagate.

    In the output, only markers for `decode_value` have keys that start with `reserved`.
    """
    return value if is_json(value, reserved) else _encode_recursive(value, leaf, reserved, ())


def _encode_recursive(value: Any, leaf: Leaf, reserved: str, ancestor_ids: tuple[int, ...]) -> Json:
    kind: type[Any] = type(value)
    if kind in _ATOMS and _are_json_atoms(kind, [value]):
        return value
    if kind is bytes:
        return {_BYTES: base64.urlsafe_b64encode(value).decode()}
    if (kind not in (list, dict) and kind not in _MARKS) or len(ancestor_ids) == DEPTH_MAX or id(value) in ancestor_ids:
        return leaf(value)
    ancestor_ids = (*ancestor_ids, id(value))
    if kind is not dict:
        entries = [_encode_recursive(item, leaf, reserved, ancestor_ids) for item in value]
        if kind in (set, frozenset):
            entries.sort(key=json.dumps)  # same order in every process
        return entries if kind is list else {_MARKS[kind]: entries}
    if _are_plain_keys(value, reserved):
        return {key: _encode_recursive(item, leaf, reserved, ancestor_ids) for key, item in value.items()}
    return {
        _DICT: [
            [
                _encode_recursive(key, leaf, reserved, ancestor_ids),
                _encode_recursive(item, leaf, reserved, ancestor_ids),
            ]
            for key, item in value.items()
        ]
    }


def is_json(value: Any, reserved: str = _MARK) -> bool:
    """Return whether the value survives a JSON round trip unchanged. Checks one nesting level at a time, for speed."""
    level = [value]
    if type(value) in _ATOMS:
        return type(value) not in _CHECKED or _are_json_atoms(type(value), level)
    for _ in range(DEPTH_MAX):
        kinds: set[type[Any]] = set(map(type, level))
        if not kinds <= _JSON:
            return False
        for kind in kinds & _CHECKED:
            if not _are_json_atoms(kind, level if len(kinds) == 1 else [item for item in level if type(item) is kind]):
                return False
        objects = [item for item in level if type(item) is dict] if dict in kinds else []
        lists = {id(item): item for item in level if type(item) is list} if list in kinds else {}
        if not objects and not lists:
            return True
        if not _are_plain_keys({*chain.from_iterable(objects)}, reserved):
            return False
        level = [*chain.from_iterable(map(dict[Any, Any].values, objects)), *chain.from_iterable(lists.values())]
    return False


def _are_json_atoms(kind: type, values: list[Any]) -> bool:
    if kind is float:
        return all(map(math.isfinite, values))
    if kind is int:
        return max(map(int.bit_length, values)) <= INTEGER_BITS_MAX
    return kind is not str or _is_utf8_encodable("".join(values))


def _are_plain_keys(keys: Collection[Any], reserved: str) -> bool:
    if not set(map(type, keys)) <= _TEXT:
        return False
    text = "\n".join(keys)
    return _is_utf8_encodable(text) and (reserved not in text or not any(key.startswith(reserved) for key in keys))


def _is_utf8_encodable(text: str) -> bool:
    """Return False if the text contains a lone surrogate."""
    if text.isascii():
        return True
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def make_portable(document: Json, leaf: Leaf = pickle_value) -> Json:
    """Replace references to in-process objects with pickles. Raise ConfigurationFailure if that fails."""
    if isinstance(document, dict):
        mapping: dict[str, Json] = document
        if OBJECT in mapping:
            return leaf(get_local_object(mapping[OBJECT]))
        return {key: make_portable(item, leaf) for key, item in mapping.items()}
    return [make_portable(item, leaf) for item in document] if isinstance(document, list) else document


def contains_markers(document: Json) -> bool:
    """Return whether the document contains an encoded non-JSON value at any depth."""
    if isinstance(document, dict):
        return is_marked(document) or any(map(contains_markers, document.values()))
    return isinstance(document, list) and any(map(contains_markers, document))


# --- decoding ---


def get_container_entries(document: Json) -> list[Json] | None:
    """Return the encoded elements of an encoded tuple or set, or None for any other document."""
    mark = next(iter(document), "") if isinstance(document, dict) else ""
    return document[mark] if mark in _CONTAINERS_BY_MARK else None


def is_marked(document: Json) -> bool:
    """Return whether the document itself, ignoring its children, encodes a non-JSON value."""
    first = next(iter(document), None) if isinstance(document, dict) else None
    return isinstance(first, str) and first.startswith(_MARK)


def decode_value_bytes(document: bytes) -> Any:
    """Decode a value from serialized JSON."""
    value = json.loads(document)
    return decode_value(value) if _MARK.encode() in document else value


def decode_value(document: Json, decode_child: Callable[[Json], Any] | None = None) -> Any:
    """Reverse `encode_value`. `decode_child` decodes container elements and defaults to this function.

    Raise ConfigurationFailure if a referenced object or pickled class is no longer available.
    """
    decode_child = decode_child or decode_value
    if type(document) is list:
        return [decode_child(item) for item in document]
    if type(document) is not dict:
        return document
    mapping: dict[str, Json] = document
    match next(iter(mapping), ""):
        case mark if mark in _CONTAINERS_BY_MARK:
            return _CONTAINERS_BY_MARK[mark](map(decode_child, mapping[mark]))
        case "$python:dict":
            return {decode_child(key): decode_child(item) for key, item in mapping[_DICT]}
        case "$python:bytes":
            return base64.urlsafe_b64decode(mapping[_BYTES])
        case "$python:object":
            return get_local_object(mapping[OBJECT])
        case "$python:pickle":
            return unpickle_value(mapping)
        case "$python:stored":
            return decode_child(json.loads(read_stored(*mapping[STORED])))
        case "$python:data":
            kind, parts = mapping[DATA]
            return get_builders()[kind](*decode_child(parts))
        case _:
            return {key: decode_child(item) for key, item in mapping.items()}


@cache
def get_builders() -> Builders:
    """Return those for the kinds of data that need no class of the user."""
    from coterie.engine.functions.data import arrays, frames, standard  # lazy: most values are JSON

    return {**arrays.BUILDERS, **frames.BUILDERS, **standard.BUILDERS}


# --- plain JSON for display, templates and other programs ---


def _require_view(document: Json) -> Json:
    if "json" not in document:
        raise ConfigurationFailure("the value is not JSON: only Python functions can use it", detail="")
    return document["json"]


def as_json(value: Any, convert_object: Callable[[Json], Json] = _require_view) -> Json:
    """Convert a value or encoded document to plain JSON. `convert_object` gets the documents of pickles and data.

    Dates become strings, sets become lists, and models and dataclasses become objects. Raise ConfigurationFailure if
    the value has no JSON representation.
    """
    if is_json(value):
        return value
    if isinstance(value, list):
        return [as_json(item, convert_object) for item in value]
    if not is_marked(value):
        if not _is_plain_object(value):
            return to_readable_json(value)
        return {key: as_json(item, convert_object) for key, item in value.items()}
    match next(iter(value)):
        case mark if mark in _CONTAINERS_BY_MARK:
            return as_json(value[mark], convert_object)
        case "$python:dict":
            return {str(as_json(key, _read_view)): as_json(item, convert_object) for key, item in value[_DICT]}
        case "$python:bytes":
            return value[_BYTES]
        case "$python:object":
            return to_readable_json(get_local_object(value[OBJECT]))
        case _:
            return convert_object(value)


def _read_view(document: Json) -> Json:
    return document.get("json", document)


def to_json_or_document(document: Json) -> Json:
    """Convert a document to plain JSON, except for the values in it that have no such form."""
    with suppress(ConfigurationFailure):
        return as_json(document, _read_view)
    return document


def to_plain_json_bytes(document: bytes) -> bytes:
    """Convert a serialized document to serialized plain JSON."""
    if _MARK.encode() not in document:
        return document
    return json.dumps(to_json_or_document(json.loads(document)), separators=(",", ":")).encode()


def _is_plain_object(value: Any) -> bool:
    return type(value) is dict and set(map(type, value)) <= {str}
