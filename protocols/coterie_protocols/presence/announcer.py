"""Scheduling of this peer's announcements: periodically, and after a change as soon as the rate limit allows."""

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.encoding import Cid
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.presence.heartbeats import has_same_status
from coterie_protocols.presence.router import Router
from coterie_protocols.resources import MachineStatus
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import (
    ADDRESSES_MAX,
    ANNOUNCED_CLAIMS_MAX,
    ANNOUNCED_HEADS_MAX,
    GOSSIP_BYTES_MAX,
    INLINE_BYTES_MAX,
    VERSION,
    Announcement,
    Heartbeat,
    MemberUsage,
)
from coterie_protocols.sync.sync import RandomSource

LABELS_BYTES_MAX: Final = 4096
WorkerTags = tuple[tuple[tuple[str, ...], ...], tuple[tuple[str, ...], ...]]
"""The tags of the waiting workers, and those of the busy workers."""
NO_WORKERS: Final[WorkerTags] = ((), ())
HEARTBEATS_PER_LEASE: Final = 4
"""The number of heartbeats that a holder sends per lease, so that three may be lost."""
GREETING_INTERVAL_S: Final = 3.0
"""The minimum interval between announcements for new peers.

Every member has to process each announcement, so peers that appear at the same time are greeted with a single one.
"""
JITTER_RANGE: Final = (0.8, 1.2)
"""The range of the random factor that is applied to the heartbeat interval.

Without jitter, peers that started together would keep announcing at the same time, and the network drops most of a
large burst. Even with the largest factor, two intervals are shorter than the heartbeat timeout.
"""


