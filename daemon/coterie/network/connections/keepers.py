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

from coterie.network.connections.dialling import Dialler
from coterie.network.connections.links import Contact
from coterie.network.connections.peer_book import PeerBook
from coterie.network.connections.table import Connections
from coterie.network.connections.targets import Targets, chosen
from coterie.network.report import Tally
from coterie.network.settings import NetworkSettings
from coterie.system.wall_clock import unix_ms
from coterie_protocols.identity import PeerId

METHOD: Final = "remembered"
"""The method name recorded for these dials in the dial history."""
SLOW_S: Final = 1.0
"""The threshold for a slow handshake. A handshake takes four round trips and 20 ms of CPU time at each end."""
YIELDS_MAX: Final = 5
"""The maximum number of head starts granted to a peer while inbound connections keep arriving."""


@dataclass(slots=True, eq=False)
class _Kept:
    """The reconnect state of one member.

    `selected`: this peer dials the member. `offline`: the backoff has reached its cap. `on_demand`: the member is
    connected only for fetches, of which `active_fetches` are in progress. `disconnected_since`: when it was last
    connected or first tracked, on trio's clock.
    """

    peer: PeerId
    alone_since: float
    yields_until: float = 0.0
    """The time until which the other peer may dial first."""
    is_member: bool = True
    """False after the membership is revoked, which also clears `selected`."""
    wanted: bool = True
    away: bool = False
    visited: bool = False
    visits: int = 0
    visits_ended_at: float = 0.0
    nudge: trio.Event = field(default_factory=trio.Event)


