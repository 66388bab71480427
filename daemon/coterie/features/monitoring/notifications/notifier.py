"""Delivery of result changes to one target. One member sends on behalf of all members with the same target.

A change is recorded in the clock after it has been sent, so delivery is at least once: if a member crashes between the
two steps, the message is repeated. If sending fails, another member takes over.
"""

import hashlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final

import structlog
import trio

from coterie.cluster.singleton_tasks import SingletonTasks
from coterie.features.monitoring.notifications.alerts import CHECK_INTERVAL_S, AlertTracker
from coterie.features.monitoring.notifications.notification import (
    CHANGES_MAX,
    HOURLY_MESSAGES_MAX,
    ChangeSummary,
    Notification,
    build_alert_notification,
    build_change_notification,
)
from coterie.features.monitoring.notifications.result_changes import (
    DAY_MS,
    NotificationFilter,
    ResultChange,
    ResultChangeTracker,
    is_already_notified,
)
from coterie.features.monitoring.notifications.summarizer import sanitize_line
from coterie.system.changes import Watcher
from coterie.system.error_boundaries import contain_errors
from coterie.system.wall_clock import unix_ms
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import UserError
from coterie_protocols.replica.queries.interface import ReplicaQueries

BATCH_WINDOW_S: Final = 5.0
"""The delay after a change. It batches related failures and lets notes from partitioned members arrive."""
INTERVAL_S_MIN: Final = 60.0
"""The minimum time between two messages. Changes in that interval are merged."""
HOUR_S: Final = 3600.0
BACKOFF_S: Final = 60.0
"""How long this member leaves a target to other members after a failed delivery. It doubles with each failure."""
BACKOFF_S_MAX: Final = 900.0
RECENT_MS: Final = 3 * DAY_MS
"""The maximum age at which a change that all members missed is still sent."""
NOTE_ATTEMPTS_MAX: Final = 3
NOTE_RETRY_S: Final = 10.0
SINCE_KEY: Final = "since"
"""The note key for the time when the target was first used. Runs that finished earlier are ignored."""
LAST_ALERT_KEY: Final = "last alert"
ID_CHARS: Final = 32
ALERTS_PER_CHECK_MAX: Final = 5

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class NotificationThrottle:
    """The timing of messages: soon after the first change, but within the rate limits."""

    sent: deque[float] = field(default_factory=lambda: deque[float](maxlen=HOURLY_MESSAGES_MAX))

    def compute_due_time(self, changed_at: float) -> float:
        """Return when a change that occurred at `changed_at` may be sent."""
        return max(
            changed_at + BATCH_WINDOW_S,
            self.sent[-1] + INTERVAL_S_MIN if self.sent else -inf,
            self._get_hourly_reset_time(),
        )

    def compute_delay_s(self, changed_at: float, now: float) -> int:
        """Return the seconds by which the hourly limit delayed a message, or 0 if it did not."""
        return round(now - changed_at) if self._get_hourly_reset_time() > changed_at + INTERVAL_S_MIN else 0

    def _get_hourly_reset_time(self) -> float:
        return self.sent[0] + HOUR_S if len(self.sent) == HOURLY_MESSAGES_MAX else -inf


