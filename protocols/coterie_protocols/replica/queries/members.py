"""Queries about members: their roles, names and presence."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from coterie_protocols.clock.ops import Join, Role
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import FormerMember
from coterie_protocols.membership.entries import Member
from coterie_protocols.presence.announcer import Announcer
from coterie_protocols.presence.presence import Liveness, Presence
from coterie_protocols.privileges import Privilege
from coterie_protocols.replica.members.credentials import Credentials
from coterie_protocols.scheduling.authority.vouching import may_vouch, require_voucher
from coterie_protocols.scheduling.named_state.addresses import may_write_state
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.versions import OnHold


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """The local view of another peer."""

    liveness: Liveness
    last_heartbeat_at: float | None
    """The monotonic time of its last heartbeat."""
    ahead_ms: int | None
    """How far its wall clock is ahead of ours."""
    addresses: tuple[str, ...]
    version: int | None
    """The protocol version of its last announcement; None if there was none."""
    is_missing: bool
    """Whether it went offline without announcing a shutdown."""


@dataclass(frozen=True, slots=True, eq=False)
class MemberQueries(Mapping[PeerId, Member]):
    """The current members by peer ID."""

    _me: PeerId
    _state: State
    _presence: Presence
    _scheduler: Scheduler
    _announcer: Announcer
    _credentials: Credentials

    def __getitem__(self, peer: PeerId) -> Member:
        return self._state.members[peer]

    def __iter__(self) -> Iterator[PeerId]:
        return iter(self._state.members)

    def __len__(self) -> int:
        return len(self._state.members)

    @property
    def former(self) -> Mapping[PeerId, FormerMember]:
        """The peers that left or were removed."""
        return self._state.authority.former

    @property
    def online(self) -> list[PeerId]:
        """The members that are online, including this peer."""
        return [peer for peer in self if self.is_online(peer)]

    @property
    def outdated(self) -> list[PeerId]:
        """The members that must be upgraded or removed before this peer starts any work."""
        return self._scheduler.versions.find_outdated()

    def explain_hold(self) -> OnHold | None:
        """Return the error for a request that would start work, or None if no member is outdated."""
        return self._scheduler.versions.explain_hold(self.get_name)

    def require_no_hold(self) -> None:
        """Raise OnHold while a member is outdated. The replica does so itself for runs and registrations."""
        if hold := self.explain_hold():
            raise hold

    def get_version(self, peer: PeerId) -> int:
        """Return the protocol version of a member, even if it is offline."""
        return self._scheduler.versions.get_version(peer)

    def may(self, peer: PeerId, role: Role) -> bool:
        """Return whether a peer may act in a role."""
        return self._state.authority.has_role(peer, role)

    def is_temporary(self, peer: PeerId) -> bool:
        return self._state.authority.is_temporary(peer)

    def lacks_privilege(self, peer: PeerId, privilege: Privilege) -> bool:
        """Return whether a peer is a temporary member whose invitation does not grant a privilege."""
        return self._state.authority.lacks_privilege(peer, privilege)

    def has_vanished(self, peer: PeerId) -> bool:
        """Return whether a peer is a temporary member that is offline, which is no reason to wait or to warn."""
        return self._scheduler.versions.has_vanished(peer)

    def find_permanent_workers(self) -> list[PeerId]:
        """Return the members with the role `work` whose copies of files count."""
        return [peer for peer in self.find_with_role("work") if not self.is_temporary(peer)]

    def may_write_state(self, peer: PeerId, topic: str) -> bool:
        return may_write_state(peer, topic, self._state.authority)

    def may_vouch(self, peer: PeerId) -> bool:
        """Return whether a member's roles let it act on behalf of people."""
        return may_vouch(peer, self._state.authority)

    def require_voucher(self) -> None:
        """Raise NotAllowed unless this peer may act on behalf of people."""
        require_voucher(self._me, self._state.authority)

    def find_with_role(self, *roles: Role) -> list[PeerId]:
        """Return the members that may act in at least one of the roles."""
        return [peer for peer in self if any(self.may(peer, role) for role in roles)]

    def find_invited_servers(self) -> list[PeerId]:
        """Return the members that become servers when an admin is next online."""
        return self._state.authority.find_invited_servers()

    def has_recovery_key(self) -> bool:
        """Return whether a recovery key could still admit a new admin."""
        return self._state.authority.has_recovery_key()

    def get_name(self, peer: PeerId) -> str:
        """Return the latest known name of a current or former member."""
        return self._scheduler.get_name(peer)

    def get_names(self) -> dict[str, str]:
        """Return the names of all current and former members by peer ID."""
        return {peer: self.get_name(peer) for peer in (*self, *self.former)}

    def has_name(self, peer: PeerId) -> bool:
        """Return False for a founder that has not published a name yet: its entry names only the coterie."""
        is_published = self._presence.get_status(peer).announcement or self._state.get_name_note(peer)
        return bool(is_published) or not self._state.is_founder(peer)

    def get_invited_labels(self, peer: PeerId) -> tuple[str, ...]:
        """Return the labels that a member received with its invitation."""
        entry = self._credentials.get_entry(peer).ops[0]
        return entry.certificate.offered_labels if isinstance(entry, Join) else ()

    def is_alive(self, peer: PeerId) -> bool:
        """Return whether the failure detector considers a remote peer alive, connected or not."""
        return self._presence.is_alive(peer)

    def is_online(self, peer: PeerId) -> bool:
        """Return whether a peer is this peer or is considered alive."""
        return peer == self._me or self.is_alive(peer)

    def get_heads(self, peer: PeerId) -> tuple[Cid, ...]:
        """Return the heads in a peer's last announcement."""
        announcement = self._presence.get_status(peer).announcement
        return announcement.heads if announcement else ()

    def get_status(self, peer: PeerId) -> PeerStatus:
        """Return the local view of a peer."""
        observed = self._presence.get_status(peer)
        announcement = observed.announcement
        announced = announcement.addresses if announcement else ()
        return PeerStatus(
            liveness=self._presence.get_liveness(peer),
            last_heartbeat_at=observed.last_seen_at,
            ahead_ms=observed.clock_skew_ms,
            addresses=self._announcer.addresses if peer == self._me else announced,
            version=announcement.version if announcement else None,
            is_missing=observed.offline and not (announcement and announcement.leaving),
        )
