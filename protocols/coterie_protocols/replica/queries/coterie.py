"""Queries about the coterie as a whole: its identity, keys and replicated records."""

from collections.abc import Mapping
from dataclasses import dataclass

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Cache
from coterie_protocols.effects import Aliases
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.entries import Member
from coterie_protocols.replica.members.group_keys import GroupKeys
from coterie_protocols.replica.members.issuer_key import IssuerKey
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.scheduling.caches import CacheEntry
from coterie_protocols.scheduling.notes import NoteValue
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.triggers.registrations import Registration


@dataclass(frozen=True, slots=True)
class CoterieQueries:
    """Everything that the members share, other than runs and the member list."""

    _clock: Clock
    _state: State
    _group_keys: GroupKeys
    _issuer_key: IssuerKey

    @property
    def id(self) -> Cid:
        """The CID of the genesis event."""
        return self._clock.coterie

    @property
    def name(self) -> str:
        """The name that the founder chose."""
        return self._state.coterie_name

    @property
    def registrations(self) -> Mapping[str, Registration]:
        """The registered workflows by name."""
        return self._state.registrations

    @property
    def repositories(self) -> RepositoryQueries:
        """The recorded repositories."""
        return RepositoryQueries(self._state)

    def get_last_registered_ms(self, name: str) -> int:
        """Return when a workflow was last registered by hand, even if it has been removed since, or 0."""
        return self._state.get_last_registered_ms(name)

    def get_notes(self, topic: str) -> Mapping[str, NoteValue]:
        """Return the notes (replicated key-value entries) of a topic by key."""
        return self._state.get_notes(topic)

    @property
    def caches(self) -> tuple[Cache, ...]:
        """The caches that jobs can restore, newest first."""
        return self._state.caches

    def list_caches_with_tasks(self) -> list[tuple[Cache, str]]:
        """Return `caches`, each with the id of the task that saved it."""
        return self._state.cache_index.list_with_tasks(self._state.authority)

    def list_cache_saves(self) -> list[CacheEntry]:
        """Return `caches`, each with the event that saved it."""
        return self._state.cache_index.list_saves(self._state.authority)

    def is_cache_deleted(self, cache: Cache) -> bool:
        return self._state.cache_index.is_deleted(cache, self._state.authority)

    @property
    def removable_caches(self) -> tuple[Cache, ...]:
        """All saved caches whose blobs are referenced only as caches."""
        return self._state.removable_caches

    def references(self, blob: Cid) -> bool:
        """Return whether any event references `blob`, ignoring references from caches."""
        return self._state.references_blob(blob)

    @property
    def group_secret(self) -> bytes:
        """The secret of the current group key; empty if there is none."""
        key = self._group_keys.current
        return key.secret if key else b""

    def get_aliases(self) -> Aliases:
        """Return the names under which the members currently find each other."""
        return self._group_keys.get_aliases()

    def get_awaited_members(self) -> tuple[PeerId, ...]:
        """Return the offline members that may lack the group key and need a private rendezvous."""
        return self._group_keys.get_awaited_members()

    def get_issuer_key(self) -> SigningKey | None:
        """Return the key with which this peer signs invitations, if it has one."""
        return self._issuer_key.get()

    def get_issuer_lineage(self) -> tuple[Event, ...]:
        """Return the entries that authorize the key from `get_issuer_key`, genesis first. The key must exist."""
        return self._issuer_key.get_lineage()

    def is_valid_issuer(self, peer: PeerId) -> bool:
        """Return whether a peer joined as an admin, so that all releases accept its invitations."""
        return self._clock.entered_as_admin(peer)

    def find_overused_invitations(self) -> list[list[Member]]:
        """Return the members admitted by each invitation that was used more often than it allows."""
        return self._state.authority.find_overused_invitations()
