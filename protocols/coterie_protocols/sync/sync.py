"""Scheduling of sync requests, and selection of the events to respond with. One exchange synchronizes two clocks.

A frontier identifies exactly the missing events as long as each author's log is a chain. If an author has forked, equal
frontiers can hide different sets of events. Only in that case are all of the author's events sent.

`StartupRecovery` prevents a peer from writing events right after it starts, because it may have lost the end of its own
log, which other peers still have. Appending to an old copy of the log (a restored backup or a cloned disk) would fork
it.
"""

from collections.abc import Sequence
from typing import Final, Protocol, TypeVar

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import ShortFrontier, short_author
from coterie_protocols.effects import SendEvents
from coterie_protocols.identity import PeerId

T = TypeVar("T")

RECOVER_S_MAX: Final = 600.0
"""The maximum time for which an unfinished sync response can prevent a peer from writing events after startup."""


class Chance(Protocol):
    """The source of randomness for protocol logic, such as a seeded `random.Random`."""

    def uniform(self, a: float, b: float) -> float:
        """Return a random number between `a` and `b`."""
        ...

    def choice(self, seq: Sequence[T]) -> T:
        """Return a random element of `seq`."""
        ...


class Sync:
    """A peer's open sync requests and the time of its next anti-entropy round. Times are in monotonic seconds."""

    def __init__(self, timeout_s: float, anti_entropy_interval_s: float, chance: Chance) -> None:
        self._timeout_s = timeout_s
        self._interval_s = anti_entropy_interval_s
        self._chance = chance
        self._open: dict[PeerId, float] = {}
        self._answering: set[PeerId] = set()
        self.takes_over = False
        """Whether a full clock is being received. No other request is started in the meantime."""
        self._next_round = float("inf")

    def start(self, now: float) -> None:
        """Schedule the first anti-entropy round, 0.5 to 1.5 intervals from now."""
        self._schedule(now)

    def begin(self, peer: PeerId, now: float, *, beside: bool = False) -> bool:
        """Open a request to `peer`. Return False if one is already open, since both would return the same events.

        With `concurrent`, ignore open requests to other peers, which may be stalling deliberately.
        """
        if self.takes_over or peer in self._open or (self._open and not beside):
            return False
        self._open[peer] = now + self._timeout_s
        return True

    def progress(self, peer: PeerId, now: float) -> bool:
        """Record that events arrived from `peer`, and return whether they are part of a response."""
        if peer not in self._open:
            return False
        self._open[peer] = now + self._timeout_s
        self._answering.add(peer)
        return True

    def is_asked(self, peer: PeerId) -> bool:
        """Return whether a request to `peer` is open."""
        return peer in self._open

    @property
    def asked(self) -> tuple[PeerId, ...]:
        """The peers with an open request."""
        return tuple(self._open)

    @property
    def answering(self) -> bool:
        """Whether a response has been partially received."""
        return bool(self._answering)

    def end(self, peer: PeerId) -> None:
        """Close the request to `peer`."""
        self._open.pop(peer, None)
        self._answering.discard(peer)

    forget = end

    def expired(self, now: float) -> list[PeerId]:
        """Close the requests that have timed out, and return their peers."""
        timed_out = sorted(peer for peer, deadline in self._open.items() if deadline <= now)
        for peer in timed_out:
            self.end(peer)
        return timed_out

    def round_due(self, now: float) -> bool:
        """Return whether an anti-entropy round is due and, if so, schedule the next one."""
        if now < self._next_round:
            return False
        self._schedule(now)
        return True

    def _schedule(self, now: float) -> None:
        self._next_round = now + self._interval_s * self._chance.uniform(0.5, 1.5)

    def choose(self, peers: Sequence[PeerId]) -> PeerId | None:
        """Return a random peer without an open request, or None if there is none."""
        idle = [peer for peer in peers if peer not in self._open]
        return self._chance.choice(idle) if idle else None

    def deadline(self) -> float:
        """Return the time at which the next request times out or the next round is due."""
        return min([self._next_round, *self._open.values()])


def answer(peer: PeerId, have: ShortFrontier, fingerprint: bytes, clock: Clock, *, reply_wanted: bool) -> SendEvents:
    """Return the effect that sends a peer the events that its frontier `have` does not cover."""
    if clock.forks and fingerprint != clock.fingerprint:
        forked = {short_author(author) for author in clock.forks}
        have = tuple(tip for tip in have if tip.author not in forked)
    return SendEvents(peer, have, reply_wanted)


TWIN_S: Final = 1.0


class Recovery:
    """The period after startup during which this peer must not write events. Times are in monotonic seconds."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._latest = float("-inf")
        self._twin_until = float("-inf")
        self.until = float("-inf")
        self.is_told = False
        """Whether another peer has completed a sync response, possibly an empty one."""

    def begin(self, now: float) -> None:
        """Start waiting for other peers, which may have more of this peer's log."""
        self.until = now + self._timeout_s
        self._latest = now + RECOVER_S_MAX

    def under_way(self, now: float) -> bool:
        """Return whether it is still too early to write events."""
        return now < self.until

    def go_on(self, now: float) -> None:
        """Extend the wait, because part of a response has arrived and more may follow."""
        if self.under_way(now):
            self.until = min(self._latest, max(self.until, now + self._timeout_s))

    def meet(self, now: float) -> None:
        """Record contact with a member. A daemon with the same key then has `DUPLICATE_DETECTION_S` to respond."""
        if self._twin_until == float("-inf"):
            self._twin_until = now + TWIN_S

    def end(self, now: float) -> None:
        """End the wait, because another peer has sent all missing events."""
        self.is_told = True
        self.until = min(self.until, max(now, self._twin_until))
