"""Limits the starts for each host, without letting one host's items hold up those of another.

A host is *cooling* from a start until its interval or its pause has passed. Of the others, the one with the most fresh
items goes first, because the largest host determines how long the list takes.
"""

import heapq
from array import array
from collections import deque
from dataclasses import dataclass
from math import inf
from typing import Final

LATENESS_S_MAX: Final = 0.01
"""How much of a start's delay the next start may make up for. Timers are late, so a high rate would not be reached."""
_END: Final = -1


@dataclass(slots=True)
class _Host:
    """Its fresh items are a linked list from `first` to `last`. That can also have items that were withdrawn."""

    name: str
    first: int = _END
    last: int = _END
    count: int = 0
    next_start_at: float = -inf
    is_cooling: bool = False
    is_ready: bool = False
    """Whether it is in the heap of hosts that have fresh items."""
    parked: deque[int] | None = None
    """The waiting items that became due while it was cooling."""


class Hosts:
    """Each item costs eight bytes."""

    def __init__(self, rate: float) -> None:
        self._interval_s = 1 / rate
        self._hosts: list[_Host] = []
        self._numbers: dict[str, int] = {}
        self._host_of = array("i")
        self._successors = array("i")
        self._cooling: list[tuple[float, int]] = []
        self._ready: list[tuple[int, int]] = []
        self._changed: dict[int, None] = {}
        """The hosts that may have to enter `_ready`. That waits for `advance`, when their counts are complete."""

    def _find(self, name: str) -> int:
        if name not in self._numbers:
            self._numbers[name] = len(self._hosts)
            self._hosts.append(_Host(name))
        return self._numbers[name]

    def append(self, name: str, *, is_fresh: bool) -> None:
        """Add the item of the next position."""
        position = len(self._host_of)
        number = self._find(name)
        self._host_of.append(number)
        self._successors.append(_END)
        if not is_fresh:
            return
        host = self._hosts[number]
        if host.count:
            self._successors[host.last] = position
        else:
            host.first = position
        host.last = position
        host.count += 1
        self._changed[number] = None

    def get_name(self, position: int) -> str:
        return self._hosts[self._host_of[position]].name

    def has_fresh(self, name: str) -> bool:
        return name in self._numbers and self._hosts[self._numbers[name]].count > 0

    def is_cooling(self, position: int) -> bool:
        return self._hosts[self._host_of[position]].is_cooling

    def record_start(self, position: int, now: float) -> None:
        host = self._hosts[self._host_of[position]]
        self.pause(host.name, max(min(host.next_start_at, now), now - LATENESS_S_MAX) + self._interval_s)

    def pause(self, name: str, until: float) -> None:
        number = self._find(name)
        host = self._hosts[number]
        host.next_start_at = max(host.next_start_at, until)
        if not host.is_cooling:
            host.is_cooling = True
            heapq.heappush(self._cooling, (until, number))

    def park(self, position: int) -> None:
        """The item's host must be cooling."""
        host = self._hosts[self._host_of[position]]
        host.parked = host.parked or deque()
        host.parked.append(position)

    def advance(self, now: float) -> list[deque[int]]:
        """Return the parked items of each host that may start an item again."""
        released: list[deque[int]] = []
        while self._cooling and self._cooling[0][0] <= now:
            _, number = heapq.heappop(self._cooling)
            host = self._hosts[number]
            if host.next_start_at > now:  # a pause has followed the start
                heapq.heappush(self._cooling, (host.next_start_at, number))
                continue
            host.is_cooling = False
            self._changed[number] = None
            if host.parked:
                released.append(host.parked)
        for number in self._changed:
            host = self._hosts[number]
            if host.count and not host.is_cooling and not host.is_ready:
                host.is_ready = True
                heapq.heappush(self._ready, (-host.count, number))
        self._changed.clear()
        return released

    def get_next_due(self) -> float:
        return self._cooling[0][0] if self._cooling else inf

    def take_fresh(self, is_fresh: bytearray) -> int | None:
        """Return an item that may start now. The caller must record its start."""
        while self._ready:
            host = self._hosts[heapq.heappop(self._ready)[1]]
            host.is_ready = False
            while host.count and not host.is_cooling:
                position = host.first
                host.first = self._successors[position]
                host.count -= 1
                if is_fresh[position]:
                    return position
        return None
