"""The results of one execution: what steps returned, and what the journal keeps of it."""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, Final, Literal

from pydantic_core import to_json

from coterie.engine.failures import ConfigurationFailure
from coterie.engine.functions.objects import ObjectsHere, pickled
from coterie.engine.functions.readable import readable
from coterie.engine.functions.values import json_or_document, kept, restored, restored_text
from coterie.engine.journal.port import Journal
from coterie.engine.model import Json
from coterie_protocols.bounded_cache import BoundedCache

Keeping = Literal["objects", "values", "documents"]
"""The ways to keep results. objects: as they are, in memory. values: so that equal ones can be made of the journal.
documents: the JSON of functions that ran in other processes, which is for these to read."""

CACHED_BYTES_MAX: Final = 16 * 1024 * 1024
"""The JSON of results that are remembered, together; others are read from the journal when somebody asks."""

OBJECT_BYTES_MAX: Final = 64 * 1024
"""Without a store, the memory for a second copy of a result: a larger one is its object alone."""

_PLAIN: Final = (type(None), bool, int, str)
_UNKNOWN: Final = object()
_SIZED: Final = frozenset({str, bytes, list, dict, tuple, set, frozenset})
_ENTRY_BYTES: Final = 256


class Results:
    """The results by position. `earlier` are those of the same execution before somebody had it tried again."""

    def __init__(
        self, journal: Journal, execution: str, keeping: Keeping, bytes_max: int, earlier: "Results | None" = None
    ) -> None:
        self.journal = journal
        self._execution = execution
        self._keeping = keeping
        self._bytes_max = bytes_max
        self.cache = BoundedCache[int, Any](max_weight=CACHED_BYTES_MAX, lru=False)
        self._unsaved: dict[int, bytes] = {}
        self._shared: dict[int, dict[int, Any]] = {}  # by map step
        self.objects: dict[int, Any] = {} if earlier is None else earlier.objects
        self.here: ObjectsHere = ObjectsHere() if earlier is None else earlier.here

    def put(self, position: int, value: Any) -> bytes | None:
        """The JSON to keep for it (None for None). Raises ConfigurationFailure for what cannot be kept."""
        if self._keeping == "objects":
            self.objects[position] = value
        if value is None:
            self._remember(position, None, 0)
            return None
        if self._keeping == "objects" and _is_large(value):
            return to_json(self.here.hold(value))
        data = to_json(self.document(value), inf_nan_mode="constants")
        if self._keeping == "objects":
            return data
        if not self.fits(len(data)):
            raise ConfigurationFailure(
                f"the result is {len(data)} bytes of JSON; the limit is {self._bytes_max} (result_bytes_max): "
                "write it to a file and return its name",
                detail="",
            )
        self._unsaved[position] = data
        if type(value) in _PLAIN:
            self._remember(position, value, len(data))
        return data

    def document(self, value: Any) -> Json:
        """The JSON that stands for a value in the journal. Raises ConfigurationFailure."""
        match self._keeping:
            case "objects":
                return kept(value, self.here.hold)
            case "values":
                return kept(value, pickled)
            case "documents":
                return readable(value)

    def value(self, document: Json) -> Any:
        """The value for which it stands. Raises ConfigurationFailure."""
        return document if self._keeping == "documents" else restored(document)

    def _read(self, data: bytes) -> Any:
        return json.loads(data) if self._keeping == "documents" else restored_text(data)

    def fits(self, size: int) -> bool:
        """May a result be so many bytes of JSON?"""
        return self._keeping == "objects" or size <= self._bytes_max

    def get(self, position: int) -> Any:
        """The result of that step; None if it returned nothing. Raises ConfigurationFailure.

        Of values in a store each caller gets a copy: a function may change what it gets, and a restart would undo that.
        """
        if position in self.objects:
            return self.objects[position]
        value = self.cache.get(position, _UNKNOWN)
        if value is not _UNKNOWN:
            return value
        data = self._unsaved.get(position) or self.journal.result(self._execution, position)
        value = None if data is None else self._read(data)
        if self._keeping != "values" or type(value) in _PLAIN:
            self._remember(position, value, len(data or b""))
        return value

    def get_shared(self, map_step: int, position: int) -> Any:
        """The result of that step for a child of `map_step`: it is read once for all of them, until `end_sharing`."""
        shared = self._shared.setdefault(map_step, {})
        if position not in shared:
            shared[position] = self.get(position)
        return shared[position]

    def end_sharing(self, map_step: int) -> None:
        """Forgets what the children of a map step have read."""
        self._shared.pop(map_step, None)

    def seen(self, position: int) -> Any:
        """The result for others than steps: of functions in other processes the JSON."""
        value = self.get(position)
        return json_or_document(value) if self._keeping == "documents" else value

    def saved(self) -> None:
        """Notes that all results so far are in the journal."""
        self._unsaved.clear()

    def gather(self, first: int, count: int) -> Any:
        """The list of so many results from `first` on, as `put` takes it."""
        if self._keeping == "objects":
            return [self.get(position) for position in range(first, first + count)]
        gathered: list[Json] = [None] * count
        for position, data in self.journal.results(self._execution, first, count):
            gathered[position - first] = self._read(data)
        return gathered

    def _remember(self, position: int, value: Any, size: int) -> None:
        self.cache.put(position, value, size + _ENTRY_BYTES)


class NeededResults(Mapping[str, Any]):
    """The results of the steps at `positions`, by id, for one attempt. Each is read when it is first asked for."""

    __slots__ = ("_known", "_positions", "_read")

    def __init__(self, positions: Mapping[str, int], read: Callable[[int], Any]) -> None:
        self._positions = positions
        self._read = read
        self._known: dict[str, Any] = {}

    def __getitem__(self, step: str) -> Any:
        if step not in self._known:
            self._known[step] = self._read(self._positions[step])
        return self._known[step]

    def __contains__(self, step: object) -> bool:
        return step in self._positions

    def __iter__(self) -> Iterator[str]:
        return iter(self._positions)

    def __len__(self) -> int:
        return len(self._positions)


def _is_large(value: Any) -> bool:
    """Would its JSON take more than OBJECT_BYTES_MAX? Found without making it."""
    size, level = 0, [value]
    while level and size <= OBJECT_BYTES_MAX:
        sized = [each for each in level if type(each) in _SIZED]
        size += len(level) + sum(map(len, sized))
        level = [*chain.from_iterable(_below(each) for each in sized)] if size <= OBJECT_BYTES_MAX else []
    return size > OBJECT_BYTES_MAX


def _below(value: Any) -> Iterable[Any]:
    return value.values() if type(value) is dict else () if type(value) in (str, bytes) else value
