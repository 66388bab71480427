"""The messages that peers exchange: gossiped announcements and stream frames.

Every message is a DAG-CBOR map with a `kind`. Events and frontiers are embedded as byte strings. They always start with
0xAA (the header of a map with ten keys), so they cannot be mistaken for links.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.event import (
    ShortFrontier,
)
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.encoding import (
    Cid,
)
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.resources import MachineStatus
from coterie_protocols.sync.votes import VoteMessage

FRAME_BYTES_MAX: Final = 128 * 1024
EVENTS_FRAME_BYTES: Final = 48 * 1024
"""The size at which a frame of events is considered full. One more event still fits into FRAME_BYTES_MAX."""
GOSSIP_BYTES_MAX: Final = 16 * 1024
INLINE_BYTES_MAX: Final = 8 * 1024
INLINE_PLAN_BYTES_MAX: Final = 6 * 1024
EVENTS_PER_FRAME_MAX: Final = 1024
RECORDS_PER_FRAME_MAX: Final = 256
RECORD_BYTES_MAX: Final = 4096
ANNOUNCED_HEADS_MAX: Final = 8
ANNOUNCED_CLAIMS_MAX: Final = 64
ANNOUNCED_ENVELOPES_MAX: Final = 16
ADDRESSES_MAX: Final = 16
ANNOUNCED_QUOTAS_MAX: Final = 16
ANNOUNCED_WORKERS_MAX: Final = 32
ANNOUNCED_INTERVAL_S_MAX: Final = 24 * 3600
CHECKPOINTS_PER_FRAME_MAX: Final = 2
VOTING_VERSION: Final = 5
"""The first version that votes. A voter with a lower one could cost the quorum that remains available on hold."""
MEMBER_VERSION_MIN: Final = 9
"""The version of release 0.7.0. A member with a lower one puts this peer on hold (see `scheduling/versions.py`)."""
FORMATS_VERSION: Final = 10
"""The version of release 0.8.0, the first that offers FORMATS_LABEL."""
PRIVILEGES_VERSION: Final = 10
"""The first version that withholds from temporary members what their invitations do not grant."""
VERSION: Final = 10
GROUP_KEY_BYTES: Final = 16
DISK: Final = "disk"
QUEUED: Final = "queued"
RUNNING: Final = "running"


@dataclass(frozen=True, slots=True)
class MemberUsage:
    """A quota that a member has reached on a machine: bytes on disk, queued tasks, or running tasks.

    `limit` is `DISK`, `QUEUED`, `RUNNING`, or a kind of quota from a newer release.
    """

    member: PeerId
    limit: str
    used: int
    quota: int


@dataclass(frozen=True, slots=True)
class ClaimQuery:
    """A claimant's request to a nearer candidate to acknowledge a claim."""

    claim: Cid


@dataclass(frozen=True, slots=True)
class ClaimAck:
    """The sender has stored the claim, and knows no competing claim that beats it. Its last event has `seq`."""

    claim: Cid
    seq: int = 0


@dataclass(frozen=True, slots=True)
class OfferQuery:
    """A request to acknowledge the sender's announcement with this boot time and number, or a later one."""

    boot_ms: int
    number: int


@dataclass(frozen=True, slots=True)
class OfferAck:
    """The sender knows the receiver as a candidate. `seq` is that of the sender's last event."""

    boot_ms: int
    number: int
    seq: int


RoutedMessage = ClaimQuery | ClaimAck | OfferQuery | OfferAck
"""The messages that can travel in an announcement as well as in a frame."""


@dataclass(frozen=True, slots=True)
class Envelope:
    """A message in an announcement. Only `recipient` acts on it."""

    recipient: PeerId
    message: RoutedMessage


@dataclass(frozen=True, slots=True)
class Announcement:
    """A heartbeat with the sender's status, its newest heads and, if they are small, its newest events.

    Announcements are ordered by `boot_ms`, the start time of the sender's daemon in Unix milliseconds, and then by
    `number`, which counts the announcements since then. `claims` lists the claims whose tasks the sender is executing,
    and renews their leases. `policy` restricts the tasks that the sender executes.
    """

    boot_ms: int
    number: int
    name: str
    labels: tuple[str, ...]
    slots: int
    leaving: bool
    claims: tuple[Cid, ...]
    addresses: tuple[str, ...]
    heads: tuple[Cid, ...]
    fingerprint: bytes
    events: tuple[bytes, ...]
    policy: Policy = ALLOW_ALL
    reached_quotas: tuple[MemberUsage, ...] = ()
    """The quotas that members have reached on the sender's machine."""
    workers: tuple[tuple[str, ...], ...] = ()
    """The tags of each kind of worker that is waiting for a task on the sender."""
    busy_workers: tuple[tuple[str, ...], ...] = ()
    """The tags of each kind of worker that has a task or recently had one."""
    version: int = 1
    """The newest protocol features that the sender supports (see `VERSION`)."""
    connected_hash: bytes = b""
    """The result of `hash_connected_members`. Empty if no member is connected or the sender does not report it."""
    every_s: int = 0
    """The sender's extended announcement interval in a large coterie, or 0 for the default interval."""
    draining: bool = False
    """Whether the sender is finishing its running tasks without accepting new ones."""
    machine: MachineStatus | None = None
    """The sender's capacity and condition. Older releases do not report them."""
    envelopes: tuple[Envelope, ...] = ()
    plan: bytes = b""
    """The compressed plan of a run that the sender has just submitted, if it is small."""
    time_ms: int = 0
    """The sender's system time in Unix milliseconds, or 0 if its release does not report it."""
    begun: tuple[int, ...] = ()
    """The positions in `claims` of the jobs whose `if` has been found to hold."""

    def list_begun_claims(self) -> list[Cid]:
        return [claim for index, claim in enumerate(self.claims) if index in self.begun]


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """A frame in place of announcement `number`. The sender's status is unchanged from announcement `since` on."""

    boot_ms: int
    number: int
    since: int
    time_ms: int
    load_percent: int