@dataclass(slots=True)
class Notifier:
    """The sender for one target, which `topic` identifies in the clock.

    `problem` is the error of this machine's last attempt, made at `problem_ms`. It is empty after a success.
    """

    topic: str
    display_name: str
    scope: NotificationFilter
    replica: ReplicaQueries
    watch: Callable[[], AbstractContextManager[Watcher[RunId | None]]]
    duties: SingletonTasks
    summarize: Callable[[ResultChange], Awaitable[ChangeSummary]]
    write_notes: Callable[[str, Mapping[str, str]], Awaitable[None]]
    send: Callable[[Notification], Awaitable[str]]
    get_names: Callable[[], tuple[str, str]]
    """Returns the names of the coterie and of this machine."""
    started_ms: int
    """The time at which this daemon started."""
    wall_ms: Callable[[], int] = unix_ms
    alerts: AlertTracker | None = None
    is_leader: bool = False
    problem: str = ""
    problem_ms: int = 0
    _pending: dict[ResultChange, float] = field(default_factory=dict[ResultChange, float])
    """The unsent changes, each with the time at which this member learned of it."""
    _throttle: NotificationThrottle = field(default_factory=NotificationThrottle)

    async def run(self) -> None:
        """Send notifications whenever this member holds the singleton task, until cancelled."""
        async with trio.open_nursery() as nursery:
            if self.alerts:
                nursery.start_soon(self._observe, self.alerts)
            await self._take_turns()

    async def _observe(self, alerts: AlertTracker) -> None:
        while True:
            alerts.check(self._read_notes(), trio.current_time())
            await trio.sleep(CHECK_INTERVAL_S)

    def _read_notes(self) -> dict[str, str]:
        return {key: note.text for key, note in self.replica.coterie.get_notes(self.topic).items()}

    async def _take_turns(self) -> None:
        backoff_s = BACKOFF_S
        while True:
            async with self.duties.hold(self.topic):
                self.is_leader = True
                try:
                    await self._notify_until_failure()
                finally:
                    self.is_leader = False
                    self._pending.clear()  # the next holder recomputes the pending changes
            if self.problem:
                await trio.sleep(backoff_s)
                backoff_s = increase_backoff(backoff_s, BACKOFF_S, BACKOFF_S_MAX)
            else:
                backoff_s = BACKOFF_S

    async def _notify_until_failure(self) -> None:
        with self.watch() as watcher:
            notes = self.replica.coterie.get_notes(self.topic)
            since = notes[SINCE_KEY].text if SINCE_KEY in notes else ""
            if not since.isdecimal():  # any member can write this note, so validate it
                since = str(self.started_ms)
                await self._record({SINCE_KEY: since})
            changes = ResultChangeTracker(
                self.replica.runs, notes, max(int(since), self.wall_ms() - RECENT_MS), self.scope
            )
            self._pending = dict.fromkeys(changes.find_missed(), trio.current_time())
            alerts_at = trio.current_time() + BATCH_WINDOW_S if self.alerts else inf
            while True:
                with trio.move_on_at(min(self._compute_due_time(), alerts_at)):
                    await watcher.wait()
                for id_ in filter(None, watcher.take(len(watcher.pending))):
                    for change in filter(None, (changes.process_run(id_), *changes.find_new_approvals(id_))):
                        self._add_pending(change)
                if self._compute_due_time() <= trio.current_time() and not await self._send_pending():
                    return
                if self.alerts and alerts_at <= trio.current_time():
                    if not await self._send_alerts(self.alerts):
                        return
                    alerts_at = trio.current_time() + BATCH_WINDOW_S

    async def _send_alerts(self, alerts: AlertTracker) -> bool:
        """Send the alerts that no member has sent yet. Return False if sending failed."""
        if notes := alerts.extend_sent(self._read_notes()):
            await self._record(notes)
        for alert in alerts.list_due(self._read_notes())[:ALERTS_PER_CHECK_MAX]:
            # Chaining the IDs keeps a receiver from discarding the next incident of a machine as a repeated message.
            previous = self._read_notes().get(LAST_ALERT_KEY, "")
            id_ = hashlib.sha256(repr((previous, sorted(alert.notes.items()))).encode()).hexdigest()[:ID_CHARS]
            clean = replace(alert, title=sanitize_line(alert.title), lines=list(map(sanitize_line, alert.lines)))
            if not await self._deliver(build_alert_notification(id_, *self.get_names(), clean)):
                return False
            await self._record({**alert.notes, LAST_ALERT_KEY: id_})
        return True

    def _add_pending(self, change: ResultChange) -> None:
        """Queue a change. A revision replaces the unsent result of its run. If it reverts that, neither is sent."""
        results = (pending for pending in self._pending if pending.run == change.run and pending.result != "approval")
        if change.is_revision and (replaced := next(results, None)):
            del self._pending[replaced]
            if {replaced.result, change.result} == {"failed", "fixed"}:
                return
        self._pending[change] = trio.current_time()

    def _compute_due_time(self) -> float:
        return self._throttle.compute_due_time(min(self._pending.values())) if self._pending else inf

    async def _send_pending(self) -> bool:
        """Send the pending changes that no member has sent yet. Return False if sending failed."""
        notes, first_changed_at = self.replica.coterie.get_notes(self.topic), min(self._pending.values())
        changes = [change for change in self._pending if not is_already_notified(change, notes, self.replica.runs)]
        self._pending.clear()
        if not changes:
            return True
        summaries = await self._summarize_all(changes[: -CHANGES_MAX - 1 : -1])
        waited_s = self._throttle.compute_delay_s(first_changed_at, trio.current_time())
        message = build_change_notification(
            _compute_message_id(changes), *self.get_names(), summaries, len(changes) - len(summaries), waited_s
        )
        if not await self._deliver(message):
            return False
        await self._record({change.key: change.note for change in changes})
        return True

    async def _deliver(self, message: Notification) -> bool:
        try:
            with contain_errors():
                await self.send(message)
        except UserError as error:
            self.problem, self.problem_ms = error.message, self.wall_ms()
            log.warning("cannot send notification", target=self.display_name, reason=error.message, hint=error.hint)
            return False
        self.problem = ""
        self._throttle.sent.append(trio.current_time())
        return True

    async def _summarize_all(self, changes: Iterable[ResultChange]) -> Sequence[ChangeSummary]:
        summaries: list[ChangeSummary] = []
        for change in changes:
            try:
                with contain_errors():
                    summaries.append(await self.summarize(change))
            except UserError as error:
                log.info("omitting a run from the notification", run=change.run, reason=error.message)
        return summaries

    async def _record(self, notes: Mapping[str, str]) -> None:
        """Write notes, with retries.

        If writing fails, the next member to hold the singleton task sends the notification again.
        """
        for _ in range(NOTE_ATTEMPTS_MAX):
            try:
                await self.write_notes(self.topic, notes)
            except UserError as error:
                log.warning(
                    "cannot record that the notification was sent", target=self.display_name, reason=error.message
                )
                await trio.sleep(NOTE_RETRY_S)
            else:
                return


def _compute_message_id(changes: Iterable[ResultChange]) -> str:
    """Return an ID that depends only on the changes, not on which member sends them."""
    return hashlib.sha256("\n".join(sorted(change.note for change in changes)).encode()).hexdigest()[:ID_CHARS]
