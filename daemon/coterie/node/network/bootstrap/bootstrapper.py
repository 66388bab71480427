"""Searches for peers at startup and whenever too few are connected, retrying with exponential backoff."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
import trio

from coterie.node.network.bootstrap.connector import NodeConnector, to_bootstrap_attempt
from coterie.node.network.bootstrap.methods import BootstrapMethod, DnsaddrResolver, Need
from coterie.node.network.bootstrap.search import (
    BootstrapAttempt,
    BootstrapHistory,
    Outcome,
    PeerSearch,
    SearchSettings,
)
from coterie.node.network.discovery.membership_handshake import MembershipHandshake
from coterie.node.network.report import BootstrapReport
from coterie.system.disk import DiskFailed
from coterie_protocols.backoff import compute_backoff

if TYPE_CHECKING:
    from coterie.node.network.connections.dialer import DialAttempt
    from coterie.node.network.node import Node

log = structlog.get_logger(__name__)

NEED_LABELS: Final[Mapping[Need, str]] = {
    "members": "machines of the coterie",
    "named": "peers listed in `bootstrap`",
    "neighbours": "public IPFS nodes",
}
"""The display names of the kinds of peers that may be needed."""

RESULT_LABELS: Final[Mapping[Outcome, str]] = {
    "connected": "success",
    "failed": "failure",
    "timeout": "failure",
    "found nobody": "no_candidates",
}
"""The `result` label of each outcome in the metrics. A dial that lost the race to another address is not counted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BootstrapSettings:
    """Connection targets and search intervals. Times are in seconds."""

    search: SearchSettings = field(default_factory=SearchSettings)
    members_min: int = 3
    """The target number of connected members. In a smaller coterie, the target is all other members."""
    neighbors_min: int = 2
    """The target number of connected neighbors, if the public network is enabled."""
    check_interval_s: float = 5.0
    """The interval between checks of the connection count. Lost members are redialed immediately regardless."""
    retry_base_s: float = 5.0
    retry_cap_s: float = 600.0


