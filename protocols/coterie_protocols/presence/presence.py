"""Liveness tracking, based on announcements and connections.

Liveness affects only how long peers wait, never who may claim a task. After a heartbeat, a peer is considered alive
until it announces that it is leaving. A peer that disconnects or misses heartbeats becomes a suspect, and is considered
offline when the suspicion times out (see `SuspicionTracker`). All times are in local monotonic seconds.
"""

import math
from collections.abc import Container, Iterable
from dataclasses import dataclass, field
from typing import Final, Literal

from coterie_protocols.identity import PeerId
from coterie_protocols.presence.member_clocks import MemberClocks
from coterie_protocols.sync.messages import Announcement

PROBE_FANOUT: Final = 3
"""The number of members that are asked to probe a suspect, regardless of the size of the coterie."""
TOLERATED_LATENESS_S: Final = 0.25
"""The time by which a healthy peer may miss a deadline."""
LATENESS_S_MAX: Final = 10.0
LATENESS_WINDOW_S: Final = 10.0
"""The number of seconds for which a late timer on this peer extends the timeouts of suspects."""

Liveness = Literal["alive", "suspect", "gone", "unknown"]
HEARTBEAT_TIMEOUT_INTERVALS: Final = 2.5
"""The number of announcement intervals without a heartbeat after which a peer is suspected."""
BASE_INTERVAL_MEMBERS_MAX: Final = 64
"""The number of online members above which the heartbeat interval grows, to keep the load per peer constant."""


class LocalHealth:
    """A record of how late this peer's own timers fire. Times are in monotonic seconds."""

    def __init__(self) -> None:
        self._late_s = 0.0
        self._late_at = float("-inf")

    def record_wakeup(self, due: float, now: float) -> None:
        """Record that work scheduled for `due` ran at `now`."""
        late_s = min(now - due, LATENESS_S_MAX) if math.isfinite(due) else 0.0
        if late_s > TOLERATED_LATENESS_S and (late_s >= self._late_s or now - self._late_at >= LATENESS_WINDOW_S):
            self._late_s, self._late_at = late_s, now

    def get_lateness_s(self, now: float) -> float:
        """Return the greatest lateness within the last `LATENESS_WINDOW_S` seconds, or 0 if this peer is healthy."""
        return self._late_s if now - self._late_at < LATENESS_WINDOW_S else 0.0


@dataclass(slots=True)
class Suspicion:
    """The suspicion of one peer: its start, the number of members probed, and the members that confirmed it."""

    since: float
    probed_count: int = 0
    confirmed_by: set[PeerId] = field(default_factory=set[PeerId])


class SuspicionTracker:
    """The peers that may be offline. A suspicion lasts from `shortest_s` to `longest_s`, plus the local lateness.

    The algorithm is based on SWIM (Das, Gupta and Motivala, 2002) and Lifeguard (Dadgar, Phillips and Currey, 2018). An
    unreachable peer is first suspected, and a few other members are asked to probe it. The timeout gets shorter with
    each member that also fails to reach the suspect. Local lateness extends the timeout, so that a slow peer does not
    declare healthy peers offline.
    """

    def __init__(self, shortest_s: float, longest_s: float) -> None:
        self.health = LocalHealth()
        self._shortest_s = shortest_s
        self._longest_s = longest_s
        self._suspicions: dict[PeerId, Suspicion] = {}

    def __contains__(self, peer: PeerId) -> bool:
        return peer in self._suspicions

    def start(self, peer: PeerId, now: float) -> bool:
        """Start suspecting a peer. Return False if it is already suspected."""
        if peer in self._suspicions:
            return False
        self._suspicions[peer] = Suspicion(now)
        return True

    def record_probes(self, peer: PeerId, probed_count: int) -> None:
        """Record how many members were asked to probe a suspect. If none were, the shortest timeout applies."""
        self._suspicions[peer].probed_count = probed_count

    def confirm(self, peer: PeerId, member: PeerId) -> None:
        """Record that `member` cannot reach the suspect either."""
        if peer in self._suspicions:
            self._suspicions[peer].confirmed_by.add(member)

    def clear(self, peer: PeerId) -> None:
        """Stop suspecting a peer, because it sent a heartbeat or is now considered offline."""
        self._suspicions.pop(peer, None)

    def get_expiry(self, peer: PeerId, now: float) -> float:
        """Return the time at which a suspect is considered offline.

        This is Lifeguard's formula, in which the first confirmations have the most weight.
        """
        suspicion = self._suspicions[peer]
        share = 1.0
        if suspicion.probed_count:
            share = min(1.0, math.log(len(suspicion.confirmed_by) + 1) / math.log(suspicion.probed_count + 1))
        wait_s = self._longest_s - (self._longest_s - self._shortest_s) * share
        return suspicion.since + wait_s + self.health.get_lateness_s(now)

    def find_expired(self, now: float) -> Iterable[PeerId]:
        """Return the suspects whose timeout has expired."""
        return [peer for peer in self._suspicions if self.get_expiry(peer, now) <= now]

    def get_deadline(self, now: float) -> float:
        """Return the time at which the next suspicion expires, or infinity if there is none."""
        return min((self.get_expiry(peer, now) for peer in self._suspicions), default=float("inf"))


