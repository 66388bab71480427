"""The part of the daemon that pings: each minute for the coterie, and for the runs of schedules."""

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
"""Stands for the coterie, where schedules have their names."""
ALL_OTHERS: Final = "*"
"""Stands for the schedules that have no address of their own."""

log = structlog.get_logger(__name__)


class Pings:
    """Pings `coterie`, if it is given, and of `schedules` the address with the name of each that ran."""

    def __init__(
        self,
        coterie: Target | None,
        schedules: Mapping[str, Target],
        peer: Peer,
        explainer: Explainer,
    ) -> None:
        self._peer, self._explainer = peer, explainer
        self._sharing = Sharing(peer)
        targets = {**({} if coterie is None else {COTERIE: coterie}), **schedules}
        self._all = {about: Pinger(target) for about, target in targets.items()}

    async def run(self) -> None:
        """Works until cancelled."""
        for about, pinger in self._all.items():
            if pinger.target.problem is not None:
                log.warning("nothing is pinged", about=about or "the coterie", reason=pinger.target.problem.message)
        usable = {about: pinger for about, pinger in self._all.items() if pinger.target.problem is None}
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
                here = len(replica.members.online)
                told = f"{here} of {len(replica.members)} machines are here"
                pinger.ping(Ping("success", replica.coterie.name, message=told))
            await trio.sleep(MINUTE_S)

    async def _follow_runs(self, schedules: Mapping[str, Pinger], nursery: trio.Nursery) -> None:
        runs = ScheduledRuns(self._peer.replica.runs)
        with self._peer.changes.watch() as news:
            async for id_ in news:
                sign = None if id_ is None else runs.sign(id_, unix_ms())
                pinger = None if sign is None else schedules.get(sign.workflow, schedules.get(ALL_OTHERS))
                if sign is None or pinger is None or not self._sharing.is_ours(self._mark(pinger), sign.ran_by):
                    continue
                if sign.event == "failure":
                    nursery.start_soon(self._ping_failure, pinger, sign)
                else:
                    pinger.ping(Ping(sign.event, sign.workflow, sign.id, "", sign.lasted_ms))

    async def _ping_failure(self, pinger: Pinger, sign: RunSign) -> None:
        """Says why the run failed, as notifications do."""
        replica = self._peer.replica
        run, told = replica.runs.get(sign.run), ""
        try:
            if run is not None and run.origin is not None:
                change = await self._explainer.explained(ResultChange(subject_of(run.origin), sign.run, "failed"))
                names = replica.coterie.name, replica.members.name_of(replica.me)
                message = about_changes(sign.id, *names, [change], 0, 0)
                told = f"{message.title}\n{message.message}"
        except UserError as error:
            log.info("a ping does not say why a run failed", run=sign.run, reason=error.message)
        pinger.ping(Ping(sign.event, sign.workflow, sign.id, told, sign.lasted_ms))

    def status(self) -> tuple[PingView, ...]:
        """The state of all pings."""
        return tuple(_view(about, pinger) for about, pinger in self._all.items())


def _view(about: str, pinger: Pinger) -> PingView:
    problem = pinger.target.problem
    return PingView(
        about=about or "the coterie",
        target=pinger.target.shown,
        pinged_at=rfc3339(pinger.pinged_ms) if pinger.pinged_ms else None,
        problem=pinger.problem if problem is None else problem.message,
        hint="" if problem is None else problem.hint,
    )
