"""The items of a list that one run gets."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, TypeVar

from coterie.lists.plan import Item, Plan

if TYPE_CHECKING:
    from coterie.features.items.recipe import Recipe

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Subset:
    """The fields after `positions` are for `--done`."""

    plan: Plan
    positions: Sequence[int]
    """In the whole list, and in ascending order."""
    keys: Sequence[bytes] = ()
    """Of the whole list."""
    pending: Sequence[Item] = ()
    """The items that earlier runs have added."""
    known_keys: Iterable[bytes] = ()
    recipe: "Recipe | None" = None

    def select(self, values: Iterable[T]) -> Iterator[T]:
        """`values` has one for each item of the whole list."""
        remaining = iter(values)
        start = 0
        for position in self.positions:
            yield next(islice(remaining, position - start, None))
            start = position + 1

    def complete(self, items: Iterable[Item]) -> Iterator[Item]:
        """Give the selected items their keys and numbers, and append the pending ones."""
        for number, (item, position) in enumerate(zip(items, self.positions, strict=True)):
            yield item._replace(shift=position - number, key=self.keys[position].hex()) if self.keys else item
        yield from self.pending
