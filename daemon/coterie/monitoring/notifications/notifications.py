"""The daemon component that sends notifications, with one notifier for each of this machine's targets."""

import secrets
from collections.abc import Callable, Sequence
from functools import partial

import structlog
import trio

from coterie.cluster.singleton_tasks import Duties, holder_of
from coterie.monitoring.notifications.explaining import Explainer
from coterie.monitoring.notifications.notification import trial
from coterie.monitoring.notifications.notifier import SINCE, Notifier
from coterie.monitoring.notifications.sending import send
from coterie.monitoring.notifications.targets import Target
from coterie.monitoring.notifications.views import (
    AnswerView,
    NotificationsView,
    NotificationTestView,
    PingView,
    TargetView,
)
from coterie.peer.peer import Peer
from coterie.system.wall_clock import rfc3339, unix_ms
from coterie_protocols.errors import UserError

NO_RIGHT = "this machine cannot send notifications: it needs the submit and work roles"

log = structlog.get_logger(__name__)


class Notifications:
    """The service that notifies targets of failed and fixed workflows. Its status also includes the views from
    `pings`.
    """

    def __init__(
        self,
        targets: Sequence[Target],
        peer: Peer,
        summarizer: Explainer,
        duties: Duties,
        pings: Callable[[], tuple[PingView, ...]] = tuple,
    ) -> None:
        self._targets, self._peer, self._explainer, self._duties, self._pings = targets, peer, summarizer, duties, pings
        usable = {self._topic(target): target for target in targets if target.problem is None}
        self._notifiers = {topic: self._notifier(topic, target) for topic, target in usable.items()}

    def _topic(self, target: Target) -> str:
        return f"notify {target.mark(self._peer.replica.coterie.id)}"

    def _notifier(self, topic: str, target: Target) -> Notifier:
        replica = self._peer.replica
        return Notifier(
            topic=topic,
            shown=target.shown,
            scope=target.scope,
            replica=replica,
            watch=self._peer.changes.watch,
            duties=self._duties,
            explained=self._explainer.explained,
            note=self._peer.note,
            send=partial(send, target),
            names=self._names,
            begun_ms=unix_ms(),
        )

    def _names(self) -> tuple[str, str]:
        replica = self._peer.replica
        return replica.coterie.name, replica.members.name_of(replica.me)

    async def run(self) -> None:
        """Run all notifiers until cancelled."""
        for target in self._targets:
            if target.problem is not None:
                log.warning("cannot use notification target", target=target.shown, reason=str(target.problem))
        async with trio.open_nursery() as nursery:
            for notifier in self._notifiers.values():
                nursery.start_soon(notifier.run)

    def status(self) -> NotificationsView:
        """Return the state of all targets and pings."""
        return NotificationsView(tuple(map(self._view, self._targets)), self._pings())

    def _view(self, target: Target) -> TargetView:
        if target.problem is not None:
            return TargetView(target.shown, "", False, None, target.problem.message, target.problem.hint)
        replica, topic = self._peer.replica, self._topic(target)
        notifier = self._notifiers[topic]
        last_sent_ms = max(
            (note.time_ms for key, note in replica.coterie.notes(topic).items() if key != SINCE), default=0
        )
        problem = notifier.problem if notifier.problem_ms > last_sent_ms else ""
        if not all(replica.local.may(role) for role in ("submit", "work")):
            problem = NO_RIGHT
        return TargetView(
            target=target.shown,
            member=holder_of(topic, replica.runs) or "",
            is_here=notifier.holds,
            told_at=rfc3339(last_sent_ms) if last_sent_ms else None,
            problem=problem,
            hint="coterie notify test" if problem else "",
        )

    async def test(self) -> NotificationTestView:
        """Send a test message to each target immediately."""
        results: dict[int, AnswerView] = {}

        async def try_out(index: int, target: Target) -> None:
            try:
                response = await send(target, trial(secrets.token_hex(16), *self._names()))
                results[index] = AnswerView(target.shown, response, "", "")
            except UserError as error:
                results[index] = AnswerView(target.shown, "", error.message, error.hint)

        async with trio.open_nursery() as nursery:
            for index, target in enumerate(self._targets):
                nursery.start_soon(try_out, index, target)
        return NotificationTestView(tuple(results[index] for index in range(len(self._targets))))
