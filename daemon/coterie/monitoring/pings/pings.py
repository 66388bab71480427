"""The daemon component that sends pings: every minute for the coterie, and for each run of a schedule."""

from collections.abc import Mapping
from typing import Final

import structlog
import trio

from coterie.monitoring.notifications.explaining import Explainer
from coterie.monitoring.notifications.notification import about_changes
from coterie.monitoring.notifications.result_changes import ResultChange, subject_of
from coterie.monitoring.notifications.targets import Target
from coterie.monitoring.notifications.views import PingView
from coterie.monitoring.pings.pinger import Pinger
from coterie.monitoring.pings.requests import Ping
from coterie.monitoring.pings.schedules import RunSign, ScheduledRuns
from coterie.monitoring.pings.sharing import Sharing
from coterie.peer.peer import Peer
from coterie.system.wall_clock import rfc3339, unix_ms
from coterie_protocols.errors import UserError

MINUTE_S: Final = 60.0
COTERIE: Final = ""
"""The key of the coterie's own ping, alongside the names of schedules."""
ALL_OTHERS: Final = "*"
"""The key that matches every schedule without its own URL."""

log = structlog.get_logger(__name__)


class Pings:
    """The service that pings `coterie`, if set, and the target in `schedules` for each scheduled workflow that runs."""

    def __init__(
        self,
        coterie: Target | None,
        schedules: Mapping[str, Target],
        peer: Peer,
        summarizer: Explainer,
    ) -> None:
        self._peer, self._explainer = peer, summarizer
        self._sharing = Sharing(peer)
        targets = {**({} if coterie is None else {COTERIE: coterie}), **schedules}
        self._all = {subject: Pinger(target) for subject, target in targets.items()}

    async def run(self) -> None:
        """Send pings until cancelled."""
        for subject, pinger in self._all.items():
            if pinger.target.problem is not None:
                log.warning(
                    "cannot use ping target", about=subject or "the coterie", reason=pinger.target.problem.message
                )
        usable = {subject: pinger for subject, pinger in self._all.items() if pinger.target.problem is None}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._sharing.tell, set(map(self._mark, usable.values())))
            for pinger in usable.values():
                nursery.start_soon(pinger.run)
            if coterie := usable.pop(COTERIE, None):
                nursery.start_soon(self._ping_each_minute, coterie)
            if usable:
                await self._follow_runs(usable, nursery)

    def _mark(self, pinger: Pinger) -> str:
        return pinger.target.mark(self._peer.replica.coterie.id)

    async def _ping_each_minute(self, pinger: Pinger) -> None:
        replica = self._peer.replica
        while True:
            if self._sharing.is_ours(self._mark(pinger)):
                online = len(replica.members.online)
                message = f"{online} of {len(replica.members)} machines are online"
                pinger.ping(Ping("success", replica.coterie.name, message=message))
            await trio.sleep(MINUTE_S)

    async def _follow_runs(self, schedules: Mapping[str, Pinger], nursery: trio.Nursery) -> None:
        runs = ScheduledRuns(self._peer.replica.runs)
        with self._peer.changes.watch() as watcher:
            async for id_ in watcher:
                run_event = None if id_ is None else runs.sign(id_, unix_ms())
                pinger = None if run_event is None else schedules.get(run_event.workflow, schedules.get(ALL_OTHERS))
                if (
                    run_event is None
                    or pinger is None
                    or not self._sharing.is_ours(self._mark(pinger), run_event.ran_by)
                ):
                    continue
                if run_event.event == "failure":
                    nursery.start_soon(self._ping_failure, pinger, run_event)
                else:
                    pinger.ping(Ping(run_event.event, run_event.workflow, run_event.id, "", run_event.lasted_ms))

    async def _ping_failure(self, pinger: Pinger, run_event: RunSign) -> None:
        """Send a failure ping with the same explanation as a notification."""
        replica = self._peer.replica
        run, explanation = replica.runs.get(run_event.run), ""
        try:
            if run is not None and run.origin is not None:
                change = await self._explainer.explained(ResultChange(subject_of(run.origin), run_event.run, "failed"))
                names = replica.coterie.name, replica.members.name_of(replica.me)
                message = about_changes(run_event.id, *names, [change], 0, 0)
                explanation = f"{message.title}\n{message.message}"
        except UserError as error:
            log.info("sending a failure ping without an explanation", run=run_event.run, reason=error.message)
        pinger.ping(Ping(run_event.event, run_event.workflow, run_event.id, explanation, run_event.lasted_ms))

    def status(self) -> tuple[PingView, ...]:
        """Return the state of all pings."""
        return tuple(_view(subject, pinger) for subject, pinger in self._all.items())


def _view(subject: str, pinger: Pinger) -> PingView:
    problem = pinger.target.problem
    return PingView(
        about=subject or "the coterie",
        target=pinger.target.shown,
        pinged_at=rfc3339(pinger.pinged_ms) if pinger.pinged_ms else None,
        problem=pinger.problem if problem is None else problem.message,
        hint="" if problem is None else problem.hint,
    )
