"""Tests for concurrent decisions about a fork's commit, with the real pollers and the real admission of jobs.

The invariant: no job of a fork's commit starts on a machine whose clock says that the commit's request is rejected.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final

import pytest
import trio

from coterie.cluster.runs.approvals import decide_approvals
from coterie.cluster.runs.plan_reader import StoredPlans
from coterie.node.peer.running_tasks import RunningTasks
from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import StartTask
from coterie_protocols.scheduling.authority.approval import APPROVAL_JOB
from coterie_protocols.stimuli import TaskResult
from simulation.checkers import CheckFailed, require_none
from simulation.delivery.forge import FORK, MAIN
from simulation.delivery.world import World
from simulation.faults import Partition, Pause
from simulation.machine import Machine
from simulation.memory_files import MemoryFiles
from simulation.runner import Attempt, FakeRunner, Work
from simulation.swarm import Member, Swarm, SwarmSettings

MEMBERS: Final = tuple(Member(name, labels=frozenset({"ubuntu-latest"}), slots=4) for name in ("founder", "a", "b"))
JOB: Final = "test"


@dataclass
class Dispute:
    """The poller `a` and the admin `founder` decide differently while one of them is cut off."""

    world: World
    approver: Machine
    rejecter: Machine
    request: RunId = field(default=RunId(""))
    violations: list[str] = field(default_factory=list[str])

    def read_decision(self, machine: Machine) -> str:
        """Read the decision from a machine's clock, independently of the code under test."""
        runs = machine.replica.runs
        request = runs.get(self.request)
        if request is not None and runs.get_approval(request, APPROVAL_JOB):
            return "approved"
        return "rejected" if request is not None and runs.has_ended(request) else "pending"

    def check_start(self, attempt: Attempt) -> None:
        """Record a violation. The peer would take an exception for a failure of the job."""
        if attempt.task == JOB and self.read_decision(self.world.swarm.machines[attempt.machine]) == "rejected":
            self.violations.append(f"a job of a rejected commit started on {attempt.machine}")

    async def decide(self) -> None:
        """Open the pull request, cut `a` off from the other members, and make both decisions."""
        world, forge, medium = self.world, self.world.forge, self.world.swarm.medium
        head = forge.commit(forge.newest.refs[MAIN])
        forge.set_pull_request(1, FORK, head=head)
        await world.wait_until(lambda: all(machine.replica.runs.all for machine in world.swarm.machines.values()))
        await trio.sleep(1)  # the voters confirm the request
        poller = world.swarm.machines["a"]
        [self.request] = (run.id for run in poller.replica.runs.all)
        medium.weather.cuts.append(Partition(frozenset({"a"}), frozenset({"founder", "b"}), medium.now(), inf))
        assert poller.network is not None
        for wire in poller.network.wires():
            medium.kill(wire)
        world.checker.approved_at[head] = medium.now()
        for machine in (self.approver, self.rejecter):
            request = machine.replica.runs.get(self.request)
            assert machine.peer is not None
            assert request is not None
            await decide_approvals(machine.peer.node, request, None, machine is self.rejecter, "")
        assert (self.read_decision(self.approver), self.read_decision(self.rejecter)) == ("approved", "rejected")

    async def wait_for_run(self) -> None:
        await self.world.wait_until(lambda: len(self.approver.replica.runs.all) > 1)

    def heal(self) -> None:
        medium = self.world.swarm.medium
        medium.weather.cuts[:] = [replace(cut, to_s=medium.now()) for cut in medium.weather.cuts]

    async def converge(self) -> str:
        """Wait until all machines agree, and return the decision that counts."""
        machines = self.world.swarm.machines.values()
        await self.world.wait_until(lambda: len({self.read_decision(machine) for machine in machines}) == 1)
        return self.read_decision(self.approver)

    def list_results(self) -> list[tuple[str | None, str]]:
        """Return the status and the reason of each job of the commit."""
        runs = self.rejecter.replica.runs
        views = (runs.get_task(run, JOB) for run in runs.all if JOB in run.specs)
        return [(view.status, view.done.op.reason if view.done else view.reason) for view in views]


Scene = Callable[[Dispute, pytest.MonkeyPatch], Awaitable[None]]


def simulate(scene: Scene, seed: int, approver: str = "a") -> tuple[str, list[str | None]]:
    """Run a scene between the decisions and the end. Return the decision that counts, and the statuses of the jobs."""
    world = World(Swarm(SwarmSettings(seed=seed, work=Work(sigma=0)), MEMBERS), ("a",), ("ci",))
    [rejecter] = {"founder", "a"} - {approver}
    dispute = Dispute(world, world.swarm.machines[approver], world.swarm.machines[rejecter])
    record_start, outcomes = world.swarm.journal.on_start, []

    def on_start(attempt: Attempt) -> None:
        dispute.check_start(attempt)
        record_start(attempt)

    async def run_scene(world: World) -> None:
        await dispute.decide()
        with pytest.MonkeyPatch.context() as patch:
            await scene(dispute, patch)
            dispute.heal()
            await dispute.converge()
            await world.swarm.wait_for_quiescence()
            decision = await dispute.converge()  # the voters may have sealed the other one
        require_none("swarm", iter(dispute.violations))
        results = dispute.list_results()
        reasons = {reason for status, reason in results if status == "failure"}
        assert reasons <= {f"its commit was rejected in run {dispute.request}"}
        outcomes.append((decision, [status for status, _ in results]))

    world.swarm.journal.on_start = on_start
    world.run(run_scene)
    return outcomes[0]