@dataclass(frozen=True, slots=True)
class AnnouncementRequest:
    """A request for a full announcement, from a member that has missed the one to which a heartbeat refers."""


MACHINE_CHARS_MAX: Final = 256


@dataclass(frozen=True, slots=True)
class SyncRequest:
    """A request for the events that `have` does not cover. The response ends with the responder's frontier.

    A joining peer sets `accepts_snapshot` to allow a partial snapshot instead of a long clock.
    """

    have: ShortFrontier
    fingerprint: bytes
    accepts_snapshot: bool = False


@dataclass(frozen=True, slots=True)
class Events:
    """Encoded events, parents first."""

    events: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class SyncDone:
    """The end of a sync response. It includes the sender's frontier, so that the receiver can send events in return."""

    have: ShortFrontier
    fingerprint: bytes
    reply_requested: bool


@dataclass(frozen=True, slots=True)
class EventsPruned:
    """A notice that the receiver lacks events that these checkpoints pruned. The sender's remaining events follow."""

    checkpoints: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class ClockChunkRequest:
    """A background request for the next chunk of the full clock. `after` is 0, or the `next` of the previous chunk."""

    after: int


@dataclass(frozen=True, slots=True)
class ClockChunk:
    """Events from the full clock. `events` is empty at the end of the clock.

    If `next` is None, the chunk continues in further frames.
    """

    events: tuple[bytes, ...]
    next: int | None


@dataclass(frozen=True, slots=True)
class PeerRecords:
    """Signed peer records in their original encoding.

    A greeting contains the sender's own record and the 32-byte `fingerprint` of the other members' records.
    """

    records: tuple[bytes, ...]
    fingerprint: bytes | None = None


@dataclass(frozen=True, slots=True)
class Probe:
    """An indirect liveness probe. `by` cannot reach `about`, so it sends the probe through another member.

    `number` is greater than in all earlier probes of `by`.
    """

    about: PeerId
    by: PeerId
    number: int


@dataclass(frozen=True, slots=True)
class ProbeAck:
    """The response to a probe, sent through the member that forwarded the probe.

    `signature` is made by `about`. It is None if the forwarding member cannot reach `about` either.
    """

    about: PeerId
    by: PeerId
    number: int
    signature: bytes | None
    machine: str = ""
    """A human-readable description of the machine of `about`, sent in response to a daemon with the same key."""


@dataclass(frozen=True, slots=True)
class JoinRejected:
    """The response to a joining peer whose invitation is not accepted. `reason` is human-readable."""

    reason: str


@dataclass(frozen=True, slots=True)
class DrainCommand:
    """An admin's command to stop accepting new work (`on`) or to resume. If `persistent`, it survives a restart."""

    on: bool
    persistent: bool


@dataclass(frozen=True, slots=True)
class GroupKey:
    """A 16-byte secret that current members know and former members do not.

    `excluded_hash` is the hash of the former members (see `membership.group_key`). Among keys with the same hash, the
    greatest by (`number`, `secret`) wins. `created_ms` is in Unix milliseconds.
    """

    secret: bytes
    number: int
    created_ms: int
    excluded_hash: bytes


Message = (
    Announcement
    | Heartbeat
    | AnnouncementRequest
    | SyncRequest
    | Events
    | SyncDone
    | PeerRecords
    | Probe
    | ProbeAck
    | JoinRejected
    | DrainCommand
    | RoutedMessage
    | GroupKey
    | EventsPruned
    | PartialSnapshot
    | ClockChunkRequest
    | ClockChunk
    | VoteMessage
)


def hash_connected_members(peers: Iterable[PeerId]) -> bytes:
    """Return the hash of a peer and the members that it is connected to.

    In a full mesh, all peers compute the same hash.
    """
    return hashlib.sha256("\n".join(sorted(peers)).encode()).digest()
