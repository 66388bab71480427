"""The part of a replica's interface that keeps it consistent with the daemon's store."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.excerpt import Excerpt
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.credentials import Credentials, Kept
from coterie_protocols.replica.forgetting import Forgetting
from coterie_protocols.replica.group_keys import GroupKeys
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.peer_exchange import PeerExchange


class Derived(NamedTuple):
    """The attributes of the clock, the state and the credentials, as saved in a state snapshot."""

    clock: dict[str, Any]
    state: dict[str, Any]
    credentials: Kept


@dataclass(frozen=True, slots=True)
class Persistence:
    """Exports what must survive a restart, restores it, and follows the pruning of the store.

    Unlike the queries, some of these methods modify the replica. None of them produces an effect.
    """

    _clock: Clock
    _state: State
    _credentials: Credentials
    _forgetting: Forgetting
    _group_keys: GroupKeys
    _peer_exchange: PeerExchange

    def derived(self) -> Derived:
        """Return everything derived from the events so far, for `Replica.load` after a restart of the same code."""
        return Derived(self._clock.derived(), vars(self._state), self._credentials.kept())

    def resolve_reference(self, kind: type[Clock | State]) -> object:
        """Return the object that references to a clock or a state inside a `DerivedState` must point to once loaded."""
        return self._clock if kind is Clock else self._state

    def restore_horizon(self, checkpoints: Iterable[Event], snapshot: Excerpt | None) -> None:
        """Start an empty replica at the horizon of these checkpoints, or at a partial snapshot."""
        self._clock.begin_at(checkpoints, snapshot)

    def restore_peer_records(self, envelopes: Iterable[bytes]) -> None:
        """Restore stored peer records, skipping damaged ones."""
        self._peer_exchange.restore(envelopes)

    def restore_group_key(self, stored: bytes) -> None:
        """Restore the content of the last `KeepGroupKey` effect."""
        self._group_keys.restore(stored)

    @property
    def in_step(self) -> dict[PeerId, int]:
        """When each member last had all our events (Unix milliseconds). The daemon stores and restores it."""
        return self._forgetting.in_step

    @property
    def checkpoints(self) -> tuple[Cid, ...]:
        """The events that establish the pruning horizon. They must be recorded before the store is pruned."""
        return self._state.heeded

    @property
    def horizon(self) -> dict[PeerId, int]:
        """A copy of the sequence number up to which each author's events may be pruned."""
        return dict(self._clock.cut.seqs)

    def lasts(self, event: Event) -> bool:
        """Return whether a stored event below the horizon must be retained."""
        return self._forgetting.lasts(event)

    def stays(self, event: Event) -> bool:
        """Return whether every peer retains a stored event."""
        return not self._clock.cut.covers(event.header) or self.lasts(event)

    def record_pruned(self, events: Iterable[Event], remaining: int) -> None:
        """Record that the store has deleted these events and has `remaining` left."""
        self._clock.forgot(remaining, events)
