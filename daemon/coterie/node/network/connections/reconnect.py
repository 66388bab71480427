"""Keeps members connected, with one task per member that dials it and redials after a disconnect.

The delay between rounds is proportional to how long the peer has been disconnected, which amounts to exponential
backoff, with full jitter (Brooker, "Exponential Backoff And Jitter", 2015). Both sides dial. If both start at the same
time, the peer with the lower ID gets a head start: duplicate connections are harmless, but expensive in a large
coterie.

Up to `members_dialed_max` members form a full mesh, so every frame, blob and heartbeat takes one hop. In a larger
coterie, each peer dials that many members (see `targets`) and connects to others only to fetch from them.
"""

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Final

import trio

from coterie.node.network.connections.address_book import AddressBook
from coterie.node.network.connections.dialer import Dialer
from coterie.node.network.connections.links import PeerSession
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.connections.targets import DialTargets, select_ring_peers
from coterie.node.network.report import LiveCounters
from coterie.node.network.settings import NetworkSettings
from coterie.system.wall_clock import unix_ms
from coterie_protocols.identity import PeerId

METHOD: Final = "remembered"
"""The method name recorded for these dials in the dial history."""
SLOW_HANDSHAKE_S: Final = 1.0
"""The threshold for a slow handshake. A handshake takes four round trips and 20 ms of CPU time at each end."""
DEFERRALS_MAX: Final = 5
"""The maximum number of head starts granted to a peer while inbound connections keep arriving."""


@dataclass(slots=True, eq=False)
class _MemberState:
    """The reconnect state of one member.

    `selected` is true if this peer dials the member, and `offline` if the backoff has reached its cap. `on_demand` is
    true if the member is connected only for fetches; `active_fetches` counts the fetches in progress.
    `disconnected_since` is when the member was last connected or first tracked, on trio's clock.
    """

    peer: PeerId
    disconnected_since: float
    defer_until: float = 0.0
    """The time until which the other peer may dial first."""
    is_member: bool = True
    """False after the membership is revoked, which also clears `selected`."""
    selected: bool = True
    offline: bool = False
    on_demand: bool = False
    active_fetches: int = 0
    last_fetch_at: float = 0.0
    wakeup: trio.Event = field(default_factory=trio.Event)