class Keepers:
    """Runs a reconnect task for each member that has a known address or has connected to this peer."""

    def __init__(
        self,
        settings: NetworkSettings,
        nursery: trio.Nursery,
        dialler: Dialler,
        connections: Connections,
        book: PeerBook,
        targets: Targets,
        own: PeerId,
        is_member: Callable[[PeerId], bool],
        rng: Random,
        tally: Tally,
    ) -> None:
        self._settings = settings
        self._nursery = nursery
        self._dialler = dialler
        self._connections = connections
        self._book = book
        self._targets = targets
        self._own = own
        self._is_member = is_member
        self._rng = rng
        self._tally = tally
        self._kept: dict[PeerId, _Kept] = {}
        self._moved = trio.Event()
        self._called_at = float("-inf")
        """When a peer last connected without being dialed."""
        self._dials = trio.CapacityLimiter(settings.members_at_once_max)

    def __len__(self) -> int:
        return len(self._kept)

    def wanted(self) -> frozenset[PeerId]:
        """Return the peers that this peer tries to stay connected to."""
        return frozenset(peer for peer, state in self._kept.items() if state.wanted)

    def keep(self, peer: PeerId, *, is_mutual: bool = True) -> None:
        """Keep `peer` connected. Call this again when the address book has new addresses for it.

        `is_mutual` means that the peer has probably just learned about this peer too.
        """
        if peer == self._own:
            return
        if state := self._kept.get(peer):
            state.nudge.set()
        elif len(self._kept) >= self._settings.remembered_max:
            self._tally.dropped["too many remembered"] += 1
        else:
            state = self._kept[peer] = _Kept(peer, trio.current_time())
            if is_mutual:
                self._yield_to(state)
            self._choose()
            self._nursery.start_soon(self._keep, state)

    def nudge(self, peer: PeerId) -> None:
        """Wake the task of a peer that has just connected."""
        if not self._dialler.is_dialling(peer):
            self._called_at = trio.current_time()
        if state := self._kept.get(peer):
            state.nudge.set()

    def start_afresh(self) -> None:
        """Handle a network change: cancel the dials in progress and redial all disconnected members immediately."""
        self._moved.set()
        self._moved = trio.Event()
        for state in self._kept.values():
            state.alone_since, state.yields_until = trio.current_time(), 0.0
            state.nudge.set()

    @asynccontextmanager
    async def visiting(self, peer: PeerId) -> AsyncGenerator[None]:
        """Connect to an unselected member for the duration of the context plus `on_demand_idle_s`.

        The dial may fail, so the caller must check the connection.
        """
        state = self._kept.get(peer)
        if state is None or state.wanted or (self._connections.contact(peer) and not state.visited):
            yield
            return
        state.visited, state.visits = True, state.visits + 1
        try:
            if not self._connections.contact(peer):
                await self._dial(peer)
            yield
        finally:
            state.visits -= 1
            state.visits_ended_at = trio.current_time()
            self._nursery.start_soon(self._take_leave, state)

    async def _take_leave(self, state: _Kept) -> None:
        ended_at = state.visits_ended_at
        await trio.sleep(self._settings.visit_s)
        if state.visited and not state.visits and state.visits_ended_at == ended_at:
            state.visited = False
            if not state.wanted:
                self._connections.leave(state.peer)

    def _choose(self) -> None:
        """Select the members to dial. Offline members are dialed too, but do not take the slot of an online one."""
        count = self._settings.members_dialled_max
        members = [state for state in self._kept.values() if state.is_member]
        selected = chosen(self._own, (state.peer for state in members), count)
        if len(members) > count:
            selected |= chosen(self._own, (state.peer for state in members if not state.away), count)
        for peer, state in self._kept.items():
            if state.wanted != (peer in selected):
                state.wanted = not state.wanted
                state.nudge.set()

    def _look_whether_member(self, state: _Kept) -> None:
        """Stop dialing a removed member and free its slot. The member may be readmitted later."""
        if state.is_member != self._is_member(state.peer):
            state.is_member = not state.is_member
            self._choose()

    def _note_away(self, state: _Kept, away: bool) -> None:
        if state.away != away:
            state.away = away
            self._choose()

    async def _keep(self, state: _Kept) -> None:
        while True:
            self._look_whether_member(state)
            state.nudge = trio.Event()
            if session := self._connections.contact(state.peer):
                await self._stay(state, session)
            elif banned_s := self._connections.refused_for_s(state.peer):
                await trio.sleep(banned_s)
            elif not state.wanted:
                await state.nudge.wait()
            elif (until := self._yields_until(state)) > trio.current_time():
                with trio.move_on_at(until):
                    await state.nudge.wait()
            elif not await self._dial(state.peer):
                with trio.move_on_after(self._rng.uniform(0, self._pause_s_max(state))):
                    await state.nudge.wait()

    async def _stay(self, state: _Kept, session: Contact) -> None:
        """Wait for the connection to end. Back off after a short-lived connection to avoid a reconnect loop."""
        self._note_away(state, away=False)
        started_at = trio.current_time()
        await session.gone.wait()
        self._book.connected(state.peer, unix_ms())
        if trio.current_time() - started_at >= self._settings.stable_s:
            state.alone_since = trio.current_time()
            self._yield_to(state)
        else:
            await trio.sleep(self._rng.uniform(0, self._pause_s_max(state)))

    def _yield_to(self, state: _Kept) -> None:
        if self._own > state.peer:
            state.yields_until = trio.current_time() + self._settings.lead_s

    def _yields_until(self, state: _Kept) -> float:
        """Extend the deferral while inbound connections keep arriving, since peers with a head start are still
        dialing.
        """
        latest = state.yields_until + (YIELDS_MAX - 1) * self._settings.lead_s
        return (
            max(state.yields_until, min(latest, self._called_at + self._settings.lead_s)) if state.yields_until else 0.0
        )

    def _pause_s_max(self, state: _Kept) -> float:
        """Return the maximum backoff, a quarter of the time disconnected, and mark the member offline at the cap."""
        disconnected_s = trio.current_time() - state.alone_since
        pause_s = min(self._settings.redial_cap_s, max(self._settings.redial_base_s, disconnected_s / 4))
        self._note_away(state, away=pause_s == self._settings.redial_cap_s)
        return pause_s

    async def _dial(self, peer: PeerId) -> bool:
        """Try each address once. A network change cancels the dial."""
        async with self._dials, trio.open_nursery() as nursery:
            if self._connections.contact(peer):
                return True  # The peer connected while this task waited for a slot.
            nursery.start_soon(self._give_up, nursery.cancel_scope)
            started_at = trio.current_time()
            if await self._dialler.dial(peer, self._targets.of(peer), METHOD):
                self._pace(trio.current_time() - started_at)
            nursery.cancel_scope.cancel()
        return self._connections.contact(peer) is not None

    def _pace(self, dial_s: float) -> None:
        """Reduce dial concurrency when handshakes are slow, because more dials would only overload busy machines."""
        limit = self._settings.members_at_once_max
        self._dials.total_tokens = 1 if dial_s > SLOW_S else min(limit, int(self._dials.total_tokens) + 1)

    async def _give_up(self, dial: trio.CancelScope) -> None:
        await self._moved.wait()
        dial.cancel()
