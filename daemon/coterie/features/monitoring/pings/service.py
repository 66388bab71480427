"""The daemon component that sends pings: every minute for the coterie, and for each run of a schedule."""

from collections.abc import Mapping
from typing import Final

import structlog
import trio

from coterie.features.monitoring.notifications.notification import build_change_notification
from coterie.features.monitoring.notifications.result_changes import ResultChange, build_subject
from coterie.features.monitoring.notifications.summarizer import ChangeSummarizer
from coterie.features.monitoring.notifications.targets import NotificationTarget
from coterie.features.monitoring.notifications.views import PingView
from coterie.features.monitoring.pings.election import PingElection
from coterie.features.monitoring.pings.pinger import Pinger
from coterie.features.monitoring.pings.requests import Ping
from coterie.features.monitoring.pings.schedules import ScheduledRunEvent, ScheduledRunTracker
from coterie.forge.sync.outages import find_outages
from coterie.node.interface import Node
from coterie.system.error_boundaries import contain_errors
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.errors import UserError

MINUTE_S: Final = 60.0
COTERIE: Final = ""
"""The key of the coterie's own ping. The other keys are schedule names."""
ALL_OTHERS: Final = "*"
"""The key that matches every schedule without its own URL."""

log = structlog.get_logger(__name__)


class PingService:
    """Pings the `coterie` target, if any, every minute, and a target from `schedules` for each scheduled run."""

    def __init__(
        self,
        coterie: NotificationTarget | None,
        schedules: Mapping[str, NotificationTarget],
        node: Node,
        summarizer: ChangeSummarizer,
    ) -> None:
        self._node, self._summarizer = node, summarizer
        self._election = PingElection(node)
        targets = {**({} if coterie is None else {COTERIE: coterie}), **schedules}
        self._pingers = {subject: Pinger(target) for subject, target in targets.items()}

    async def run(self) -> None:
        """Send pings until cancelled."""
        for subject, pinger in self._pingers.items():
            if pinger.target.problem is not None:
                log.warning(
                    "cannot use ping target", about=subject or "the coterie", reason=pinger.target.problem.message
                )
        usable = {subject: pinger for subject, pinger in self._pingers.items() if pinger.target.problem is None}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._election.publish, set(map(self._compute_fingerprint, usable.values())))
            for pinger in usable.values():
                nursery.start_soon(pinger.run)
            if coterie := usable.pop(COTERIE, None):
                nursery.start_soon(self._ping_each_minute, coterie)
            if usable:
                await self._follow_runs(usable, nursery)

    def _compute_fingerprint(self, pinger: Pinger) -> str:
        return pinger.target.compute_fingerprint(self._node.coterie.id)

    async def _ping_each_minute(self, pinger: Pinger) -> None:
        node = self._node
        while True:
            if self._election.is_elected(self._compute_fingerprint(pinger)) and not find_outages(self._node):
                online = len(node.members.online)
                message = f"{online} of {len(node.members)} machines are online"
                pinger.ping(Ping("success", node.coterie.name, message=message))
            await trio.sleep(MINUTE_S)

    async def _follow_runs(self, schedules: Mapping[str, Pinger], nursery: trio.Nursery) -> None:
        runs = ScheduledRunTracker(self._node.runs)
        with self._node.changes.watch() as watcher:
            async for id_ in watcher:
                run_event = None if id_ is None else runs.detect_event(id_, unix_ms())
                pinger = None if run_event is None else schedules.get(run_event.workflow, schedules.get(ALL_OTHERS))
                if (
                    run_event is None
                    or pinger is None
                    or not self._election.is_elected(self._compute_fingerprint(pinger), run_event.ran_by)
                ):
                    continue
                if run_event.event == "failure":
                    nursery.start_soon(self._ping_failure, pinger, run_event)
                else:
                    pinger.ping(Ping(run_event.event, run_event.workflow, run_event.id, "", run_event.duration_ms))

    async def _ping_failure(self, pinger: Pinger, run_event: ScheduledRunEvent) -> None:
        """Send a failure ping with the same explanation as a notification."""
        node = self._node
        run, explanation = node.runs.get(run_event.run), ""
        try:
            with contain_errors():
                if run is not None and run.origin is not None:
                    change = await self._summarizer.summarize(
                        ResultChange(build_subject(run.origin), run_event.run, "failed")
                    )
                    names = node.coterie.name, node.members.get_name(node.me)
                    message = build_change_notification(run_event.id, *names, [change], 0, 0)
                    explanation = f"{message.title}\n{message.message}"
        except UserError as error:
            log.info("sending a failure ping without an explanation", run=run_event.run, reason=error.message)
        pinger.ping(Ping(run_event.event, run_event.workflow, run_event.id, explanation, run_event.duration_ms))

    def status(self) -> tuple[PingView, ...]:
        """Return the state of all pings."""
        return tuple(_build_view(subject, pinger) for subject, pinger in self._pingers.items())


def _build_view(subject: str, pinger: Pinger) -> PingView:
    problem = pinger.target.problem
    return PingView(
        about=subject or "the coterie",
        target=pinger.target.display_name,
        pinged_at=format_rfc3339(pinger.pinged_ms) if pinger.pinged_ms else None,
        problem=pinger.problem if problem is None else problem.message,
        hint="" if problem is None else problem.hint,
    )