@dataclass(slots=True)
class PeerStatus:
    """The local, non-replicated status of one peer.

    `clock_skew_ms` is how far the peer's wall clock was ahead of the local one when it last reported its time. It is
    negative if the peer's clock was behind.
    """

    announcement: Announcement | None = None
    last_seen_at: float | None = None
    connected: bool = False
    accepts_local_peer: bool = False
    """Whether the peer has shown, on the current connection, that it accepts this peer as a member."""
    offline: bool = False
    clock_skew_ms: int | None = None
    older_daemon_version: tuple[int, int] | None = None
    """The (boot time, number) of the last announcement from an older daemon with the same key."""


class Presence:
    """The status of all peers, and the time of the last change in liveness."""

    def __init__(self, alive_for_s: float, suspicions: SuspicionTracker) -> None:
        self.suspicions = suspicions
        self.clocks = MemberClocks()
        self._alive_for_s = alive_for_s
        self._statuses: dict[PeerId, PeerStatus] = {}
        self._last_liveness: dict[PeerId, bool] = {}
        self._next_timeout_at = float("-inf")
        """The earliest time at which another heartbeat timeout can expire."""
        self.changed_at = float("-inf")

    def get_status(self, peer: PeerId) -> PeerStatus:
        """Return the status of a peer, creating it if necessary."""
        if (status := self._statuses.get(peer)) is None:
            status = self._statuses[peer] = PeerStatus()
        return status

    def record_announcement(self, peer: PeerId, announcement: Announcement, now: float) -> bool:
        """Record an announcement. Return False if it is not newer than the previous one."""
        status = self.get_status(peer)
        last = status.announcement
        # A machine that was restored from a backup, and whose system time was set back, has an earlier start time.
        has_returned = last and _is_leaving(status) and status.connected and announcement.boot_ms < last.boot_ms
        if last and not has_returned and (announcement.boot_ms, announcement.number) <= (last.boot_ms, last.number):
            return False
        if last and announcement.boot_ms > last.boot_ms:
            status.older_daemon_version = last.boot_ms, last.number
        status.announcement = announcement
        self.record_heartbeat(peer, now)
        return True

    def record_older_daemon(self, peer: PeerId, announcement: Announcement, now: float) -> bool:
        """Record an announcement from a daemon that is still running although another with the same key started later.

        Return False unless the announcement is new and comes from such a daemon.
        """
        status, version = self.get_status(peer), (announcement.boot_ms, announcement.number)
        if status.announcement is None or announcement.boot_ms >= status.announcement.boot_ms:
            return False
        previous, status.older_daemon_version = (
            status.older_daemon_version,
            max(version, status.older_daemon_version or version),
        )
        if previous is None or version <= previous:  # may be a replay of an old announcement
            return False
        self.record_heartbeat(peer, now)
        return True

    def record_heartbeat(self, peer: PeerId, now: float) -> None:
        """Record evidence that the peer is alive."""
        status = self.get_status(peer)
        status.last_seen_at, status.offline = now, False
        self._next_timeout_at = min(self._next_timeout_at, now + self._alive_for_s)
        self.suspicions.clear(peer)
        self._update_liveness(peer, now)

    def connect(self, peer: PeerId, now: float, *, is_member: bool = True) -> None:
        """Record a new connection. Pass `is_member=False` for a non-member, so that `changed_at` is not updated."""
        status = self.get_status(peer)
        status.connected, status.offline, status.last_seen_at = True, False, now
        self._next_timeout_at = min(self._next_timeout_at, now + self._alive_for_s)
        self.suspicions.clear(peer)
        if is_member:
            self._update_liveness(peer, now)

    def disconnect(self, peer: PeerId, now: float) -> bool:
        """Record that the last connection to the peer was closed. Return whether this starts a suspicion."""
        status = self.get_status(peer)
        status.connected = status.accepts_local_peer = False
        if not self.is_alive(peer) or not self.suspicions.start(peer, now):
            return False
        self.changed_at = now  # other peers may now have a different view
        return True

    def declare_offline(self, peer: PeerId, now: float) -> None:
        """Consider a peer offline until its next heartbeat."""
        self.get_status(peer).offline = True
        self.suspicions.clear(peer)
        self._update_liveness(peer, now)

    def remove(self, peer: PeerId) -> None:
        """Remove the status of a non-member whose last connection was closed."""
        self._statuses.pop(peer, None)
        self._last_liveness.pop(peer, None)
        self.suspicions.clear(peer)

    def is_alive(self, peer: PeerId) -> bool:
        """Return whether the peer is believed to be alive."""
        status = self._statuses.get(peer)
        if status is None or status.offline or _is_leaving(status):
            return False
        return status.last_seen_at is not None

    def is_offline(self, peer: PeerId) -> bool:
        """Return whether the peer has left or was declared offline. A peer without a heartbeat yet is not offline."""
        status = self._statuses.get(peer)
        return status is not None and (status.offline or _is_leaving(status))

    def get_liveness(self, peer: PeerId) -> Liveness:
        """Return the liveness of a peer, for display."""
        status = self._statuses.get(peer)
        if status is None or status.last_seen_at is None:
            return "unknown"
        if self.is_offline(peer):
            return "gone"
        return "suspect" if peer in self.suspicions else "alive"

    def is_connected(self, peer: PeerId) -> bool:
        """Return whether this peer has a connection to `peer`."""
        status = self._statuses.get(peer)
        return status is not None and status.connected

    def has_connected(self, among: Container[PeerId]) -> bool:
        """Return whether any peer in `among` is connected."""
        return any(status.connected and peer in among for peer, status in self._statuses.items())

    def list_connected(self, among: Container[PeerId]) -> list[PeerId]:
        """Return the connected peers that are in `among`, sorted."""
        return sorted(peer for peer, status in self._statuses.items() if status.connected and peer in among)

    def refresh(self, peers: Iterable[PeerId], now: float) -> list[PeerId]:
        """Process expired timeouts, and return the newly suspected peers among `peers`."""
        for peer in self.suspicions.find_expired(now):
            self.declare_offline(peer, now)
        if now < self._next_timeout_at:
            return []  # scanning all members for every message would be too slow
        suspects = [
            peer for peer in peers if self._get_heartbeat_deadline(peer) <= now and self.suspicions.start(peer, now)
        ]
        deadlines = [deadline for peer in peers if (deadline := self._get_heartbeat_deadline(peer)) > now]
        self._next_timeout_at = min([*deadlines, now + self._alive_for_s])
        return suspects

    def get_deadline(self, now: float) -> float:
        """Return the time at which `refresh` may next find an expired heartbeat timeout or suspicion."""
        return min(self._next_timeout_at, self.suspicions.get_deadline(now))

    def _get_heartbeat_deadline(self, peer: PeerId) -> float:
        """Return the time at which a peer's heartbeat times out.

        This also applies to connected peers, because a frozen machine keeps its connections open.
        """
        status = self._statuses.get(peer)
        if status is None or status.last_seen_at is None or not self.is_alive(peer):
            return float("inf")
        interval_s = status.announcement.every_s if status.announcement else 0
        return status.last_seen_at + max(self._alive_for_s, HEARTBEAT_TIMEOUT_INTERVALS * interval_s)

    def compute_interval_factor(self, peers: Iterable[PeerId]) -> float:
        """Return the factor by which the heartbeat interval is extended in a large coterie."""
        return max(1.0, (sum(map(self.is_alive, peers)) + 1) / BASE_INTERVAL_MEMBERS_MAX)

    def _update_liveness(self, peer: PeerId, now: float) -> None:
        alive = self.is_alive(peer)
        if self._last_liveness.get(peer, False) != alive:
            self._last_liveness[peer] = alive
            self.changed_at = now


def _is_leaving(status: PeerStatus) -> bool:
    return status.announcement is not None and status.announcement.leaving
