"""Chooses the fresh items for a machine, so that as few input files as possible have to travel."""

from collections import OrderedDict, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import pairwise

from coterie.lists.plan import InputKey


@dataclass(slots=True, eq=False)
class _Span:
    """Consecutive positions with one input, without those at its start that are no longer fresh."""

    start: int
    end: int
    key: InputKey | None


class Placement:
    """Each machine works through one span at a time.

    It opens those whose inputs it holds, then those that nobody holds, and then those of others. Only after that does
    it share an open span. What it knows about the inputs affects only the order, so it may be wrong or out of date.

    `is_fresh` belongs to the caller. `inputs` has the key of each span, by its first position.
    """

    def __init__(self, is_fresh: bytearray, inputs: Mapping[int, InputKey]) -> None:
        self._is_fresh = is_fresh
        self._inputs = inputs
        bounds = sorted({0, len(is_fresh), *inputs})
        spans = (_Span(start, end, inputs.get(start)) for start, end in pairwise(bounds))
        self._unheld = OrderedDict.fromkeys(filter(self._trim, spans))
        """The unopened spans whose inputs no machine holds. Each other unopened one is in `_held`."""
        self._held = defaultdict[str, OrderedDict[_Span, None]](OrderedDict)
        self._unopened_by_key = defaultdict[InputKey | None, dict[_Span, None]](dict)
        for span in self._unheld:
            self._unopened_by_key[span.key][span] = None
        self._opened: dict[str, _Span] = {}
        """The span that each machine has opened last, even if that machine has left."""

    def extend(self, start: int, end: int) -> None:
        """Add positions that have no input."""
        last = next(reversed(self._unheld), None)
        if last is not None and last.key is None and last.end == start:
            last.end = end
        else:
            self._unheld[_Span(start, end, None)] = None

    def ends_span(self, position: int) -> bool:
        return position + 1 in self._inputs

    def hold(self, machine: str, keys: Iterable[InputKey]) -> None:
        """Record inputs that a machine has. Each machine then begins with the spans that the fewest others hold."""
        for key in keys:
            self._add_holder(machine, key)
        for name, spans in self._held.items():
            self._held[name] = OrderedDict.fromkeys(sorted(spans, key=self._rank))

    def _rank(self, span: _Span) -> tuple[int, int]:
        return sum(span in spans for spans in self._held.values()), span.start

    def _add_holder(self, machine: str, key: InputKey | None) -> None:
        spans = self._unopened_by_key.get(key) if key is not None else None
        if not spans or next(iter(spans)) in self._held[machine]:
            return
        for span in spans:
            self._unheld.pop(span, None)
            self._held[machine][span] = None

    def reserve(self, machine: str, count_max: int, spare_count: int) -> InputKey | None:
        """Return an input to fetch, unless the machine holds `count_max` spans or only `spare_count` are unheld."""
        if len(self._held[machine]) >= count_max or len(self._unheld) <= spare_count:
            return None
        key = next(iter(self._unheld)).key
        self._add_holder(machine, key)
        return key

    def choose(self, machine: str) -> int:
        """Return a fresh position. There must be one."""
        span = self._opened.get(machine)
        while span is None or not self._trim(span):
            span = self._opened[machine] = self._open_next(machine)
        return span.start

    def _open_next(self, machine: str) -> _Span:
        if self._held[machine] or self._unheld:
            span = next(iter(self._held[machine] or self._unheld))
        elif busiest := max(self._held.values(), key=len):
            span = next(reversed(busiest))  # its holder would come to it last
        else:
            return max(filter(self._trim, self._opened.values()), key=lambda span: span.end - span.start)
        for spans in (self._unheld, self._unopened_by_key[span.key], *self._held.values()):
            spans.pop(span, None)
        self._add_holder(machine, span.key)
        return span

    def _trim(self, span: _Span) -> bool:
        """Move the start of a span to its first fresh item, and return whether it has one."""
        first = self._is_fresh.find(1, span.start, span.end)
        span.start = span.end if first < 0 else first
        return first >= 0