async def _heal_at_once(dispute: Dispute, patch: pytest.MonkeyPatch) -> None:
    """The partition ends before the poller has acted on its decision."""


async def _heal_after_the_submission(dispute: Dispute, patch: pytest.MonkeyPatch) -> None:
    await dispute.wait_for_run()


async def _heal_after_the_start(dispute: Dispute, patch: pytest.MonkeyPatch) -> None:
    await dispute.world.wait_until(lambda: any(start.attempt.task == JOB for start in dispute.world.checker.starts))


async def _heal_after_the_claim(dispute: Dispute, patch: pytest.MonkeyPatch) -> None:
    """The other decision arrives just before the claimed job is admitted."""
    open_log, is_claimed = MemoryFiles.open, trio.Event()

    @asynccontextmanager
    async def open_late(files: MemoryFiles, run: RunId, task: str, attempt: int) -> AsyncGenerator[LogWriter]:
        if task == JOB:
            is_claimed.set()
            await dispute.converge()
        async with open_log(files, run, task, attempt) as log:
            yield log

    patch.setattr(MemoryFiles, "open", open_late)
    await dispute.world.wait_until(is_claimed.is_set)


async def _heal_during_the_preparation(dispute: Dispute, patch: pytest.MonkeyPatch) -> None:
    """The other decision arrives while the admitted job waits for its secrets."""
    run, is_admitted = FakeRunner.run, trio.Event()

    async def run_late(
        runner: FakeRunner, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        if task.task == JOB:
            is_admitted.set()
            await dispute.converge()
        return await run(runner, task, log, report, store)

    patch.setattr(FakeRunner, "run", run_late)
    await dispute.world.wait_until(is_admitted.is_set)


async def _pause_the_approver(dispute: Dispute, patch: pytest.MonkeyPatch) -> None:
    await dispute.wait_for_run()
    dispute.heal()
    await dispute.approver.pause(Pause("a", 0, 30))


async def _restart_the_approver(dispute: Dispute, patch: pytest.MonkeyPatch) -> None:
    """It returns with its run, and without the other decision."""
    await dispute.wait_for_run()
    dispute.approver.kill(silently=True)
    await trio.sleep(10)
    dispute.heal()
    dispute.approver.allow_start()
    await trio.sleep(1)


@pytest.mark.parametrize("seed", [0, 1])
@pytest.mark.parametrize("scene", [_heal_after_the_submission, _heal_after_the_claim, _heal_during_the_preparation])
def test_a_job_that_has_not_started_fails_once_the_rejection_arrives(scene: Scene, seed: int) -> None:
    assert simulate(scene, seed) == ("rejected", ["failure"])


@pytest.mark.parametrize(("scene", "seed"), [(_heal_at_once, 2), (_pause_the_approver, 3), (_restart_the_approver, 4)])
def test_the_invariant_holds_if_the_approver_returns_with_old_state(scene: Scene, seed: int) -> None:
    assert simulate(scene, seed)[0] == "rejected"


def test_a_job_that_started_before_the_rejection_arrived_finishes() -> None:
    assert simulate(_heal_after_the_start, 0) == ("rejected", ["success"])


@pytest.mark.slow
def test_a_poller_that_rejects_starts_nothing_for_a_concurrent_approval() -> None:
    """Which decision counts depends on the hash of the request, so the seeds have to cover both."""
    outcomes = (simulate(_heal_at_once, seed, approver="founder") for seed in range(6))
    assert {(decision, *statuses) for decision, statuses in outcomes} == {("rejected",), ("approved", "success")}


def test_an_approval_that_counts_runs_although_the_poller_has_seen_the_rejection() -> None:
    async def poll_before_healing(dispute: Dispute, patch: pytest.MonkeyPatch) -> None:
        await trio.sleep(5)  # meanwhile, the other two members seal the approval

    assert simulate(poll_before_healing, 0, approver="founder") == ("approved", ["success"])


@pytest.mark.parametrize(
    ("scene", "owner", "name"),
    [
        (_heal_after_the_claim, StoredPlans, "find_rejection"),
        (_heal_during_the_preparation, RunningTasks, "stop_refused"),
    ],
)
def test_without_the_check_a_job_of_a_rejected_commit_starts(
    scene: Scene, owner: object, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(owner, name, lambda *_: None)
    with pytest.raises(CheckFailed, match="a job of a rejected commit started"):
        simulate(scene, 0)
