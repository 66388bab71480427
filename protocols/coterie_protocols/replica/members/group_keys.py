"""Selects the group key that all members share, and creates one if there is none.

The key is never stored in an event. Members send it to each other over their connections, so a peer that was offline or
lost the key gets it from the first member that it connects to.

Each key carries a hash of the former members that it excludes. A peer uses and forwards a key only if that hash matches
the peer's own list of former members. A key with a different hash either predates a removal or reflects a removal that
this peer has not received yet. A removed peer therefore never obtains a later key, even from members that still trust
it.
"""

from contextlib import suppress
from itertools import islice
from typing import Final

from coterie_protocols.clock.event import SEQ_MAX
from coterie_protocols.effects import Aliases, SaveGroupKey, Send, UseAliases
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.membership.authority import Authority
from coterie_protocols.membership.group_key import create_group_key, derive_alias, hash_former_members
from coterie_protocols.membership.rendezvous import find_nearest_members
from coterie_protocols.presence.announcer import Announcer
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.message_encoding import decode_frame_untrusted, encode_message
from coterie_protocols.sync.messages import GroupKey

ROTATION_INTERVAL_MS: Final = 30 * 86_400_000
FIRST_MEMBER_DELAY_S: Final = 1.0
"""How long the online member with the lowest peer id waits before creating a key.

Normally, the member that performed the removal creates the key immediately.
"""
OTHER_MEMBER_DELAY_S: Final = 10.0
"""How long all other members wait before creating a key."""
ALIAS_TRANSITION_S: Final = 2.0
"""How long announcements are also sent over direct connections after the alias changes.

Other peers may not have subscribed to the new alias yet.
"""
RENDEZVOUS_PROVIDERS: Final = 3
"""The number of members that provide a pairwise rendezvous in the DHT for each offline member."""
AWAITED_MAX: Final = 8
"""The maximum number of offline members for which one member provides a rendezvous."""
PREVIOUS_ALIASES_MAX: Final = 2
"""The number of previous aliases under which this peer still listens."""


