"""Network and machine faults as declarative rules. `NetworkConditions` evaluates the network faults at a given time.

Times are virtual seconds since the start of the swarm. Machines are identified by name.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

BASE_DELAY_S: Final = (0.001, 0.02)


@dataclass(frozen=True, slots=True)
class MessageLoss:
    """Drops a fraction of gossip messages."""

    share: float
    from_s: float = 0.0
    to_s: float = float("inf")


@dataclass(frozen=True, slots=True)
class Duplicate:
    """Delivers a fraction of gossip messages twice."""

    share: float
    from_s: float = 0.0
    to_s: float = float("inf")


@dataclass(frozen=True, slots=True)
class Delay:
    """Delays all traffic by `min_s` to `max_s`. Gossip may be reordered; frames stay in order."""

    min_s: float
    max_s: float
    from_s: float = 0.0
    to_s: float = float("inf")


@dataclass(frozen=True, slots=True)
class Slow:
    """Adds `extra_s` of latency to all traffic to or from a machine."""

    machine: str
    extra_s: float
    from_s: float
    to_s: float
    bytes_per_s: float = float("inf")
    """The speed that all of its fetches share, in both directions."""


@dataclass(frozen=True, slots=True)
class Partition:
    """A partition that blocks traffic from side A to side B and, unless `one_way` is set, back.

    If it lasts `notice_s`, connections across it close and in-flight frames are lost. Otherwise they arrive late.
    """

    side_a: frozenset[str]
    side_b: frozenset[str]
    from_s: float
    to_s: float
    one_way: bool = False
    notice_s: float = 0.0

    def severs(self, sender: str, receiver: str) -> bool:
        """Return whether the partition blocks traffic from `sender` to `receiver`."""
        if sender in self.side_a and receiver in self.side_b:
            return True
        return not self.one_way and sender in self.side_b and receiver in self.side_a


@dataclass(frozen=True, slots=True)
class Crash:
    """Kills the process and restarts it after `down_s`. Others notice after `notice_s`, as after a power failure."""

    machine: str
    at_s: float
    down_s: float
    notice_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Restart:
    """Stops the daemon as SIGTERM does and restarts it after `down_s`."""

    machine: str
    at_s: float
    down_s: float
    finish: bool = False


@dataclass(frozen=True, slots=True)
class DiskFull:
    """Fails the next write, which kills the daemon. It restarts after `down_s`."""

    machine: str
    at_s: float
    down_s: float


@dataclass(frozen=True, slots=True)
class LoseTail:
    """Kills the machine and restores a backup that lacks up to `events` recent events that other machines hold."""

    machine: str
    at_s: float
    down_s: float
    events: int


@dataclass(frozen=True, slots=True)
class Skew:
    """Shifts the wall clock by `by_s`."""

    machine: str
    at_s: float
    by_s: float


@dataclass(frozen=True, slots=True)
class Pause:
    """Suspends the daemon and its jobs for `for_s`, once its tasks have taken `steps` more steps.

    It then continues with its old state. Its connections stay open unless `disconnects` is set.
    """

    machine: str
    at_s: float
    for_s: float
    steps: int = 0
    disconnects: bool = False


NetworkFault = MessageLoss | Duplicate | Delay | Slow | Partition
MachineFault = Crash | Restart | DiskFull | LoseTail | Skew | Pause
Fault = NetworkFault | MachineFault


class NetworkConditions:
    """Evaluates the network faults at a given time."""

    def __init__(self, faults: Iterable[Fault], chance: Random) -> None:
        self._chance = chance
        self.cuts: list[Partition] = [fault for fault in faults if isinstance(fault, Partition)]
        self._loses = [fault for fault in faults if isinstance(fault, MessageLoss)]
        self._duplicates = [fault for fault in faults if isinstance(fault, Duplicate)]
        self._delays = [fault for fault in faults if isinstance(fault, Delay)]
        self._busy_until: dict[Slow, float] = {}
        self._slows = [fault for fault in faults if isinstance(fault, Slow)]

    def lost(self, now: float) -> bool:
        """Decide whether to drop a gossip message."""
        return _struck(self._loses, now, self._chance)

    def doubled(self, now: float) -> bool:
        """Decide whether to duplicate a gossip message."""
        return _struck(self._duplicates, now, self._chance)

    def delay_s(self, sender: str, receiver: str, now: float) -> float:
        """Return the latency of a message sent now."""
        min_s, max_s = BASE_DELAY_S
        for delay in self._delays:
            if delay.from_s <= now < delay.to_s:
                min_s, max_s = delay.min_s, delay.max_s
        return self._chance.uniform(min_s, max_s) + sum(s.extra_s for s in self._find_slows(sender, receiver, now))

    def _find_slows(self, one: str, other: str, now: float) -> list[Slow]:
        return [slow for slow in self._slows if slow.machine in (one, other) and slow.from_s <= now < slow.to_s]

    def get_rtt_s(self, one: str, other: str, now: float) -> float:
        """Return the shortest round-trip time."""
        return 2 * (BASE_DELAY_S[0] + sum(slow.extra_s for slow in self._find_slows(one, other, now)))

    def reserve_link(self, sender: str, receiver: str, size_bytes: int, now: float) -> float:
        """Queue data on the slow links of its route, and return the seconds until it has passed them."""
        passed_at = now
        for slow in self._find_slows(sender, receiver, now):
            passed_at = max(passed_at, self._busy_until.get(slow, now)) + size_bytes / slow.bytes_per_s
            self._busy_until[slow] = passed_at
        return passed_at - now

    def severed_until(self, sender: str, receiver: str, now: float) -> float | None:
        """Return the time at which the route reopens, or None if it is open."""
        ends = [cut.to_s for cut in self.cuts if cut.from_s <= now < cut.to_s and cut.severs(sender, receiver)]
        return max(ends) if ends else None

    def severed(self, one: str, other: str, now: float) -> bool:
        """Return whether either direction is blocked."""
        return bool(self.cuts) and (
            self.severed_until(one, other, now) is not None or self.severed_until(other, one, now) is not None
        )


def _struck(rules: Sequence[MessageLoss | Duplicate], now: float, chance: Random) -> bool:
    return any(rule.from_s <= now < rule.to_s and chance.random() < rule.share for rule in rules)
