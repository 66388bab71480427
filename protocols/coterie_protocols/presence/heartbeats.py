"""Short heartbeats, which replace the announcements of an idle peer for as long as those would only repeat themselves.

They are sent at the same times as the announcements that they replace, and the receiver expands each into the
announcement that it stands for. Failure detection is therefore the same with both.
"""

from collections.abc import Iterable
from dataclasses import replace

from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.resources import GIB
from coterie_protocols.sync.messages import HEARTBEATS_VERSION, Announcement, Heartbeat


def extract_status(announcement: Announcement) -> Announcement:
    """Return the part of an announcement that a heartbeat confirms. Small changes in free disk space do not count."""
    if machine := announcement.machine:
        total, per_job = (replace(amounts, disk=amounts.disk // GIB) for amounts in (machine.total, machine.per_job))
        machine = replace(machine, total=total, per_job=per_job, load_percent=0)
    return replace(announcement, number=0, time_ms=0, events=(), envelopes=(), plan=b"", machine=machine)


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
        and status.announcement.version >= HEARTBEATS_VERSION
        and status.announcement.connected_hash == connected_hash
        for status in statuses
    )