class Bootstrapper:
    """The network component that schedules search rounds."""

    def __init__(
        self,
        node: "Node",
        handshake: MembershipHandshake,
        methods: Iterable[BootstrapMethod],
        settings: BootstrapSettings,
        history_file: Path | None,
    ) -> None:
        """`history_file` persists the attempts across restarts."""
        self._node = node
        self._handshake = handshake
        self._settings = settings
        self._methods = tuple(methods)
        self._history = BootstrapHistory(history_file)
        self._requested = trio.Event()
        self._round_ended = trio.Event()
        self._searching = False
        self._failures = 0
        self._last_outcome = ""
        self._connector: NodeConnector | None = None
        self._ended_at = self._next_at = float("-inf")
        # Counters start at zero, because Prometheus cannot see the first increase of a series that did not exist.
        node.counters.bootstrap_attempts.update(
            {(method.name, result): 0 for method in self._methods for result in RESULT_LABELS.values()}
        )
        node.dialer.watchers.append(self._record_dial)
        node.reporters.bootstrap = self.report

    def get_history(self) -> Sequence[BootstrapAttempt]:
        """Return the most recent attempts, oldest first."""
        return self._history.list_since()

    async def search_now(self) -> Sequence[BootstrapAttempt]:
        """Run a search round even if no peer is needed, and return its attempts."""
        started_ms = self._node.wall_ms()
        self._node.neighbors.reset()
        if not self._searching:
            self._requested.set()
        await self._round_ended.wait()
        return self._history.list_since(started_ms)

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            settings = self._settings
            connector = NodeConnector(
                self._node,
                DnsaddrResolver(self._node.settings.dns_server),
                self._handshake,
                nursery,
                settings.members_min,
                settings.neighbors_min,
                self._record_attempt,
            )
            self._connector = connector
            search = PeerSearch(settings.search, self._methods, connector, self._record_attempt, self._node.wall_ms)
            while True:
                addresses_changed = self._node.addresses.changed
                due = trio.current_time() >= self._next_at
                if self._requested.is_set() or (due and self._can_find(connector.get_needs())):
                    await self._run_round(search, connector)
                else:
                    self._clear_resolved_failures()
                await self._wait(addresses_changed)

    def _clear_resolved_failures(self) -> None:
        """Forget the failed searches if the missing peers have connected by themselves."""
        if self._failures and self._connector is not None and not self._connector.get_needs():
            self._failures = 0
            self._last_outcome = _format_outcome(0, frozenset())

    def _can_find(self, needs: frozenset[Need]) -> bool:
        return any(method.satisfies & needs for method in self._methods)

    async def _wait(self, addresses_changed: trio.Event) -> None:
        """Wait for the next check, a search request or an address change. An address change resets the backoff."""
        remaining_s = max(0.0, self._next_at - trio.current_time())
        with trio.move_on_after(min(remaining_s or self._settings.check_interval_s, self._settings.check_interval_s)):
            async with trio.open_nursery() as nursery:
                for event in (addresses_changed, self._requested):
                    nursery.start_soon(_cancel_when_set, event, nursery.cancel_scope)
        if addresses_changed.is_set():
            self._failures, self._next_at = 0, float("-inf")

    async def _run_round(self, search: PeerSearch, connector: NodeConnector) -> None:
        self._requested, self._searching = trio.Event(), True
        started_ms = self._node.wall_ms()
        reached = await search.run()
        needs = connector.get_needs()
        self._searching = False
        self._failures = self._failures + 1 if needs else 0
        self._ended_at = trio.current_time()
        self._next_at = self._ended_at + self._get_retry_delay_s()
        previous_outcome, self._last_outcome = self._last_outcome, _format_outcome(reached, needs)
        emit = (
            log.debug if self._last_outcome == previous_outcome else log.info
        )  # report an unchanged outcome only once
        emit("peer search finished", outcome=self._last_outcome, attempts=len(self._history.list_since(started_ms)))
        try:
            self._history.save()
        except DiskFailed as error:
            log.warning("cannot save the peer search history", reason=str(error))
        self._round_ended.set()
        self._round_ended = trio.Event()

    def _get_retry_delay_s(self) -> float:
        """Return an exponential delay with jitter, so that members do not search in lockstep after a power outage."""
        settings = self._settings
        delay_max_s = compute_backoff(min(self._failures, 16), settings.retry_base_s, settings.retry_cap_s)
        return delay_max_s * self._node.rng.uniform(0.5, 1.0)

    def _record_attempt(self, attempt: BootstrapAttempt) -> None:
        """Add an attempt to the history, and count it if one of the bootstrap methods made it."""
        self._history.add(attempt)
        if attempt.outcome in RESULT_LABELS and any(method.name == attempt.method for method in self._methods):
            self._node.counters.bootstrap_attempts[attempt.method, RESULT_LABELS[attempt.outcome]] += 1

    def _record_dial(self, attempt: "DialAttempt") -> None:
        """Record dials made during a search. Routine reconnect attempts at other times are not recorded."""
        if self._searching:
            age_ms = round(1000 * (trio.current_time() - attempt.started_at))
            self._record_attempt(to_bootstrap_attempt(attempt, self._node.wall_ms() - age_ms))

    def report(self) -> BootstrapReport:
        """Return the report for `coterie network status`."""
        self._clear_resolved_failures()  # the next check may be seconds away
        now = trio.current_time()
        waiting = self._failures > 0
        return BootstrapReport(
            state="running" if self._searching else "waiting" if waiting else "idle",
            last=self._last_outcome,
            last_age_s=now - self._ended_at if self._last_outcome else None,
            next_in_s=max(0.0, self._next_at - now) if waiting and not self._searching else None,
        )


async def _cancel_when_set(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()


def _format_outcome(reached: int, needs: frozenset[Need]) -> str:
    """Describe the outcome of a search round."""
    if not needs:
        return "all required peers are connected"
    missing = " and ".join(NEED_LABELS[need] for need in sorted(needs))
    if not reached:
        return f"no peers reached, too few {missing}"
    return f"{reached} {'peer' if reached == 1 else 'peers'} reached, still too few {missing}"
