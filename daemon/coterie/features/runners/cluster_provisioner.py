"""Runners on the members of a coterie. Each runner is a single-job run, which the scheduler assigns to a member."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from coterie.actions.runner.job_helpers.runner_program import format_runner_label
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.runs.submission import Submitter
from coterie.features.runners.fleet import ACTIVE_PHASES, Phase, RunnerCapacity
from coterie.features.runners.ports import RunnerLaunch
from coterie.node.interface import Node
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId, TriggerKey
from coterie_protocols.errors import NotAllowed
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import TaskFacts
from coterie_protocols.scheduling.claims.workers import is_for_workers
from coterie_protocols.scheduling.runs.run import Run, RunStatus
from coterie_protocols.workflow.planning.inputs import DISPATCH

SECRET: Final = "RUNNER_SECRET"
FILE: Final = "github-runner.yml"
ACTION: Final = "coterie/runner@v1"
TIMEOUT_MINUTES: Final = 5 * 24 * 60
"""GitHub's maximum job duration of five days."""
WEEK_MS: Final = 7 * 24 * 3600 * 1000
PRIORITY: Final = 1.0
"""Runners go ahead of ordinary jobs. Their number is capped, so they cannot starve those jobs."""
PHASES: Final[Mapping[RunStatus, Phase]] = {
    "queued": "waiting",
    "running": "running",
    "success": "success",
    "failure": "failure",
    "cancelled": "stopped",
}


class ClusterProvisioner:
    """The runners of one queue, hosted on members that have the runner program.

    Runner names start with `name_prefix`. The runners' runs are indexed by the week in which they started, because the
    clock retains all past runs.
    """

    def __init__(
        self, node: Node, submitter: Submitter, name_prefix: str, kind: str, wall_ms: Callable[[], int] = unix_ms
    ) -> None:
        self._node = node
        self._submitter = submitter
        self._name_prefix = name_prefix
        self._label = format_runner_label(kind)
        self._wall_ms = wall_ms
        self._finished: dict[RunId, tuple[str, Phase]] = {}
        """A cache of finished runners, whose phase cannot change."""

    def get_capacity(self) -> RunnerCapacity:
        """Return the slots of the online members that can host a runner.

        The result includes the number of other jobs that compete for those slots.
        """
        node = self._node
        hosts = [peer for peer in node.members if self._can_host_runner(peer)]
        return RunnerCapacity(sum(map(node.capacity.get_slots, hosts)), self._count_other_jobs(hosts))

    def _can_host_runner(self, peer: PeerId) -> bool:
        """Return whether a member is online, has the runner program and is allowed by its policy to run it."""
        node = self._node
        if not node.members.is_online(peer) or not node.members.may(peer, "work"):
            return False
        facts = TaskFacts((node.me,), DISPATCH, frozenset({self._label}), actions=(ACTION,))
        return self._label in node.capacity.get_labels(peer) and not node.capacity.get_policy_rejection(peer, facts)

    def _count_other_jobs(self, hosts: list[PeerId]) -> int:
        """Count the jobs, excluding this queue's runners, that are waiting for or running on these members."""
        return sum(self._is_other_job(run) for run, _ in self._node.capacity.get_demand(hosts))

    def _is_other_job(self, id_: RunId) -> bool:
        """Return whether a run is a workflow run that takes a slot and is not a runner of this queue."""
        run = self._node.runs.get(id_)
        return run is not None and not is_for_workers(run) and not self._is_runner_run(run)

    def _is_runner_run(self, run: Run) -> bool:
        trigger_key = _get_trigger_key(run)
        return trigger_key is not None and trigger_key.workflow.startswith(self._name_prefix)

    def _iter_recent_runs(self) -> Iterator[Run]:
        """Yield the runner runs that are recent enough to be still in progress."""
        week = self._get_week()
        for recent_week in (week - 1, week):
            yield from self._node.runs.find_by_workflow(f"{self._name_prefix}{recent_week}")

    def _get_week(self) -> int:
        return self._wall_ms() // WEEK_MS

    def get_phases(self) -> Mapping[str, Phase]:
        """Return the phases of the runners started this week or last week."""
        runs = list(self._iter_recent_runs())
        self._finished = {run.id: self._finished[run.id] for run in runs if run.id in self._finished}
        return dict(self._finished.get(run.id) or self._read_phase(run) for run in runs)

    def _read_phase(self, run: Run) -> tuple[str, Phase]:
        trigger_key = _get_trigger_key(run)
        assert trigger_key is not None, "the run was looked up by its trigger key"
        name_and_phase = trigger_key.key, PHASES[self._node.runs.get_status(run)]
        if name_and_phase[1] not in ACTIVE_PHASES:
            self._finished[run.id] = name_and_phase
        return name_and_phase

    def find_stranded(self) -> Sequence[str]:
        """Return the runners submitted by members that are now offline. The plans of such runs may be unavailable."""
        live = [run for run in self._iter_recent_runs() if run.id not in self._finished]
        orphaned = [run for run in live if run.origin and not self._node.members.is_online(run.origin.submitter)]
        return [name for name, phase in map(self._read_phase, orphaned) if phase in ACTIVE_PHASES]

    async def start(self, name: str, start: RunnerLaunch) -> None:
        """Submit the runner's run, with its secret sealed for members that have the work role.

        Raise UserError on failure.
        """
        request = SubmitRequest(
            file=FILE,
            text=build_runner_workflow(name, self._label, start),
            secrets={SECRET: start.secret},
            priority=PRIORITY,
        )
        trigger_key = TriggerKey(f"{self._name_prefix}{self._get_week()}", name)
        await self._node.submit(await self._submitter.build_op(request, None, trigger_key))

    async def stop(self, name: str, reason: str) -> None:
        """Cancel the runner's run. Raise UserError on failure."""
        live = (run for run in self._iter_recent_runs() if run.id not in self._finished)
        run = next((run for run in live if self._read_phase(run)[0] == name), None)
        if run is None or self._read_phase(run)[1] not in ACTIVE_PHASES:
            return
        try:
            await self._node.cancel(run.id, reason)
        except NotAllowed:  # another member owns the run; its runner is unregistered and cannot take a job
            self._finished[run.id] = name, "stopped"

    async def wait_for_change(self) -> None:
        """Wait until a runner's run changes."""
        with self._node.changes.watch() as changes:
            async for run in changes:
                changed = None if run is None else self._node.runs.get(run)
                if changed is not None and self._is_runner_run(changed):
                    return


def _get_trigger_key(run: Run) -> TriggerKey | None:
    return run.origin.trigger_key if run.origin is not None else None


def build_runner_workflow(name: str, label: str, start: RunnerLaunch) -> str:
    """Return a workflow whose only job is a runner. The run must supply the runner's secret under the name SECRET."""
    step = {"uses": ACTION, "with": {**start.options, "secret": f"${{{{ secrets.{SECRET} }}}}"}}
    job = {"name": name, "runs-on": label, "timeout-minutes": TIMEOUT_MINUTES, "steps": [step]}
    return json.dumps({"name": f"runner {name}", "on": DISPATCH, "jobs": {"runner": job}})
