"""Tells one target what changed. One member does it for all that have the same target.

What was told is noted in the clock once it was sent. So a member that is lost between the two costs one repetition, and
nothing is left out. Where sending fails, another member has its turn.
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
"""After a change: what fails together is told together. Meanwhile notes arrive of members that were cut off."""
APART_S: Final = 60.0
"""Between two messages: what comes meanwhile is joined."""
HOUR_S: Final = 3600.0
AWAY_S: Final = 60.0
"""The time for which this member leaves a target to others after sending failed; doubled each time."""
AWAY_S_MAX: Final = 900.0
RECENT_MS: Final = 3 * DAY_MS
"""Older changes were missed by all members, and are no news any more."""
NOTE_TRIES: Final = 3
NOTE_AGAIN_S: Final = 10.0
SINCE: Final = "since"
"""The key of the note on when the target was first looked after: what ended before is no news."""
ID_CHARS: Final = 32

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Pacing:
    """Decides when the next message may go: soon after the first change, and not too often."""

    sent: deque[float] = field(default_factory=lambda: deque[float](maxlen=HOUR_MAX))

    def due_at(self, changed_at: float) -> float:
        """The time for what changed at `changed_at`."""
        return max(changed_at + GATHER_S, self.sent[-1] + APART_S if self.sent else -inf, self._hour_ends())

    def waited_s(self, changed_at: float, now: float) -> int:
        """The seconds for which the limit of an hour held a message back; 0 where it did not."""
        return round(now - changed_at) if self._hour_ends() > changed_at + APART_S else 0

    def _hour_ends(self) -> float:
        return self.sent[0] + HOUR_S if len(self.sent) == HOUR_MAX else -inf


@dataclass(slots=True)
class Notifier:
    """Looks after one target; `topic` names it in the clock.

    `problem` is that of the last try here, at `problem_ms`; empty if it went well.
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
    """The names of the coterie and of this machine."""
    begun_ms: int
    """The start of this daemon."""
    wall_ms: Callable[[], int] = unix_ms
    holds: bool = False
    problem: str = ""
    problem_ms: int = 0
    _pending: dict[ResultChange, float] = field(default_factory=dict[ResultChange, float])
    """The changes that are still to be told, each with the time at which this member learnt of it."""
    _pacing: Pacing = field(default_factory=Pacing)

    async def run(self) -> None:
        """Tells while this member holds the duty to, until cancelled."""
        away_s = AWAY_S
        while True:
            async with self.duties.hold(self.topic):
                self.holds = True
                try:
                    await self._tell_until_it_fails()
                finally:
                    self.holds = False
                    self._pending.clear()  # whoever goes on finds them by itself
            if self.problem:
                await trio.sleep(away_s)
                away_s = increase_backoff(away_s, AWAY_S, AWAY_S_MAX)
            else:
                away_s = AWAY_S

    async def _tell_until_it_fails(self) -> None:
        with self.watch() as news:
            noted = self.replica.coterie.notes(self.topic)
            since = noted[SINCE].text if SINCE in noted else ""
            if not since.isdecimal():  # any member can write there
                since = str(self.begun_ms)
                await self._note({SINCE: since})
            changes = ResultChanges(self.replica.runs, noted, max(int(since), self.wall_ms() - RECENT_MS), self.scope)
            self._pending = dict.fromkeys(changes.missed(), trio.current_time())
            while True:
                with trio.move_on_at(self._due_at()):
                    await news.wait()
                for id_ in news.take(len(news.pending)):
                    if id_ is not None and (change := changes.take(id_)):
                        self._pending[change] = trio.current_time()
                if self._due_at() <= trio.current_time() and not await self._tell():
                    return

    def _due_at(self) -> float:
        return self._pacing.due_at(min(self._pending.values())) if self._pending else inf

    async def _tell(self) -> bool:
        """Sends what nobody has told; returns whether that went well."""
        noted, first = self.replica.coterie.notes(self.topic), min(self._pending.values())
        changes = [change for change in self._pending if not is_told(change, noted, self.replica.runs)]
        self._pending.clear()
        if not changes:
            return True
        told = await self._explained(changes[: -CHANGES_MAX - 1 : -1])
        waited_s = self._pacing.waited_s(first, trio.current_time())
        message = about_changes(_id_of(changes), *self.names(), told, len(changes) - len(told), waited_s)
        try:
            await self.send(message)
        except UserError as error:
            self.problem, self.problem_ms = error.message, self.wall_ms()
            log.warning("a notification was not sent", target=self.shown, reason=error.message, hint=error.hint)
            return False
        self.problem = ""
        self._pacing.sent.append(trio.current_time())
        await self._note({change.subject.key: change.note for change in changes})
        return True

    async def _explained(self, changes: Iterable[ResultChange]) -> Sequence[ToldChange]:
        told: list[ToldChange] = []
        for change in changes:
            try:
                told.append(await self.explained(change))
            except NotFound:
                log.info("a run is left out of a notification, since the clock has forgotten it", run=change.run)
        return told

    async def _note(self, texts: Mapping[str, str]) -> None:
        """Notes what was told. Where that cannot be done, a successor tells it once more."""
        for _ in range(NOTE_TRIES):
            try:
                await self.note(self.topic, texts)
            except UserError as error:
                log.warning("what was told could not be noted", target=self.shown, reason=error.message)
                await trio.sleep(NOTE_AGAIN_S)
            else:
                return


def _id_of(changes: Iterable[ResultChange]) -> str:
    """An id that is the same for the same changes, whoever tells them."""
    return hashlib.sha256("\n".join(sorted(change.note for change in changes)).encode()).hexdigest()[:ID_CHARS]