class Reconnector:
    """Runs a reconnect task for each member that has a known address or has connected to this peer."""

    def __init__(
        self,
        settings: NetworkSettings,
        nursery: trio.Nursery,
        dialer: Dialer,
        connections: ConnectionTable,
        address_book: AddressBook,
        targets: DialTargets,
        local_peer: PeerId,
        is_member: Callable[[PeerId], bool],
        rng: Random,
        counters: LiveCounters,
    ) -> None:
        self._settings = settings
        self._nursery = nursery
        self._dialer = dialer
        self._connections = connections
        self._address_book = address_book
        self._targets = targets
        self._peer_id = local_peer
        self._is_member = is_member
        self._rng = rng
        self._counters = counters
        self._states: dict[PeerId, _MemberState] = {}
        self._network_changed = trio.Event()
        self._last_inbound_at = float("-inf")
        """When a peer last connected without being dialed."""
        self._dials = trio.CapacityLimiter(settings.concurrent_member_dials_max)

    def __len__(self) -> int:
        return len(self._states)

    def get_selected(self) -> frozenset[PeerId]:
        """Return the peers that this peer tries to stay connected to."""
        return frozenset(peer for peer, state in self._states.items() if state.selected)

    def track(self, peer: PeerId, *, is_mutual: bool = True) -> None:
        """Keep `peer` connected. Call this again when the address book has new addresses for it.

        `is_mutual` means that the peer has probably just learned about this peer too.
        """
        if peer == self._peer_id:
            return
        if state := self._states.get(peer):
            state.wakeup.set()
        elif len(self._states) >= self._settings.remembered_max:
            self._counters.dropped["too many remembered"] += 1
        else:
            state = self._states[peer] = _MemberState(peer, trio.current_time())
            if is_mutual:
                self._defer_to(state)
            self._select_members()
            self._nursery.start_soon(self._run_reconnect_loop, state)

    def on_connected(self, peer: PeerId) -> None:
        """Wake the task of a peer that has just connected."""
        if not self._dialer.is_dialing(peer):
            self._last_inbound_at = trio.current_time()
        if state := self._states.get(peer):
            state.wakeup.set()

    def reset(self) -> None:
        """Handle a network change: cancel the dials in progress and redial all disconnected members immediately."""
        self._network_changed.set()
        self._network_changed = trio.Event()
        for state in self._states.values():
            state.disconnected_since, state.defer_until = trio.current_time(), 0.0
            state.wakeup.set()

    @asynccontextmanager
    async def connect_on_demand(self, peer: PeerId) -> AsyncGenerator[None]:
        """Connect to an unselected member for the duration of the context plus `on_demand_idle_s`.

        The dial may fail, so the caller must check the connection.
        """
        state = self._states.get(peer)
        if state is None or state.selected or (self._connections.get_session(peer) and not state.on_demand):
            yield
            return
        state.on_demand, state.active_fetches = True, state.active_fetches + 1
        try:
            if not self._connections.get_session(peer):
                await self._dial(peer)
            yield
        finally:
            state.active_fetches -= 1
            state.last_fetch_at = trio.current_time()
            self._nursery.start_soon(self._disconnect_when_idle, state)

    async def _disconnect_when_idle(self, state: _MemberState) -> None:
        ended_at = state.last_fetch_at
        await trio.sleep(self._settings.on_demand_idle_s)
        if state.on_demand and not state.active_fetches and state.last_fetch_at == ended_at:
            state.on_demand = False
            if not state.selected:
                self._connections.disconnect(state.peer)

    def _select_members(self) -> None:
        """Select the members to dial. Offline members are also dialed, without taking an online member's slot."""
        count = self._settings.members_dialed_max
        members = [state for state in self._states.values() if state.is_member]
        selected = select_ring_peers(self._peer_id, (state.peer for state in members), count)
        if len(members) > count:
            selected |= select_ring_peers(self._peer_id, (state.peer for state in members if not state.offline), count)
        for peer, state in self._states.items():
            if state.selected != (peer in selected):
                state.selected = not state.selected
                state.wakeup.set()

    def _refresh_membership(self, state: _MemberState) -> None:
        """Stop dialing a removed member and free its slot. The member may be readmitted later."""
        if state.is_member != self._is_member(state.peer):
            state.is_member = not state.is_member
            self._select_members()

    def _set_offline(self, state: _MemberState, offline: bool) -> None:
        if state.offline != offline:
            state.offline = offline
            self._select_members()

    async def _run_reconnect_loop(self, state: _MemberState) -> None:
        while True:
            self._refresh_membership(state)
            state.wakeup = trio.Event()
            if session := self._connections.get_session(state.peer):
                await self._wait_for_disconnect(state, session)
            elif banned_s := self._connections.get_ban_remaining_s(state.peer):
                await trio.sleep(banned_s)
            elif not state.selected:
                await state.wakeup.wait()
            elif (until := self._get_deferral_deadline(state)) > trio.current_time():
                with trio.move_on_at(until):
                    await state.wakeup.wait()
            elif not await self._dial(state.peer):
                with trio.move_on_after(self._rng.uniform(0, self._update_backoff_s(state))):
                    await state.wakeup.wait()

    async def _wait_for_disconnect(self, state: _MemberState, session: PeerSession) -> None:
        """Wait for the connection to end. Back off after a short-lived connection to avoid a reconnect loop."""
        self._set_offline(state, offline=False)
        started_at = trio.current_time()
        await session.closed.wait()
        self._address_book.record_seen(state.peer, unix_ms())
        if trio.current_time() - started_at >= self._settings.stable_s:
            state.disconnected_since = trio.current_time()
            self._defer_to(state)
        else:
            await trio.sleep(self._rng.uniform(0, self._update_backoff_s(state)))

    def _defer_to(self, state: _MemberState) -> None:
        if self._peer_id > state.peer:
            state.defer_until = trio.current_time() + self._settings.head_start_s

    def _get_deferral_deadline(self, state: _MemberState) -> float:
        """Return the time until which this peer waits before dialing the member.

        The wait is extended while inbound connections keep arriving, because peers with a head start are still dialing.
        """
        latest = state.defer_until + (DEFERRALS_MAX - 1) * self._settings.head_start_s
        return (
            max(state.defer_until, min(latest, self._last_inbound_at + self._settings.head_start_s))
            if state.defer_until
            else 0.0
        )

    def _update_backoff_s(self, state: _MemberState) -> float:
        """Return the maximum backoff, a quarter of the time disconnected, and mark the member offline at the cap."""
        disconnected_s = trio.current_time() - state.disconnected_since
        pause_s = min(self._settings.redial_cap_s, max(self._settings.redial_base_s, disconnected_s / 4))
        self._set_offline(state, offline=pause_s == self._settings.redial_cap_s)
        return pause_s

    async def _dial(self, peer: PeerId) -> bool:
        """Try each address once. A network change cancels the dial."""
        async with self._dials, trio.open_nursery() as nursery:
            if self._connections.get_session(peer):
                return True  # The peer connected while this task waited for a slot.
            nursery.start_soon(self._cancel_on_network_change, nursery.cancel_scope)
            started_at = trio.current_time()
            if await self._dialer.dial(peer, self._targets.get_addresses(peer), METHOD):
                self._adjust_concurrency(trio.current_time() - started_at)
            nursery.cancel_scope.cancel()
        return self._connections.get_session(peer) is not None

    def _adjust_concurrency(self, dial_s: float) -> None:
        """Reduce dial concurrency when handshakes are slow, because more dials would only overload busy machines."""
        limit = self._settings.concurrent_member_dials_max
        self._dials.total_tokens = 1 if dial_s > SLOW_HANDSHAKE_S else min(limit, int(self._dials.total_tokens) + 1)

    async def _cancel_on_network_change(self, dial: trio.CancelScope) -> None:
        await self._network_changed.wait()
        dial.cancel()
