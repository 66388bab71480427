"""Tests that the invariant of each guarantee fails if the product is broken. For 4, see `test_single_start`."""

from collections.abc import Callable
from random import Random

import pytest

from coterie.cluster.tasks.fencing import WorkerFence
from coterie_protocols.replica.finality.voter_selection import VoterSelection
from coterie_protocols.replica.queries.finality import FinalityQueries
from coterie_protocols.scheduling.claims.held_claims import HeldClaims
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.tasks.task_inputs import InputHasher
from simulation import test_finality as scenarios
from simulation.checkers import CheckFailed
from simulation.deployments import BUILD
from simulation.machine_loss import simulate_machine_loss
from simulation.swarm import Member, Swarm
from simulation.workers import StallingWorker, make_worker_op

ONLY_FOUNDER = [Member("founder")]
FOUNDER_LOST_SEED = 6


def expect_violation(pattern: str, simulate: Callable[[], None]) -> None:
    with pytest.raises(CheckFailed, match=pattern):
        simulate()


def test_1_fails_if_a_result_is_final_without_a_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    def get_state(queries: FinalityQueries, run: Run) -> str:
        return "final" if run.has_ended(queries._scheduler.state.authority) else "pending"

    monkeypatch.setattr(FinalityQueries, "get_state", get_state)
    expect_violation("1: the final result of .* changed", repeat_job_during_a_partition)


def repeat_job_during_a_partition() -> None:
    async def scenario(swarm: Swarm) -> None:
        await scenarios.submit(swarm, "founder", BUILD)
        await swarm.until(70)
        await scenarios.settle(swarm)

    scenarios.simulate(scenario, *(scenarios.isolate(name, scenarios.START_S + 2, 60) for name in scenarios.NAMES))


def test_1_fails_if_changed_inputs_go_unnoticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(InputHasher, "hash_inputs", lambda *_: "00")
    expect_violation("1: the inputs of", scenarios.test_a_job_that_consumed_a_superseded_result_runs_again)


def test_2_fails_if_a_finished_task_is_started_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await scenarios.submit(swarm, "founder", BUILD, guarantee="careful")
        swarm.cancel("founder", run)
        await swarm.until(30)

    # The claim is released for the cancellation, but stays held until it has settled.
    monkeypatch.setattr(Scheduler, "_stop_losing_claims", lambda *_: None)
    monkeypatch.setattr(HeldClaims, "__contains__", lambda *_: False)
    expect_violation("2: build started in the final run", lambda: scenarios.simulate(scenario, members=ONLY_FOUNDER))


def test_3_fails_if_an_older_run_may_deploy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie_protocols.scheduling.finality.proposals._supersedes", lambda *_: False)
    expect_violation("3: .* the older run started", scenarios.test_an_older_run_does_not_deploy_after_a_newer_one)


def test_3_fails_if_a_holder_ignores_its_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HeldClaims, "_can_expire", lambda *_: False)
    expect_violation("3: .* overlap", scenarios.test_an_isolated_holder_stops_before_the_next_deployment_starts)


def test_5_holds_with_lost_machines_and_fails_with_a_single_voter(monkeypatch: pytest.MonkeyPatch) -> None:
    simulate_machine_loss(FOUNDER_LOST_SEED)
    monkeypatch.setattr(VoterSelection, "select", lambda _: ())
    expect_violation("5: .* with one of three machines lost", lambda: simulate_machine_loss(FOUNDER_LOST_SEED))


def test_6_fails_if_superseded_attempts_are_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    get_claims = Run.get_claims
    monkeypatch.setattr(Run, "get_claims", lambda run, task: list(get_claims(run, task))[-1:])
    expect_violation("6: .* is missing from the history", repeat_job_during_a_partition)


def test_7_holds_for_stalling_workers_and_fails_without_the_fence(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(swarm: Swarm) -> None:
        machine = swarm.machines["founder"]
        for number in range(2):
            swarm.start(StallingWorker(machine, Random(number)).run, machine.peer)
        for index in range(8):
            await swarm.until(10 + 15 * index)
            swarm.submit("founder", make_worker_op(swarm, "founder"))
        await scenarios.settle(swarm)

    scenarios.simulate(scenario, members=ONLY_FOUNDER)
    monkeypatch.setattr(WorkerFence, "identify_attempt", lambda _fence, _run, current, _caller: current)
    expect_violation("7: .* after its lease had expired", lambda: scenarios.simulate(scenario, members=ONLY_FOUNDER))
