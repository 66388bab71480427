"""Jobs that upload the same artifact name without seeing each other's upload."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie_protocols.clock.decisions import Decision, Grant, compute_task_key
from coterie_protocols.clock.ops import Artifact, Rerun, RunId, TaskSpec
from coterie_protocols.effects import StartTask
from coterie_protocols.stimuli import TaskResult
from simulation.deployments import BUILD, DEPLOY
from simulation.runner import FakeRunner
from simulation.swarm import Swarm
from simulation.test_finality import NAMES, START_S, describe, isolate, look, on, settle, simulate, submit

EARLY = on("b", TaskSpec("early", "early", (), ()))
LATE = on("c", TaskSpec("late", "late", ("build",), ()))
UPLOADS = (EARLY, on("c", BUILD), LATE)
HEALED_S = 80.0


@pytest.fixture(autouse=True)
def upload_in_both_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    run = FakeRunner.run

    async def upload_and_run(
        self: FakeRunner, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        if task.task in (EARLY.id, LATE.id):
            store.add_artifact(Artifact("out", task.plan, len(task.task), is_exclusive=True))
        return await run(self, task, log, report, store)

    monkeypatch.setattr(FakeRunner, "run", upload_and_run)


def check_outcome(swarm: Swarm, id: RunId, winner: TaskSpec, loser: TaskSpec) -> None:
    for name in NAMES:
        replica, run = look(swarm, name, id)
        assert describe(swarm, name, id) == ("failure", "final")
        assert [replica.runs.get_task(run, task.id).status for task in (winner, loser)] == ["success", "failure"]
        assert f"{winner.id} has already uploaded" in replica.runs.get_task(run, loser.id).reason
        assert [artifact.size_bytes for artifact in replica.runs.get_artifacts(run)] == [len(winner.id)]


def test_first_result_wins_and_dependents_of_the_other_are_skipped() -> None:
    async def scenario(swarm: Swarm) -> None:
        after = TaskSpec("after", "after", ("late",), ("c",))
        run = await submit(swarm, "founder", *UPLOADS, after, TaskSpec("slow", "slow", ("early",), ("c",)))
        await swarm.until(HEALED_S)
        await settle(swarm)
        check_outcome(swarm, run, EARLY, LATE)
        replica, record = look(swarm, "c", run)
        assert replica.runs.get_task(record, "after").status == "skipped"

    simulate(scenario, isolate("b", START_S + 0.5, HEALED_S), task_s=1.0)


def test_upload_that_was_deployed_wins() -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "founder", *UPLOADS, on("c", replace(DEPLOY, needs=("late",))))
        await swarm.until(HEALED_S)
        await settle(swarm)
        check_outcome(swarm, run, LATE, EARLY)

    simulate(scenario, isolate("b", START_S + 0.5, HEALED_S), task_s=1.0)


def test_conflict_stays_decided_after_a_grant_and_in_a_rerun() -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "founder", *UPLOADS, replace(DEPLOY, needs=("late",), conditional=True))
        await settle(swarm)
        check_outcome(swarm, run, EARLY, LATE)
        ops = (op for event in swarm.checkers.events.values() for op in event.ops)
        [grant] = [op.value for op in ops if isinstance(op, Decision) and isinstance(op.value, Grant)]
        assert compute_task_key(EARLY.id) in grant.outcomes
        deploy = replace(DEPLOY, needs=("late",), conditional=True)
        rerun = await submit(swarm, "founder", *UPLOADS[1:], EARLY, deploy, rerun=Rerun(run, 2, job="deploy"))
        await settle(swarm)
        check_outcome(swarm, rerun, EARLY, LATE)

    simulate(scenario, task_s=1.0)
