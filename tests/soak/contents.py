"""Sums the lengths of all collections reachable from a replica, by owning attribute."""

from collections import Counter, deque
from collections.abc import Collection, Iterator, Mapping
from typing import Any, cast

from coterie_protocols.replica.replica import Replica


def count_items(root: Replica) -> Counter[str]:
    """Count the items in a replica, keyed by `module.Class.attribute`."""
    counts, seen, queue = Counter[str](), {id(root)}, deque[tuple[str, object]]([("", root)])
    while queue:
        holder, value_object = queue.popleft()
        if isinstance(value_object, Mapping | list | set | frozenset | tuple | deque):
            counts[holder] += len(cast(Collection[object], value_object))
        for name, part in _parts(holder, value_object):
            if id(part) not in seen and not isinstance(part, str | bytes | int | float | type | None):
                seen.add(id(part))
                queue.append((name, part))
    return counts


def _parts(holder: str, value_object: object) -> Iterator[tuple[str, object]]:
    if isinstance(value_object, Mapping):
        for key, value in cast(Mapping[object, object], value_object).items():
            yield holder, key
            yield holder, value
    elif isinstance(value_object, list | set | frozenset | tuple | deque):
        for item in cast(Collection[object], value_object):
            yield holder, item
    elif classes := [item for item in type(value_object).__mro__ if item.__module__.startswith("coterie_protocols")]:
        owner = f"{classes[0].__module__.removeprefix('coterie_protocols.')}.{classes[0].__name__}"
        for name in _attributes(value_object):
            yield f"{owner}.{name}", getattr(value_object, name, None)


def _attributes(value_object: Any) -> set[str]:
    slots = {name for item in type(value_object).__mro__ for name in getattr(item, "__slots__", ())}
    return slots | set(getattr(value_object, "__dict__", {}))
