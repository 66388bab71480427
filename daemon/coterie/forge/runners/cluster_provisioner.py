"""The machines of a coterie, to which a runner is a run of one job: who takes it is agreed in the clock."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from coterie.cluster.requests import SubmitRequest
from coterie.cluster.runs.submitting import Submitter
from coterie.forge.runners.fleet import LIVE, Phase, Room
from coterie.forge.runners.ports import Start
from coterie.peer.peer import Peer
from coterie.runner.inside.runner_program import label_of
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Occasion, RunId
from coterie_protocols.errors import NotAllowed
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import TaskFacts
from coterie_protocols.scheduling.run import Run, RunStatus
from coterie_protocols.scheduling.workers import is_for_workers
from coterie_protocols.workflow.inputs import DISPATCH

SECRET: Final = "RUNNER_SECRET"
FILE: Final = "github-runner.yml"
ACTION: Final = "coterie/runner@v1"
MINUTES: Final = 5 * 24 * 60
"""GitHub lets a job run for five days."""
WEEK_MS: Final = 7 * 24 * 3600 * 1000
PRIORITY: Final = 1.0
"""Their number is limited, so that they need not wait behind jobs that have their own share of the slots."""
PHASES: Final[Mapping[RunStatus, Phase]] = {
    "queued": "waiting",
    "running": "running",
    "success": "success",
    "failure": "failure",
    "cancelled": "stopped",
}


class ClockMachines:
    """Runners of one queue, on the members that have its runner program. Their names begin with `mark`.

    Their runs are found by the week in which they began: the clock keeps all that there ever were.
    """

    def __init__(
        self, peer: Peer, submitter: Submitter, mark: str, kind: str, wall_ms: Callable[[], int] = unix_ms
    ) -> None:
        self._peer = peer
        self._submitter = submitter
        self._mark = mark
        self._label = label_of(kind)
        self._wall_ms = wall_ms
        self._over: dict[RunId, tuple[str, Phase]] = {}
        """Runners that have ended stay so."""

    def room(self) -> Room:
        """The slots of the members that are here and have the program, and the other jobs that want them."""
        replica = self._peer.replica
        lenders = [peer for peer in replica.members if self._lends(peer)]
        return Room(sum(map(replica.capacity.slots_of, lenders)), self._others(lenders))

    def _lends(self, peer: PeerId) -> bool:
        """Is it here, with the program, and would its policy let it run one?"""
        replica = self._peer.replica
        if not replica.members.is_online(peer) or not replica.members.may(peer, "work"):
            return False
        facts = TaskFacts((replica.me,), DISPATCH, frozenset({self._label}), actions=(ACTION,))
        return self._label in replica.capacity.labels_of(peer) and not replica.capacity.policy_rejection(peer, facts)

    def _others(self, lenders: list[PeerId]) -> int:
        """The jobs, but for runners, that wait for one of these members or run there."""
        return sum(self._is_other(run) for run, _ in self._peer.replica.capacity.demand_on(lenders))

    def _is_other(self, id_: RunId) -> bool:
        """Is it a run of workflows that takes a slot, and no runner of this queue?"""
        run = self._peer.replica.runs.get(id_)
        return run is not None and not is_for_workers(run) and not self._is_ours(run)

    def _is_ours(self, run: Run) -> bool:
        occasion = _occasion(run)
        return occasion is not None and occasion.workflow.startswith(self._mark)

    def _runs(self) -> Iterator[Run]:
        """The runs of runners that may still go on."""
        week = self._week()
        for each in (week - 1, week):
            yield from self._peer.replica.runs.for_workflow(f"{self._mark}{each}")

    def _week(self) -> int:
        return self._wall_ms() // WEEK_MS

    def runners(self) -> Mapping[str, Phase]:
        """The runners of this week and the last."""
        runs = list(self._runs())
        self._over = {run.id: self._over[run.id] for run in runs if run.id in self._over}
        return dict(self._over.get(run.id) or self._look_at(run) for run in runs)

    def _look_at(self, run: Run) -> tuple[str, Phase]:
        occasion = _occasion(run)
        assert occasion is not None, "the run was found by it"
        found = occasion.key, PHASES[self._peer.replica.runs.status(run)]
        if found[1] not in LIVE:
            self._over[run.id] = found
        return found

    def stranded(self) -> Sequence[str]:
        """The runners of members that are gone: their plans may be nowhere else."""
        live = [run for run in self._runs() if run.id not in self._over]
        gone = [run for run in live if run.origin and not self._peer.replica.members.is_online(run.origin.submitter)]
        return [name for name, phase in map(self._look_at, gone) if phase in LIVE]

    async def start(self, name: str, start: Start) -> None:
        """Submits the run. Its secret is sealed for the members that may work. Raises UserError."""
        request = SubmitRequest(
            file=FILE, text=runner_workflow(name, self._label, start), secrets={SECRET: start.secret}, priority=PRIORITY
        )
        occasion = Occasion(f"{self._mark}{self._week()}", name)
        await self._peer.submit(await self._submitter.submission(request, None, occasion))

    async def stop(self, name: str, reason: str) -> None:
        """Cancels the run. Raises UserError."""
        live = (run for run in self._runs() if run.id not in self._over)
        run = next((run for run in live if self._look_at(run)[0] == name), None)
        if run is None or self._look_at(run)[1] not in LIVE:
            return
        try:
            await self._peer.cancel(run.id, reason)
        except NotAllowed:  # it is another member's, and can do nothing any more: its registration is gone
            self._over[run.id] = name, "stopped"

    async def changed(self) -> None:
        """Returns when a run of a runner changes."""
        with self._peer.changes.watch() as changes:
            async for run in changes:
                changed = None if run is None else self._peer.replica.runs.get(run)
                if changed is not None and self._is_ours(changed):
                    return


def _occasion(run: Run) -> Occasion | None:
    return run.origin.occasion if run.origin is not None else None


def runner_workflow(name: str, label: str, start: Start) -> str:
    """The workflow whose one job is a runner. The run brings its secret along as SECRET."""
    step = {"uses": ACTION, "with": {**start.options, "secret": f"${{{{ secrets.{SECRET} }}}}"}}
    job = {"name": name, "runs-on": label, "timeout-minutes": MINUTES, "steps": [step]}
    return json.dumps({"name": f"runner {name}", "on": DISPATCH, "jobs": {"runner": job}})