class GroupKeys:
    """The group key in use, and the keys that other members have sent. Times are monotonic seconds."""

    def __init__(
        self, signing_key: SigningKey, coterie: Cid, state: State, presence: Presence, announcer: Announcer
    ) -> None:
        self.key: GroupKey | None = None
        """The most recently used key, which may be outdated. See `current`."""
        self._signing_key = signing_key
        self._coterie = coterie
        self._state = state
        self._presence = presence
        self._announcer = announcer
        self._previous_aliases: tuple[str, ...] = ()
        self._offers: dict[PeerId, GroupKey] = {}
        self._last_authority: Authority | None = None
        self._former_members_hash = hash_former_members(())
        self._is_remover = False
        """Whether this peer performed the most recent removal."""
        self._missing_since: float | None = None
        self._is_settled = True
        """False after any change that could lead to a different key."""
        self._published_aliases = Aliases((coterie,), (coterie,))
        self._transition_until = float("-inf")

    def restore(self, stored: bytes) -> None:
        """Restore the key saved by `SaveGroupKey`.

        An unreadable key is ignored, because other members can send the key again.
        """
        with suppress(BadMessage):
            key = decode_frame_untrusted(stored)
            self.key = key if isinstance(key, GroupKey) else None

    @property
    def current(self) -> GroupKey | None:
        """The key for the current members. None if there is none yet, or if no member has ever been removed."""
        self._refresh_former_members()
        return (
            self.key if self.key and self._needs_key() and self.key.excluded_hash == self._former_members_hash else None
        )

    def _needs_key(self) -> bool:
        former = self._state.authority.former
        return bool(former) and self._signing_key.peer_id not in former

    def _refresh_former_members(self) -> None:
        """Recompute the hash of former members that a key must carry, if the membership has changed."""
        previous, authority = self._last_authority, self._state.authority
        if authority is previous:
            return
        self._last_authority, self._is_settled = authority, False
        former_hash = hash_former_members(authority.former)
        if former_hash != self._former_members_hash:
            self._former_members_hash, me = former_hash, self._signing_key.peer_id
            already_former = authority.former if previous is None else previous.former
            self._is_remover = any(
                former.by == me for peer, former in authority.former.items() if peer not in already_former
            )

    def on_key(self, peer: PeerId, key: GroupKey) -> None:
        """Record the key that a member uses."""
        self._offers[peer], self._is_settled = key, False

    def drop_peer(self, peer: PeerId) -> None:
        """Drop the key sent by a peer that has disconnected."""
        self._offers.pop(peer, None)

    def send_key(self, peer: PeerId, reaction: Reaction) -> None:
        """Send our key to a member, unless it already uses that key."""
        if (key := self.current) and self._offers.get(peer) != key:
            reaction.effects.append(Send(peer, encode_message(key)))

    def update(self, reaction: Reaction, *, may_create: bool) -> None:
        """Adopt the best available key for the current members, or create one if there is none."""
        self._refresh_former_members()
        if self._is_settled:
            return
        best = self._select_key() if self._needs_key() else None
        if best is None and self._needs_key() and may_create:
            best = self._create_when_due(reaction)
        self._is_settled = best is not None or not self._needs_key()
        if self._is_settled:
            self._missing_since = None
        if best is not None and best != self.current:
            self._adopt(best, reaction)
        self.publish_aliases(reaction)

    def _select_key(self) -> GroupKey | None:
        """Return the winner among our key and those that members sent, or None if none matches the current members."""
        offered = (key for peer, key in self._offers.items() if peer in self._state.members)
        usable = [key for key in (self.key, *offered) if key and key.excluded_hash == self._former_members_hash]
        return max(usable, key=lambda key: (key.number, key.secret), default=None)

    def _create_when_due(self, reaction: Reaction) -> GroupKey | None:
        if self._missing_since is None:
            self._missing_since = reaction.now.monotonic
        if self.deadline() > reaction.now.monotonic:
            return None
        return create_group_key(self._signing_key, self._former_members_hash, reaction.now.wall_ms)

    def deadline(self) -> float:
        """Return the time at which this peer creates a key, or infinity if no key is missing."""
        if self._missing_since is None:
            return float("inf")
        return self._missing_since + (
            0.0 if self._is_remover else FIRST_MEMBER_DELAY_S if self._is_first() else OTHER_MEMBER_DELAY_S
        )

    def _is_first(self) -> bool:
        """Return whether this peer has the least peer id among the online members."""
        me = self._signing_key.peer_id
        return not any(peer < me and self._presence.is_alive(peer) for peer in self._state.members)

    def rotate_when_due(self, reaction: Reaction) -> None:
        """Create the next key if the current one is too old or dated too far in the future."""
        key, now_ms = self.current, reaction.now.wall_ms
        if key and abs(now_ms - key.created_ms) > ROTATION_INTERVAL_MS and self._is_first():
            self._adopt(
                create_group_key(self._signing_key, self._former_members_hash, now_ms, min(key.number + 1, SEQ_MAX)),
                reaction,
            )

    def _adopt(self, key: GroupKey, reaction: Reaction) -> None:
        """Switch to a key. It is saved before it is sent to other members."""
        if self.key:
            self._previous_aliases = (derive_alias(self._coterie, self.key.secret), *self._previous_aliases)[
                :PREVIOUS_ALIASES_MAX
            ]
        self.key, self._is_remover = key, False
        encoded = encode_message(key)
        reaction.effects.append(SaveGroupKey(encoded))
        self.publish_aliases(reaction)
        reaction.effects += [Send(peer, encoded) for peer in self._presence.list_connected(self._state.members)]
        self._announcer.request_announcement()

    def publish_aliases(self, reaction: Reaction) -> None:
        """Notify the daemon if the aliases have changed."""
        if (aliases := self.get_aliases()) != self._published_aliases:
            self._transition_until = reaction.now.monotonic + ALIAS_TRANSITION_S
            self._published_aliases = aliases
            reaction.effects.append(UseAliases(aliases))

    def is_in_transition(self, now: float) -> bool:
        """Return whether some connected members may not receive our gossip yet."""
        return now < self._transition_until or not self._published_aliases.published

    def get_aliases(self) -> Aliases:
        """Return the aliases to use now."""
        if not self._needs_key():
            return Aliases((self._coterie,), (self._coterie,))
        by_key = (derive_alias(self._coterie, self.key.secret),) if self.key else ()
        published = by_key if self.current else ()
        return Aliases(published, tuple(dict.fromkeys((*by_key, self._coterie, *self._previous_aliases))))

    def get_awaited_members(self) -> tuple[PeerId, ...]:
        """Return the offline members for which this peer provides a pairwise rendezvous.

        These members may lack the current key and know no working address.
        """
        if self.current is None:
            return ()
        me, alive = self._signing_key.peer_id, self._presence.is_alive
        members = self._state.members
        online = [peer for peer in members if peer == me or alive(peer)]
        offline = (peer for peer in members if peer != me and not alive(peer))
        return tuple(
            islice(
                (peer for peer in offline if me in find_nearest_members(peer, online, RENDEZVOUS_PROVIDERS)),
                AWAITED_MAX,
            )
        )
