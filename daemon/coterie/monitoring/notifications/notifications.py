"""The part of the daemon that sends notifications: a notifier for each target of this machine."""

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

NO_RIGHT = "this machine may not tell anybody: that takes the roles submit and work"

log = structlog.get_logger(__name__)


class Notifications:
    """Tells some targets of workflows that failed or are fixed. `pings` are those that it shows beside them."""

    def __init__(
        self,
        targets: Sequence[Target],
        peer: Peer,
        explainer: Explainer,
        duties: Duties,
        pings: Callable[[], tuple[PingView, ...]] = tuple,
    ) -> None:
        self._targets, self._peer, self._explainer, self._duties, self._pings = targets, peer, explainer, duties, pings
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
        """Works until cancelled."""
        for target in self._targets:
            if target.problem is not None:
                log.warning("a target of notifications cannot be used", target=target.shown, reason=str(target.problem))
        async with trio.open_nursery() as nursery:
            for notifier in self._notifiers.values():
                nursery.start_soon(notifier.run)

    def status(self) -> NotificationsView:
        """The state of all targets and pings."""
        return NotificationsView(tuple(map(self._view, self._targets)), self._pings())

    def _view(self, target: Target) -> TargetView:
        if target.problem is not None:
            return TargetView(target.shown, "", False, None, target.problem.message, target.problem.hint)
        replica, topic = self._peer.replica, self._topic(target)
        notifier = self._notifiers[topic]
        told_ms = max((note.time_ms for key, note in replica.coterie.notes(topic).items() if key != SINCE), default=0)
        problem = notifier.problem if notifier.problem_ms > told_ms else ""
        if not all(replica.local.may(role) for role in ("submit", "work")):
            problem = NO_RIGHT
        return TargetView(
            target=target.shown,
            member=holder_of(topic, replica.runs) or "",
            is_here=notifier.holds,
            told_at=rfc3339(told_ms) if told_ms else None,
            problem=problem,
            hint="coterie notify test" if problem else "",
        )

    async def test(self) -> NotificationTestView:
        """Sends one message to each target, now."""
        answers: dict[int, AnswerView] = {}

        async def try_out(number: int, target: Target) -> None:
            try:
                answer = await send(target, trial(secrets.token_hex(16), *self._names()))
                answers[number] = AnswerView(target.shown, answer, "", "")
            except UserError as error:
                answers[number] = AnswerView(target.shown, "", error.message, error.hint)

        async with trio.open_nursery() as nursery:
            for number, target in enumerate(self._targets):
                nursery.start_soon(try_out, number, target)
        return NotificationTestView(tuple(answers[number] for number in range(len(self._targets))))
