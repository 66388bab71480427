"""Short heartbeats, which replace the announcements of an idle peer for as long as those would only repeat themselves.

They are sent at the same times as the announcements that they replace, and the receiver expands each into the
announcement that it stands for. Failure detection is therefore the same with both.

Gossip also carries a lease renewal around a connection that has failed unnoticed, and a heartbeat does not. A member
that misses renewals therefore asks for announcements before the lease expires (see `RenewalWatch`).
"""

from collections.abc import Iterable
from dataclasses import replace
from math import isclose
from typing import Final

from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.resources import Resources
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN, Announcement, Heartbeat

DISK_TOLERANCE: Final = 0.05
"""The relative change of the free disk space that is not worth an announcement."""
OVERDUE_LEASE_FRACTION: Final = 0.6
"""The part of a lease after which two renewals are missing. An observer's lease lasts about as long again."""


def has_same_status(new: Announcement, old: Announcement) -> bool:
    """Return whether two announcements agree in everything that a heartbeat confirms."""
    if (machine := new.machine) and old.machine:
        total, per_job = (
            _round_disk(machine.total, old.machine.total),
            _round_disk(machine.per_job, old.machine.per_job),
        )
        machine = replace(machine, total=total, per_job=per_job, load_percent=old.machine.load_percent)
    return old == replace(new, number=old.number, time_ms=old.time_ms, events=old.events, machine=machine)


def _round_disk(new: Resources, old: Resources) -> Resources:
    return replace(new, disk=old.disk) if isclose(new.disk, old.disk, rel_tol=DISK_TOLERANCE) else new


def expand_heartbeat(heartbeat: Heartbeat, last: Announcement | None) -> Announcement | None:
    """Return the announcement that a heartbeat stands for, or None if the sender's status has changed since `last`."""
    if last is None or last.boot_ms != heartbeat.boot_ms or last.number < heartbeat.since:
        return None
    machine = last.machine and replace(last.machine, load_percent=heartbeat.load_percent)
    return replace(
        last, number=heartbeat.number, time_ms=heartbeat.time_ms, events=(), envelopes=(), plan=b"", machine=machine
    )


def can_send_heartbeats(presence: Presence, members: Iterable[PeerId], connected_hash: bytes) -> bool:
    """Return whether frames reach everyone that gossip would: the online members form a full mesh, and are up to date.

    `connected_hash` is this peer's own.
    """
    statuses = (presence.get_status(peer) for peer in members if presence.is_alive(peer) or presence.is_connected(peer))
    return bool(connected_hash) and all(
        status.connected
        and status.announcement is not None
        and status.announcement.version >= MEMBER_VERSION_MIN
        and status.announcement.connected_hash == connected_hash
        for status in statuses
    )


class RenewalWatch:
    """Finds the members whose lease renewals have stopped arriving. Times are monotonic seconds."""

    def __init__(self, lease_s: float) -> None:
        self._wait_s = OVERDUE_LEASE_FRACTION * lease_s
        self._overdue_at: dict[PeerId, float] = {}

    def record(self, peer: PeerId, announcement: Announcement, now: float) -> None:
        """Record a new announcement, after which its sender may renew its claims with heartbeats."""
        if announcement.claims:
            self._overdue_at[peer] = now + self._wait_s
        else:
            self._overdue_at.pop(peer, None)

    def take_overdue(self, now: float) -> list[PeerId]:
        """Return the members that have become overdue since the previous call."""
        overdue = [peer for peer, due in self._overdue_at.items() if due <= now]
        for peer in overdue:
            del self._overdue_at[peer]
        return overdue

    def get_deadline(self) -> float:
        """Return the time at which the next member becomes overdue."""
        return min(self._overdue_at.values(), default=float("inf"))