class Announcer:
    """The builder and scheduler of one peer's announcements. Times are in monotonic seconds."""

    def __init__(
        self,
        name: str,
        labels: Sequence[str],
        slots: int,
        interval_s: float,
        presence_interval_s: float,
        rng: RandomSource,
        router: Router,
        policy: Policy = ALLOW_ALL,
        version: int = VERSION,
    ) -> None:
        if len("".join(labels).encode()) > LABELS_BYTES_MAX:
            raise ValueError(f"labels: the total size must not exceed {LABELS_BYTES_MAX} bytes")
        self._name = name
        self._version = version
        self._labels = tuple(labels)
        self._slots = slots
        self._policy = policy
        self._interval_s = interval_s
        self._presence_interval_s = presence_interval_s
        self._rng = rng
        self._router = router
        self._jitter = 1.0
        self._boot_ms = 0
        self._number = 0
        self._inline_events: list[bytes] = []
        self._inline_plan = b""
        self.has_begun: Callable[[Cid], bool] = lambda _: False
        self._is_requested = True
        self._greeting_at = float("inf")
        self._announced_at = float("-inf")
        self._claims_offset = 0
        self._announced_workers = NO_WORKERS
        self._status: Announcement | None = None
        """The first announcement with the current status."""
        self._published_number = 0
        self._repeated_since: int | None = None
        self._in_full_until = float("-inf")
        self.get_reached_quotas: Callable[[], tuple[MemberUsage, ...]] = tuple
        self.get_worker_tags: Callable[[], WorkerTags] = lambda: NO_WORKERS
        self.get_connected_hash: Callable[[], bytes] = bytes
        self.get_interval_factor: Callable[[], float] = lambda: 1.0
        self.get_machine: Callable[[], MachineStatus | None] = lambda: None
        self._interval_factor = 1.0
        self.addresses: tuple[str, ...] = ()
        self.leaving = False
        self.draining = False

    def start(self, boot_ms: int) -> None:
        """Record the start time of the daemon, in Unix milliseconds."""
        self._boot_ms = boot_ms

    def set_addresses(self, addresses: tuple[str, ...]) -> None:
        """Change the announced addresses, and request an announcement."""
        self.addresses = addresses
        self._is_requested = True

    def set_offer(self, labels: Sequence[str], slots: int, policy: Policy) -> None:
        """Change the announced labels, slots and policy, and request an announcement."""
        self._labels, self._slots = tuple(labels), slots
        self.set_policy(policy)

    def set_policy(self, policy: Policy) -> None:
        """Change the announced policy, and request an announcement."""
        self._policy = policy
        self._is_requested = True

    def add_event(self, event: bytes) -> None:
        """Request an announcement, and include one of this peer's events in it if the event fits."""
        self._is_requested = True
        if sum(map(len, self._inline_events)) + len(event) <= INLINE_BYTES_MAX:
            self._inline_events.append(event)

    def add_events(self, events: Sequence[bytes]) -> None:
        """Request an announcement, and include either all of these events or, if they do not fit, none."""
        self._is_requested = True
        if sum(map(len, (*self._inline_events, *events))) <= INLINE_BYTES_MAX:
            self._inline_events += events

    def attach_plan(self, plan: bytes) -> None:
        """Include a compressed plan in the next announcement, unless that already has one."""
        self._inline_plan = self._inline_plan or plan

    def get_next_position(self) -> tuple[int, int]:
        """Return the boot time and the number of the next announcement."""
        return self._boot_ms, self._number + 1

    def request_announcement(self) -> None:
        """Request an announcement as soon as the rate limit allows."""
        self._is_requested = True

    def announce_in_full(self, until: float) -> None:
        """Request an announcement, and send no heartbeats before `until`, because a member does not receive them."""
        self._is_requested, self._in_full_until = True, until

    def schedule_greeting(self, now: float) -> None:
        """Schedule an announcement for a peer that does not know this peer's labels and addresses yet.

        Directly connected peers have already received the labels and addresses. In a large coterie, a random delay
        staggers these announcements.
        """
        delay_s = self._rng.uniform(0.0, GREETING_INTERVAL_S * (self._interval_factor - 1.0))
        self._greeting_at = min(self._greeting_at, now + delay_s)

    def get_due_time(self, lease_s: float, claims: int) -> float:
        """Return the time of the next announcement.

        While this peer holds claims, it announces more often, because each announcement renews the claims that it
        lists.
        """
        if self._is_requested or self.get_worker_tags() != self._announced_workers:
            return self._announced_at + self._interval_s
        if self._router.has_envelopes():
            return self._announced_at + self._interval_s * self._interval_factor
        batch_count = math.ceil(claims / ANNOUNCED_CLAIMS_MAX)
        interval_s = self._presence_interval_s * self._interval_factor * self._jitter
        greeting_at = max(self._greeting_at, self._announced_at + GREETING_INTERVAL_S * self._interval_factor)
        return min(
            greeting_at,
            self._announced_at
            + (min(interval_s, lease_s / HEARTBEATS_PER_LEASE / batch_count) if claims else interval_s),
        )

    def publish(self, clock: Clock, claims: Sequence[Cid], now: float, wall_ms: int = 0) -> Announcement:
        """Return the announcement that is due, and clear the queued events."""
        is_periodic = not self._is_requested and self._greeting_at == float("inf")
        self._is_requested, self._greeting_at, self._announced_at = False, float("inf"), now
        self._interval_factor, self._jitter = self.get_interval_factor(), self._rng.uniform(*JITTER_RANGE)
        events, self._inline_events = tuple(self._inline_events), []
        announcement = self.compose(clock, self._rotate_claims(claims), events, wall_ms=wall_ms)
        assert self._status is not None, "`compose` has recorded the status"
        is_repetition = is_periodic and self._status.number <= self._published_number
        self._repeated_since = self._status.number if is_repetition else None
        self._published_number = announcement.number
        self._announced_workers = announcement.workers, announcement.busy_workers
        if (size := len(encode_message(announcement))) > GOSSIP_BYTES_MAX:
            # Long labels left no space for the events. Receivers see from the heads that events are missing.
            announcement = replace(announcement, events=())
            size = len(encode_message(announcement))
        announcement = replace(announcement, envelopes=self._router.take_envelopes(GOSSIP_BYTES_MAX - size))
        with_plan, self._inline_plan = replace(announcement, plan=self._inline_plan), b""
        return with_plan if with_plan.plan and len(encode_message(with_plan)) <= GOSSIP_BYTES_MAX else announcement

    def abbreviate(self, published: Announcement) -> Heartbeat | None:
        """Return a heartbeat to replace the announcement that `publish` has just returned, if that has no news."""
        if self._repeated_since is None or published.envelopes or published.plan:
            return None
        if self._announced_at < self._in_full_until:
            return None
        load_percent = published.machine.load_percent if published.machine else 0
        return Heartbeat(published.boot_ms, published.number, self._repeated_since, published.time_ms, load_percent)

    def _rotate_claims(self, claims: Sequence[Cid]) -> Sequence[Cid]:
        """Return the claims to list in the next announcement: all of them, or the next batch in rotation."""
        if len(claims) <= ANNOUNCED_CLAIMS_MAX:
            return claims
        first = self._claims_offset % len(claims)
        self._claims_offset = first + ANNOUNCED_CLAIMS_MAX
        return [*claims[first:], *claims[:first]][:ANNOUNCED_CLAIMS_MAX]

    def compose(
        self, clock: Clock, claims: Sequence[Cid], events: tuple[bytes, ...] = (), *, wall_ms: int = 0
    ) -> Announcement:
        """Build an announcement with the next sequence number."""
        self._number += 1
        free, busy = self.get_worker_tags()
        machine = self.get_machine()
        announcement = Announcement(
            boot_ms=self._boot_ms,
            number=self._number,
            name=self._name,
            labels=self._labels,
            slots=0 if self.draining or (machine and machine.pause_reason) else self._slots,
            leaving=self.leaving,
            claims=tuple(claims)[:ANNOUNCED_CLAIMS_MAX],
            addresses=self.addresses[:ADDRESSES_MAX],
            heads=tuple(head.cid for head in clock.heads[:ANNOUNCED_HEADS_MAX]),
            fingerprint=clock.fingerprint,
            events=events,
            policy=self._policy,
            reached_quotas=self.get_reached_quotas(),
            workers=free,
            busy_workers=busy,
            connected_hash=self.get_connected_hash(),
            every_s=math.ceil(self._presence_interval_s * self._interval_factor) if self._interval_factor > 1 else 0,
            version=self._version,
            draining=self.draining,
            machine=machine,
            time_ms=wall_ms,
            begun=tuple(index for index, claim in enumerate(claims[:ANNOUNCED_CLAIMS_MAX]) if self.has_begun(claim)),
        )
        if self._status is None or not has_same_status(announcement, self._status):
            self._status = announcement
        return announcement
