"""The step results of one execution, in memory and in the journal."""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, Final, Literal

from pydantic_core import PydanticSerializationError, to_json

from coterie.engine.failures import ConfigurationFailure
from coterie.engine.functions.objects import LocalObjects, pickle_value
from coterie.engine.functions.readable import to_readable_json
from coterie.engine.functions.values import decode_value, decode_value_bytes, encode_value, to_json_or_document
from coterie.engine.journal.port import Journal
from coterie.engine.model import Json
from coterie_protocols.bounded_cache import BoundedCache

StorageMode = Literal["objects", "values", "documents"]
"""How results are stored.

- objects: unchanged, in memory.
- values: in the journal, in a form from which equal values can be restored.
- documents: as the JSON produced by functions in other processes, which only those processes decode.
"""

CACHED_BYTES_MAX: Final = 16 * 1024 * 1024
"""Maximum total JSON size of cached results. Other results are read from the journal on demand."""

OBJECT_BYTES_MAX: Final = 64 * 1024
"""Without a store, the largest result that is also copied as JSON. Larger results exist only as objects."""

_IMMUTABLE_TYPES: Final = (type(None), bool, int, str)
_MISSING: Final = object()
_SIZED_TYPES: Final = frozenset({str, bytes, list, dict, tuple, set, frozenset})
_ENTRY_BYTES: Final = 256


class ResultStore:
    """Step results by position. `earlier` holds the results of the same execution from before a manual retry."""

    def __init__(
        self, journal: Journal, execution: str, mode: StorageMode, bytes_max: int, earlier: "ResultStore | None" = None
    ) -> None:
        self.journal = journal
        self._execution = execution
        self._mode = mode
        self._bytes_max = bytes_max
        self.cache = BoundedCache[int, Any](max_weight=CACHED_BYTES_MAX, lru=False)
        self._unsaved: dict[int, bytes] = {}
        self._shared: dict[int, dict[int, Any]] = {}  # by map step
        self.objects: dict[int, Any] = {} if earlier is None else earlier.objects
        self.local_objects: LocalObjects = LocalObjects() if earlier is None else earlier.local_objects

    def put(self, position: int, value: Any) -> bytes | None:
        """Store a result and return its JSON for the journal, or None if the result is None.

        Raise ConfigurationFailure if the result cannot be stored.
        """
        if self._mode == "objects":
            self.objects[position] = value
        if value is None:
            self._add_to_cache(position, None, 0)
            return None
        if self._mode == "objects" and _is_large(value):
            return to_json(self.local_objects.hold(value))
        data = self.serialize(value)
        if self._mode == "objects":
            return data
        self._unsaved[position] = data
        if type(value) in _IMMUTABLE_TYPES:
            self._add_to_cache(position, value, len(data))
        return data

    def serialize(self, value: Any) -> bytes:
        """Return the JSON of a result. Raise ConfigurationFailure if it has none, or is too large."""
        try:
            data = to_json(self.encode(value), inf_nan_mode="constants")
        except PydanticSerializationError as error:
            raise ConfigurationFailure(f"the result cannot be stored: {error}", detail="") from None
        if not self.fits(len(data)):
            raise ConfigurationFailure(
                f"the result is {len(data)} bytes of JSON; the limit is {self._bytes_max} (result_bytes_max): "
                "write it to a file and return the file name",
                detail="",
            )
        return data

    def encode(self, value: Any) -> Json:
        """Encode a value as JSON for the journal. Raise ConfigurationFailure if that is not possible."""
        match self._mode:
            case "objects":
                return encode_value(value, self.local_objects.hold)
            case "values":
                return encode_value(value, pickle_value)
            case "documents":
                return to_readable_json(value)

    def decode(self, document: Json) -> Any:
        """Decode a value from its journal JSON. Raise ConfigurationFailure if that is not possible."""
        return document if self._mode == "documents" else decode_value(document)

    def _read(self, data: bytes) -> Any:
        return json.loads(data) if self._mode == "documents" else decode_value_bytes(data)

    def fits(self, size: int) -> bool:
        """Return whether a result of `size` bytes of JSON is within the limit."""
        return self._mode == "objects" or size <= self._bytes_max

    def get(self, position: int) -> Any:
        """Return a step's result, or None if it returned nothing. Raise ConfigurationFailure if it cannot be decoded.

        With a store, each caller gets its own copy. Otherwise a function could mutate the shared value, and other steps
        would see that mutation only until the next restart.
        """
        if position in self.objects:
            return self.objects[position]
        value = self.cache.get(position, _MISSING)
        if value is not _MISSING:
            return value
        data = self._unsaved.get(position) or self.journal.result(self._execution, position)
        value = None if data is None else self._read(data)
        if self._mode != "values" or type(value) in _IMMUTABLE_TYPES:
            self._add_to_cache(position, value, len(data or b""))
        return value

    def get_shared(self, map_step: int, position: int) -> Any:
        """Return a step's result for a child of `map_step`. All children share one copy until `end_sharing`."""
        shared = self._shared.setdefault(map_step, {})
        if position not in shared:
            shared[position] = self.get(position)
        return shared[position]

    def end_sharing(self, map_step: int) -> None:
        """Drop the results shared by the children of a map step."""
        self._shared.pop(map_step, None)

    def get_for_display(self, position: int) -> Any:
        """Return a result for callers other than steps.

        Results of functions that ran in other processes are returned as JSON.
        """
        value = self.get(position)
        return to_json_or_document(value) if self._mode == "documents" else value

    def mark_saved(self) -> None:
        """Record that all results so far have been committed to the journal."""
        self._unsaved.clear()

    def gather(self, first: int, count: int) -> Any:
        """Return `count` results starting at position `first`, as a list that can be passed to `put`."""
        if self._mode == "objects":
            return [self.get(position) for position in range(first, first + count)]
        gathered: list[Json] = [None] * count
        for position, data in self.journal.results(self._execution, first, count):
            gathered[position - first] = self._read(data)
        return gathered

    def _add_to_cache(self, position: int, value: Any, size: int) -> None:
        self.cache.put(position, value, size + _ENTRY_BYTES)


class DependencyResults(Mapping[str, Any]):
    """The results of an attempt's dependencies, by step ID. Each result is loaded on first access."""

    __slots__ = ("_loaded", "_positions", "_read")

    def __init__(self, positions: Mapping[str, int], read: Callable[[int], Any]) -> None:
        self._positions = positions
        self._read = read
        self._loaded: dict[str, Any] = {}

    def __getitem__(self, step: str) -> Any:
        if step not in self._loaded:
            self._loaded[step] = self._read(self._positions[step])
        return self._loaded[step]

    def __contains__(self, step: object) -> bool:
        return step in self._positions

    def __iter__(self) -> Iterator[str]:
        return iter(self._positions)

    def __len__(self) -> int:
        return len(self._positions)


def _is_large(value: Any) -> bool:
    """Estimate whether the value's JSON would exceed OBJECT_BYTES_MAX, without serializing it."""
    size, level = 0, [value]
    while level and size <= OBJECT_BYTES_MAX:
        sized = [item for item in level if type(item) in _SIZED_TYPES]
        size += len(level) + sum(map(len, sized))
        level = [*chain.from_iterable(_get_children(item) for item in sized)] if size <= OBJECT_BYTES_MAX else []
    return size > OBJECT_BYTES_MAX


def _get_children(value: Any) -> Iterable[Any]:
    return value.values() if type(value) is dict else () if type(value) in (str, bytes) else value
