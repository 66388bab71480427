"""Looks for peers at the start and whenever connections run low; when nobody is there, again later, and less often."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
import trio

from coterie.network.bootstrap.connector import NodeConnector, try_of
from coterie.network.bootstrap.methods import Method, Names, Need
from coterie.network.bootstrap.search import History, Search, SearchSettings, Try
from coterie.network.discovery.acquaintance import Acquaintances
from coterie.network.report import BootstrapReport
from coterie.system.disk import DiskFailed
from coterie_protocols.backoff import compute_backoff

if TYPE_CHECKING:
    from coterie.network.connections.dialling import Attempt
    from coterie.network.node import Node

log = structlog.get_logger(__name__)

NEEDS: Final[Mapping[Need, str]] = {
    "members": "members",
    "named": "peers of `bootstrap`",
    "neighbours": "public IPFS nodes",
}
"""The kinds of peers that may be lacking, in the words of the settings."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BootstrapSettings:
    """The times between searches, in seconds."""

    search: SearchSettings = field(default_factory=SearchSettings)
    members_wanted: int = 3
    """Connected members, or all that there are: with fewer, more are looked for."""
    neighbours_wanted: int = 2
    """Connected strangers, where they may be spoken with."""
    check_interval_s: float = 5.0
    """The time until low connections are noticed. Members that were lost are dialled at once anyway."""
    retry_base_s: float = 5.0
    retry_cap_s: float = 600.0


class Bootstrapper:
    """A part of the adapter."""

    def __init__(
        self,
        node: "Node",
        acquaintances: Acquaintances,
        methods: Iterable[Method],
        settings: BootstrapSettings,
        history_file: Path | None,
    ) -> None:
        """`history_file` keeps what was tried over restarts."""
        self._node = node
        self._acquaintances = acquaintances
        self._settings = settings
        self._methods = tuple(methods)
        self._history = History(history_file)
        self._wishes = trio.Event()
        self._round_ended = trio.Event()
        self._searching = False
        self._failures = 0
        self._last = ""
        self._ended_at = self._next_at = float("-inf")
        node.dialler.watchers.append(self._watch)
        node.reporters.bootstrap = self.report

    def history(self) -> Sequence[Try]:
        """The latest attempts, oldest first."""
        return self._history.since()

    async def look_now(self) -> Sequence[Try]:
        """Has a round run, also if nobody is lacking, and returns what was tried in it."""
        began_ms = self._node.wall_ms()
        self._node.neighbours.start_afresh()
        if not self._searching:
            self._wishes.set()
        await self._round_ended.wait()
        return self._history.since(began_ms)

    async def run(self) -> None:
        """Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            wanted = self._settings
            connector = NodeConnector(
                self._node,
                Names(self._node.settings.dns_server),
                self._acquaintances,
                nursery,
                wanted.members_wanted,
                wanted.neighbours_wanted,
                self._history.add,
            )
            search = Search(wanted.search, self._methods, connector, self._history.add, self._node.wall_ms)
            while True:
                moved = self._node.addresses.changed
                due = trio.current_time() >= self._next_at
                if self._wishes.is_set() or (due and self._can_find(connector.lacking())):
                    await self._look(search, connector)
                elif not connector.lacking():
                    self._failures = 0
                await self._wait(moved)

    def _can_find(self, lacking: frozenset[Need]) -> bool:
        return any(method.finds & lacking for method in self._methods)

    async def _wait(self, moved: trio.Event) -> None:
        """Waits until the next check is due, somebody asks, or this machine moved: then what failed may work now."""
        left_s = max(0.0, self._next_at - trio.current_time())
        with trio.move_on_after(min(left_s or self._settings.check_interval_s, self._settings.check_interval_s)):
            async with trio.open_nursery() as nursery:
                for event in (moved, self._wishes):
                    nursery.start_soon(_end_when, event, nursery.cancel_scope)
        if moved.is_set():
            self._failures, self._next_at = 0, float("-inf")

    async def _look(self, search: Search, connector: NodeConnector) -> None:
        self._wishes, self._searching = trio.Event(), True
        began_ms = self._node.wall_ms()
        reached = await search.run()
        lacking = connector.lacking()
        self._searching = False
        self._failures = self._failures + 1 if lacking else 0
        self._ended_at = trio.current_time()
        self._next_at = self._ended_at + self._backoff_s()
        before, self._last = self._last, _outcome(reached, lacking)
        emit = log.debug if self._last == before else log.info  # report an unchanged outcome only once
        emit("peer search finished", outcome=self._last, attempts=len(self._history.since(began_ms)))
        try:
            self._history.save()
        except DiskFailed as error:
            log.warning("cannot save the peer search history", reason=str(error))
        self._round_ended.set()
        self._round_ended = trio.Event()

    def _backoff_s(self) -> float:
        """Exponential, with jitter, so that a coterie does not look as one after a power cut."""
        settings = self._settings
        longest_s = compute_backoff(min(self._failures, 16), settings.retry_base_s, settings.retry_cap_s)
        return longest_s * self._node.rng.uniform(0.5, 1.0)

    def _watch(self, attempt: "Attempt") -> None:
        """Whatever is dialled while a search runs belongs to its history; members that are away are dialled anyway."""
        if self._searching:
            age_ms = round(1000 * (trio.current_time() - attempt.began))
            self._history.add(try_of(attempt, self._node.wall_ms() - age_ms))

    def report(self) -> BootstrapReport:
        """The report for `coterie network status`."""
        now = trio.current_time()
        waiting = self._failures > 0
        return BootstrapReport(
            state="running" if self._searching else "waiting" if waiting else "idle",
            last=self._last,
            last_age_s=now - self._ended_at if self._last else None,
            next_in_s=max(0.0, self._next_at - now) if waiting and not self._searching else None,
        )


async def _end_when(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()


def _outcome(reached: int, lacking: frozenset[Need]) -> str:
    """Describes the outcome of a round to people."""
    if not lacking:
        return "all that were wanted are connected"
    missing = " and ".join(NEEDS[need] for need in sorted(lacking))
    return f"reached {reached}, still too few {missing}" if reached else f"reached nobody, too few {missing}"
