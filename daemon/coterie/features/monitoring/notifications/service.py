"""The daemon component that sends notifications, with one notifier for each of this machine's targets."""

import secrets
from collections.abc import Callable, Sequence
from functools import partial

import structlog
import trio

from coterie.cluster.incidents import find_incidents
from coterie.cluster.singleton_tasks import SingletonTasks, find_holder
from coterie.features.monitoring.notifications.alerts import AlertTracker
from coterie.features.monitoring.notifications.delivery import send_notification
from coterie.features.monitoring.notifications.notification import build_test_notification
from coterie.features.monitoring.notifications.notifier import SINCE_KEY, Notifier
from coterie.features.monitoring.notifications.summarizer import ChangeSummarizer
from coterie.features.monitoring.notifications.targets import NotificationTarget
from coterie.features.monitoring.notifications.views import (
    AnswerView,
    NotificationsView,
    NotificationTestView,
    PingView,
    TargetView,
)
from coterie.forge.sync.outages import find_alerts
from coterie.node.interface import Node
from coterie.system.error_boundaries import keep_running
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.notes import NOTIFIED_TOPIC_PREFIX

MISSING_ROLES_MESSAGE = "this machine cannot send notifications: it needs the submit and work roles"

log = structlog.get_logger(__name__)


class NotificationService:
    """The service that notifies targets of failed and fixed workflows.

    Its status also includes the views that `pings` returns.
    """

    def __init__(
        self,
        targets: Sequence[NotificationTarget],
        node: Node,
        summarizer: ChangeSummarizer,
        duties: SingletonTasks,
        pings: Callable[[], tuple[PingView, ...]] = tuple,
    ) -> None:
        self._targets, self._node, self._summarizer, self._duties, self._pings = (
            targets,
            node,
            summarizer,
            duties,
            pings,
        )
        usable = {self._build_topic(target): target for target in targets if target.problem is None}
        self._notifiers = {topic: self._create_notifier(topic, target) for topic, target in usable.items()}

    def _build_topic(self, target: NotificationTarget) -> str:
        return NOTIFIED_TOPIC_PREFIX + target.compute_fingerprint(self._node.coterie.id)

    def _create_notifier(self, topic: str, target: NotificationTarget) -> Notifier:
        node = self._node
        return Notifier(
            topic=topic,
            display_name=target.display_name,
            scope=target.scope,
            replica=node,
            watch=self._node.changes.watch,
            duties=self._duties,
            summarize=self._summarizer.summarize,
            write_notes=self._node.write_notes,
            send=partial(send_notification, target),
            get_names=self._get_names,
            started_ms=unix_ms(),
            alerts=AlertTracker(
                partial(find_alerts, self._node),
                target.scope.repositories,
                partial(find_incidents, node),
                lambda member: node.members.may(member, "server"),
            ),
        )

    def _get_names(self) -> tuple[str, str]:
        node = self._node
        return node.coterie.name, node.members.get_name(node.me)

    async def run(self) -> None:
        """Run all notifiers until cancelled."""
        for target in self._targets:
            if target.problem is not None:
                log.warning("cannot use notification target", target=target.display_name, reason=str(target.problem))
        async with trio.open_nursery() as nursery:
            for notifier in self._notifiers.values():
                nursery.start_soon(keep_running, notifier.run)

    def status(self) -> NotificationsView:
        """Return the state of all targets and pings."""
        return NotificationsView(tuple(map(self._build_view, self._targets)), self._pings())

    def _build_view(self, target: NotificationTarget) -> TargetView:
        if target.problem is not None:
            return TargetView(target.display_name, "", False, None, target.problem.message, target.problem.hint)
        node, topic = self._node, self._build_topic(target)
        notifier = self._notifiers[topic]
        last_sent_ms = max(
            (note.time_ms for key, note in node.coterie.get_notes(topic).items() if key != SINCE_KEY), default=0
        )
        problem = notifier.problem if notifier.problem_ms > last_sent_ms else ""
        if not all(node.local.may(role) for role in ("submit", "work")):
            problem = MISSING_ROLES_MESSAGE
        return TargetView(
            target=target.display_name,
            member=find_holder(topic, node.runs) or "",
            is_here=notifier.is_leader,
            told_at=format_rfc3339(last_sent_ms) if last_sent_ms else None,
            problem=problem,
            hint="coterie notify test" if problem else "",
        )

    async def test(self) -> NotificationTestView:
        """Send a test message to each target immediately."""
        results: dict[int, AnswerView] = {}

        async def try_out(index: int, target: NotificationTarget) -> None:
            try:
                response = await send_notification(
                    target, build_test_notification(secrets.token_hex(16), *self._get_names())
                )
                results[index] = AnswerView(target.display_name, response, "", "")
            except UserError as error:
                results[index] = AnswerView(target.display_name, "", error.message, error.hint)

        async with trio.open_nursery() as nursery:
            for index, target in enumerate(self._targets):
                nursery.start_soon(try_out, index, target)
        return NotificationTestView(tuple(results[index] for index in range(len(self._targets))))
