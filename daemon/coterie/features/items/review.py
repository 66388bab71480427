"""Decides which items of a list are due, done or stale, for a client and for the dispatcher of a schedule.

An item is *due* if the record has no result for it. A result is *stale* if a first run could give another one today.
"""

from array import array
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import chain, islice
from typing import NamedTuple

from coterie.features.items.done_record import SLOT_BYTES, Dependencies, DoneRecord, Result
from coterie.features.items.recipe import Recipe
from coterie.lists.opened import UNOBSERVED
from coterie.lists.plan import Item, Plan


class Rest(NamedTuple):
    """What one run does."""

    plan: Plan
    positions: Sequence[int]
    """Of the listed items, in the whole list."""
    pending: list[Item]
    """The added items that follow those."""
    repeats: frozenset[str]
    """See `Recipe.repeats`."""


def adopt_results(record: DoneRecord, today: Recipe) -> bytes:
    """Let the results of 0.7.0 count as those of today's command. Return the lines to append."""
    if record.adopted or all(result.recipe for result in record.results.values()):
        return b""
    return record.add_dependencies(today, today.named) + record.write(adopted=today.name)


def explain_change(record: DoneRecord, then: Dependencies, today: Recipe) -> str:
    """Return an empty string if nothing has changed."""
    for part in {**then.settings, **today.settings}:
        if then.settings.get(part) != today.settings.get(part):
            return f"{part} has changed"
    for name, digest in then.files.items():
        if name in today.own or (then.is_whole and name in today.delivered):
            continue
        current = today.find_digest(name)
        if record.trace(name, digest) != record.trace(name, current):
            return f"{name} has changed" if current else f"{name} is no longer in the source tree"
    if not then.is_whole:
        return ""
    inputs = {result.item for result in record.results.values()}
    others = set(today.files).difference(then.files, today.delivered, record.own_files, inputs)
    return next((f"{name} is new" for name in sorted(others) if record.trace(name, today.files[name])), "")


class Review:
    """`keys` are those of the whole list, and `plan` is its plan. Without a recipe for `today`, nothing is stale.

    `explain_loss` says what a result lacks, if anything.
    """

    def __init__(
        self,
        record: DoneRecord,
        keys: Sequence[bytes],
        plan: Plan,
        today: Recipe | None,
        explain_loss: Callable[[Result], str] = lambda _: "",
    ) -> None:
        self._record = record
        self._keys = keys
        self._plan = plan
        self._today = today
        self._explain_loss = explain_loss
        self._changes: dict[str, str] = {}
        """The explanation for each recipe."""
        self._numbers: dict[bytes, int] = {}
        """Today's `{#}` of each stale item that is listed."""
        self.stale: dict[bytes, str] = {}
        """The reason for each key."""
        self._pending = record.pending.copy() if plan.can_add else {}
        self._due = array("L")
        for position, key in enumerate(keys):
            result = record.find(key)
            self._pending.pop(key, None)
            if result is None or result.adds:  # one that has added others runs again, because it may add new ones
                self._due.append(position)
            elif reason := self._explain(result, position + 1):
                self.stale[key] = reason
                self._numbers[key] = position + 1
        added = {result.key: result for result in record.results.values() if result.number and plan.can_add}
        for key in keys if added else ():
            added.pop(key, None)
        self.stale |= {key: reason for key, result in added.items() if (reason := self._explain(result, 0))}
        self.done_count = len(keys) + len(added) - len(self._due) - len(self.stale)
        self.due_count = len(self._due) + len(self._pending)

    def _explain(self, result: Result, number: int) -> str:
        if self._today is None:
            return ""
        name = result.recipe or self._record.adopted
        if name not in self._changes:
            then = self._record.dependencies.get(name)
            unknown = "the record lacks what they depend on" if name else ""
            self._changes[name] = unknown if then is None else explain_change(self._record, then, self._today)
        if self._changes[name]:
            return self._changes[name]
        has_moved = result.listed and number and result.listed != number
        if has_moved and self._today.is_numbered:
            return "the numbers for {#} have changed"
        if has_moved and result.branch:
            return "the numbers of their branches have changed"
        return self._explain_loss(result)

    def keep(self, trim: Callable[[Result], Result] = lambda result: result) -> bytes:
        """Accept the stale results, without what `trim` removes. Return the lines to append.

        They then depend on today's versions of the same files.
        """
        record = self._record
        today = self._today
        assert today is not None, "only a recipe makes results stale"
        results = [result for key in self.stale if (result := record.find(key)) is not None]
        lines: list[bytes] = []
        for name in {result.recipe or record.adopted for result in results}:
            then = record.dependencies.get(name, Dependencies(is_whole=True))
            opened = [*then.files, *today.named]
            if then.is_whole:
                opened.append(UNOBSERVED)
            lines.append(record.add_dependencies(today, opened))
        for result in results:
            number = self._numbers.get(result.key, 0)
            lines.append(record.put(trim(result)._replace(recipe=today.name, listed=number, overwritten=False)))
        self.done_count += len(self.stale)
        self.stale.clear()
        self._numbers.clear()
        return b"".join(lines)

    def plan_rest(self, first: int | None = None) -> Rest:
        """Select the due items and the stale ones, or the `first` listed ones among them."""
        record = self._record
        plan = self._plan
        positions = array("L", sorted(chain(self._due, (number - 1 for number in self._numbers.values())))[:first])
        selected = [self._keys[position] for position in positions]
        skipped = len(self._keys) - len(selected)
        # An added item must not get the number of a finished one, whose files may be named after it.
        added_shift = max(skipped, record.last_number - len(selected))
        # One more than the limit makes the run say that it is incomplete.
        chosen = {} if first else dict(islice(self._iter_added(), plan.items_max + 1))
        repeated = sum(record.find(key) is not None for key in chain(selected, chosen))
        rest = replace(
            plan,
            total=len(selected) + len(chosen),
            has_keys=True,
            is_trial=first is not None,
            skipped=skipped,
            pending=len(chosen),
            added_shift=added_shift,
            tried=len(record.tried.intersection(chain(selected, chosen))),
            finished_before=len(record.results) - repeated if plan.can_add else self.done_count,
        )
        pending = [Item(text, shift=added_shift, key=key.hex()) for key, text in chosen.items()]
        slots = (key[:SLOT_BYTES] for key in chain((self._keys[position] for position in self._due), self.stale))
        return Rest(rest, positions, pending, frozenset(slot.hex() for slot in slots if slot in record.results))

    @property
    def listed_count(self) -> int:
        """The listed items that are due or stale."""
        return len(self._due) + len(self._numbers)

    def _iter_added(self) -> Iterator[tuple[bytes, str]]:
        for key in self.stale:
            if key not in self._numbers and (result := self._record.find(key)) is not None:
                yield key, result.item
        yield from self._pending.items()

    def iter_known_keys(self) -> Iterator[bytes]:
        """Yield those that no item may add again."""
        if self._plan.can_add:
            yield from (result.key for result in self._record.results.values())
            yield from self._record.pending
