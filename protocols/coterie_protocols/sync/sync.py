"""Scheduling of sync requests, and selection of the events to respond with. One exchange synchronizes two clocks.

A frontier identifies exactly the missing events as long as each author's log is a chain. If an author has forked, equal
frontiers can hide different sets of events. Only in that case are all of the author's events sent. A requester that is
ahead in its own log may have forked it without knowing, so it also gets the responder's last event of that log.

`StartupRecovery` prevents a peer from writing events right after startup. The peer may have lost the end of its own
log, which other peers still have. Appending to an old copy of the log (a restored backup or a cloned disk) would fork
the log.
"""

from collections.abc import Sequence
from typing import Final, Protocol, TypeVar

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import ShortFrontier, Tip, hash_author, shorten_frontier
from coterie_protocols.effects import SendEvents
from coterie_protocols.identity import PeerId

T = TypeVar("T")

RECOVER_S_MAX: Final = 600.0
"""The maximum time for which an unfinished sync response can prevent a peer from writing events after startup."""


class RandomSource(Protocol):
    """The source of randomness for protocol logic, such as a seeded `random.Random`."""

    def uniform(self, a: float, b: float) -> float:
        """Return a random number between `a` and `b`."""
        ...

    def choice(self, seq: Sequence[T]) -> T:
        """Return a random element of `seq`."""
        ...


class SyncScheduler:
    """A peer's open sync requests and the time of its next anti-entropy round. Times are in monotonic seconds."""

    def __init__(self, timeout_s: float, anti_entropy_interval_s: float, rng: RandomSource) -> None:
        self._timeout_s = timeout_s
        self._interval_s = anti_entropy_interval_s
        self._rng = rng
        self._request_deadlines: dict[PeerId, float] = {}
        self._responding_peers: set[PeerId] = set()
        self.is_replacing_log = False
        """Whether a full clock is being received. No other request is started in the meantime."""
        self._next_round = float("inf")

    def start(self, now: float) -> None:
        """Schedule the first anti-entropy round, 0.5 to 1.5 intervals from now."""
        self._schedule_round(now)

    def start_request(self, peer: PeerId, now: float, *, concurrent: bool = False) -> bool:
        """Open a request to `peer`. Return False if one is already open, since both would return the same events.

        With `concurrent`, ignore open requests to other peers, which may be stalling deliberately.
        """
        if self.is_replacing_log or peer in self._request_deadlines or (self._request_deadlines and not concurrent):
            return False
        self._request_deadlines[peer] = now + self._timeout_s
        return True

    def record_progress(self, peer: PeerId, now: float) -> bool:
        """Record that events arrived from `peer`, and return whether they are part of a response."""
        if peer not in self._request_deadlines:
            return False
        self._request_deadlines[peer] = now + self._timeout_s
        self._responding_peers.add(peer)
        return True

    def has_open_request(self, peer: PeerId) -> bool:
        """Return whether a request to `peer` is open."""
        return peer in self._request_deadlines

    @property
    def requested_peers(self) -> tuple[PeerId, ...]:
        """The peers with an open request."""
        return tuple(self._request_deadlines)

    @property
    def is_receiving_response(self) -> bool:
        """Whether a response has been partially received."""
        return bool(self._responding_peers)

    def finish_request(self, peer: PeerId) -> None:
        """Close the request to `peer`."""
        self._request_deadlines.pop(peer, None)
        self._responding_peers.discard(peer)

    cancel_request = finish_request

    def expire_requests(self, now: float) -> list[PeerId]:
        """Close the requests that have timed out, and return their peers."""
        timed_out = sorted(peer for peer, deadline in self._request_deadlines.items() if deadline <= now)
        for peer in timed_out:
            self.finish_request(peer)
        return timed_out

    def start_round_if_due(self, now: float) -> bool:
        """Return whether an anti-entropy round is due and, if so, schedule the next one."""
        if now < self._next_round:
            return False
        self._schedule_round(now)
        return True

    def _schedule_round(self, now: float) -> None:
        self._next_round = now + self._interval_s * self._rng.uniform(0.5, 1.5)

    def choose_peer(self, peers: Sequence[PeerId]) -> PeerId | None:
        """Return a random peer without an open request, or None if there is none."""
        idle = [peer for peer in peers if peer not in self._request_deadlines]
        return self._rng.choice(idle) if idle else None

    def get_deadline(self) -> float:
        """Return the time at which the next request times out or the next round is due."""
        return min([self._next_round, *self._request_deadlines.values()])


def build_sync_response(
    peer: PeerId, have: ShortFrontier, fingerprint: bytes, clock: Clock, *, reply_requested: bool
) -> SendEvents:
    """Return the effect that sends a peer the events that its frontier `have` does not cover."""
    if clock.forks and fingerprint != clock.fingerprint:
        forked = {hash_author(author) for author in clock.forks}
        have = tuple(tip for tip in have if tip.author not in forked)
    return SendEvents(peer, _uncover_last_event(peer, have, clock), reply_requested)


def _uncover_last_event(peer: PeerId, have: ShortFrontier, clock: Clock) -> ShortFrontier:
    """Return a frontier that does not cover our last event of `peer`, if the peer's own log is longer than our copy.

    The peer ignores the event, unless it has lost it. It then learns that the response is incomplete.
    """
    author, last = hash_author(peer), clock.frontier.get(peer)
    if last is None or not any(tip.author == author and tip.seq > last.seq for tip in have):
        return have
    header = clock.header(last.cid)
    if header is None or header.prev is None:
        return have
    others = tuple(tip for tip in have if tip.author != author)
    return others + shorten_frontier({peer: Tip(seq=last.seq - 1, cid=header.prev)})


DUPLICATE_DETECTION_S: Final = 1.0


class StartupRecovery:
    """The period after startup during which this peer must not write events. Times are in monotonic seconds."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._hard_deadline = float("-inf")
        self._duplicate_check_until = float("-inf")
        self.until = float("-inf")
        self.is_synced = False
        """Whether this peer has had all events of another peer at some time since the start."""

    def start(self, now: float) -> None:
        """Start waiting for other peers, which may have more of this peer's log."""
        self.until = now + self._timeout_s
        self._hard_deadline = now + RECOVER_S_MAX

    def is_in_progress(self, now: float) -> bool:
        """Return whether it is still too early to write events."""
        return now < self.until

    def extend(self, now: float) -> None:
        """Extend the wait, because part of a response has arrived and more may follow."""
        if self.is_in_progress(now):
            self.until = min(self._hard_deadline, max(self.until, now + self._timeout_s))

    def record_member_contact(self, now: float) -> None:
        """Record contact with a member. A daemon with the same key then has `DUPLICATE_DETECTION_S` to respond."""
        if self._duplicate_check_until == float("-inf"):
            self._duplicate_check_until = now + DUPLICATE_DETECTION_S

    def finish(self, now: float, *, may_lack_events: bool = False) -> None:
        """End the wait, because another peer has no further events that this peer's frontier does not cover.

        If this peer has appended to an old copy of its log, the frontier hides the events that it has lost, and the
        decisions among them. Set `may_lack_events` unless that is ruled out.
        """
        self.is_synced |= not may_lack_events
        self.until = min(self.until, max(now, self._duplicate_check_until))
