"""Delivery of result changes to one target. One member sends on behalf of all members with the same target.

A change is recorded in the clock after it has been sent, so delivery is at least once: if a member crashes between the
two steps, the message is repeated. If sending fails, another member takes over.
"""

import hashlib
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from math import inf
from typing import Final

import structlog
import trio

from coterie.cluster.singleton_tasks import Duties
from coterie.monitoring.notifications.notification import CHANGES_MAX, HOUR_MAX, Notification, ToldChange, about_changes
from coterie.monitoring.notifications.result_changes import DAY_MS, ResultChange, ResultChanges, Scope, is_told
from coterie.system.changes import Watcher
from coterie.system.wall_clock import unix_ms
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.replica.replica import Replica

GATHER_S: Final = 5.0
"""The delay after a change. It batches related failures and lets notes from partitioned members arrive."""
APART_S: Final = 60.0
"""The minimum time between two messages. Changes in that interval are merged."""
HOUR_S: Final = 3600.0
AWAY_S: Final = 60.0
"""How long this member leaves a target to other members after a failed delivery. It doubles with each failure."""
AWAY_S_MAX: Final = 900.0
RECENT_MS: Final = 3 * DAY_MS
"""The maximum age of a change that is still sent after all members missed it."""
NOTE_TRIES: Final = 3
NOTE_AGAIN_S: Final = 10.0
SINCE: Final = "since"
"""The note key for the time when the target was first used. Runs that finished earlier are ignored."""
ID_CHARS: Final = 32

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Pacing:
    """The timing of messages: soon after the first change, but within the rate limits."""

    sent: deque[float] = field(default_factory=lambda: deque[float](maxlen=HOUR_MAX))

    def due_at(self, changed_at: float) -> float:
        """Return when a change that occurred at `changed_at` may be sent."""
        return max(changed_at + GATHER_S, self.sent[-1] + APART_S if self.sent else -inf, self._hour_ends())

    def waited_s(self, changed_at: float, now: float) -> int:
        """Return the seconds by which the hourly limit delayed a message, or 0 if it did not."""
        return round(now - changed_at) if self._hour_ends() > changed_at + APART_S else 0

    def _hour_ends(self) -> float:
        return self.sent[0] + HOUR_S if len(self.sent) == HOUR_MAX else -inf


@dataclass(slots=True)
class Notifier:
    """The sender for one target, which `topic` identifies in the clock.

    `problem` is the error of this machine's last attempt, made at `problem_ms`. It is empty after a success.
    """

    topic: str
    shown: str
    scope: Scope
    replica: Replica
    watch: Callable[[], AbstractContextManager[Watcher[RunId | None]]]
    duties: Duties
    explained: Callable[[ResultChange], Awaitable[ToldChange]]
    note: Callable[[str, Mapping[str, str]], Awaitable[None]]
    send: Callable[[Notification], Awaitable[str]]
    names: Callable[[], tuple[str, str]]
    """Returns the names of the coterie and of this machine."""
    begun_ms: int
    """The time at which this daemon started."""
    wall_ms: Callable[[], int] = unix_ms
    holds: bool = False
    problem: str = ""
    problem_ms: int = 0
    _pending: dict[ResultChange, float] = field(default_factory=dict[ResultChange, float])
    """The unsent changes, each with the time at which this member learned of it."""
    _pacing: Pacing = field(default_factory=Pacing)

    async def run(self) -> None:
        """Send notifications whenever this member holds the singleton task, until cancelled."""
        backoff_s = AWAY_S
        while True:
            async with self.duties.hold(self.topic):
                self.holds = True
                try:
                    await self._tell_until_it_fails()
                finally:
                    self.holds = False
                    self._pending.clear()  # the next holder recomputes them
            if self.problem:
                await trio.sleep(backoff_s)
                backoff_s = increase_backoff(backoff_s, AWAY_S, AWAY_S_MAX)
            else:
                backoff_s = AWAY_S

    async def _tell_until_it_fails(self) -> None:
        with self.watch() as watcher:
            notes = self.replica.coterie.notes(self.topic)
            since = notes[SINCE].text if SINCE in notes else ""
            if not since.isdecimal():  # any member can write this note, so validate it
                since = str(self.begun_ms)
                await self._note({SINCE: since})
            changes = ResultChanges(self.replica.runs, notes, max(int(since), self.wall_ms() - RECENT_MS), self.scope)
            self._pending = dict.fromkeys(changes.missed(), trio.current_time())
            while True:
                with trio.move_on_at(self._due_at()):
                    await watcher.wait()
                for id_ in watcher.take(len(watcher.pending)):
                    if id_ is not None and (change := changes.take(id_)):
                        self._pending[change] = trio.current_time()
                if self._due_at() <= trio.current_time() and not await self._tell():
                    return

    def _due_at(self) -> float:
        return self._pacing.due_at(min(self._pending.values())) if self._pending else inf

    async def _tell(self) -> bool:
        """Send the pending changes that no member has sent yet. Return False if sending failed."""
        notes, first_changed_at = self.replica.coterie.notes(self.topic), min(self._pending.values())
        changes = [change for change in self._pending if not is_told(change, notes, self.replica.runs)]
        self._pending.clear()
        if not changes:
            return True
        summaries = await self._explained(changes[: -CHANGES_MAX - 1 : -1])
        waited_s = self._pacing.waited_s(first_changed_at, trio.current_time())
        message = about_changes(_id_of(changes), *self.names(), summaries, len(changes) - len(summaries), waited_s)
        try:
            await self.send(message)
        except UserError as error:
            self.problem, self.problem_ms = error.message, self.wall_ms()
            log.warning("cannot send notification", target=self.shown, reason=error.message, hint=error.hint)
            return False
        self.problem = ""
        self._pacing.sent.append(trio.current_time())
        await self._note({change.subject.key: change.note for change in changes})
        return True

    async def _explained(self, changes: Iterable[ResultChange]) -> Sequence[ToldChange]:
        summaries: list[ToldChange] = []
        for change in changes:
            try:
                summaries.append(await self.explained(change))
            except NotFound:
                log.info("omitting a pruned run from the notification", run=change.run)
        return summaries

    async def _note(self, notes: Mapping[str, str]) -> None:
        """Write notes, with retries. If they cannot be written, the next holder sends the notification again."""
        for _ in range(NOTE_TRIES):
            try:
                await self.note(self.topic, notes)
            except UserError as error:
                log.warning("cannot record that the notification was sent", target=self.shown, reason=error.message)
                await trio.sleep(NOTE_AGAIN_S)
            else:
                return


def _id_of(changes: Iterable[ResultChange]) -> str:
    """Return an ID that depends only on the changes, not on which member sends them."""
    return hashlib.sha256("\n".join(sorted(change.note for change in changes)).encode()).hexdigest()[:ID_CHARS]
