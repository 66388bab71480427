"""The part of a replica's interface that keeps it consistent with the daemon's store."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.finality.promises import Promises
from coterie_protocols.replica.history.pruning import Pruner
from coterie_protocols.replica.members.credentials import Credentials, CredentialsSnapshot
from coterie_protocols.replica.members.group_keys import GroupKeys
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.triggers.workflow_starter import WorkflowStarter
from coterie_protocols.stimuli import Instant
from coterie_protocols.sync.peer_exchange import PeerExchange


class DerivedState(NamedTuple):
    """The attributes of the clock, the state and the credentials, as saved in a state snapshot."""

    clock: dict[str, Any]
    state: dict[str, Any]
    credentials: CredentialsSnapshot


@dataclass(frozen=True, slots=True)
class Persistence:
    """Exports and restores the state that must survive a restart, and tracks the pruning of the store.

    Unlike the queries, some of these methods modify the replica. None of them produces an effect.
    """

    _clock: Clock
    _state: State
    _credentials: Credentials
    _pruner: Pruner
    _group_keys: GroupKeys
    _peer_exchange: PeerExchange
    _promises: Promises
    _starter: WorkflowStarter

    def export_derived_state(self) -> DerivedState:
        """Return everything derived from the events so far, for `Replica.load` after a restart of the same code."""
        return DerivedState(self._clock.export_state(), vars(self._state), self._credentials.snapshot())

    def resolve_reference(self, kind: type[Clock | State]) -> object:
        """Return this replica's clock or state, to replace references of type `kind` in a loaded `DerivedState`."""
        return self._clock if kind is Clock else self._state

    def restore_horizon(self, checkpoints: Iterable[Event], snapshot: PartialSnapshot | None) -> None:
        """Start an empty replica at the horizon of these checkpoints, or at a partial snapshot."""
        self._clock.start_from(checkpoints, snapshot)

    def restore_peer_records(self, envelopes: Iterable[bytes]) -> None:
        """Restore stored peer records, skipping damaged ones."""
        self._peer_exchange.restore(envelopes)

    def restore_group_key(self, stored: bytes) -> None:
        """Restore the content of the last `SaveGroupKey` effect."""
        self._group_keys.restore(stored)

    def restore_promises(self, stored: bytes) -> None:
        """Restore the content of the last `SavePromises` effect."""
        self._promises.restore(stored)

    def export_clock_lead_ms(self, now: Instant) -> int:
        """Return how far the system clock is ahead of the members' time, or 0 if it is not."""
        return max(0, self._starter.compute_lead_ms(now))

    def restore_clock_lead(self, lead_ms: int, now: Instant) -> None:
        """Restore the last result of `export_clock_lead_ms`."""
        self._starter.presence.clocks.restore_lead(lead_ms, now.monotonic)

    @property
    def last_in_sync(self) -> dict[PeerId, int]:
        """When each member last had all our events (Unix milliseconds). The daemon stores and restores it."""
        return self._pruner.last_in_sync

    @property
    def checkpoints(self) -> tuple[Cid, ...]:
        """The events that establish the pruning horizon. They must be recorded before the store is pruned."""
        return self._state.applied_checkpoints

    @property
    def horizon(self) -> dict[PeerId, int]:
        """A copy of the sequence number up to which each author's events may be pruned."""
        return dict(self._clock.horizon.seqs)

    def must_retain(self, event: Event) -> bool:
        """Return whether a stored event below the horizon must be retained."""
        return self._pruner.must_retain(event)

    def is_retained(self, event: Event) -> bool:
        """Return whether every peer retains a stored event."""
        return not self._clock.horizon.covers(event.header) or self.must_retain(event)

    def record_pruned(self, events: Iterable[Event], remaining: int) -> None:
        """Record that the store has deleted these events and has `remaining` left."""
        self._clock.record_pruning(remaining, events)
