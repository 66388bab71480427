"""Final results and protected jobs in small coteries. `simulation.finality` checks the invariants at every step."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace

import pytest

from coterie_protocols.clock.decisions import Decision
from coterie_protocols.clock.ops import RunId, Submit, TaskSpec
from coterie_protocols.errors import NotAllowed, TryLater
from coterie_protocols.replica.finality.promises import LOST_HISTORY_PROMISES
from coterie_protocols.replica.history import partial_snapshots, pruning
from coterie_protocols.replica.history.state_transfer import StateTransfer
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.runs.run import Run
from simulation.checkers import CheckFailed
from simulation.deployments import BUILD, DEPLOY, build_submit, simulate_deployments
from simulation.end import check_final_state
from simulation.faults import Crash, Fault, LoseTail, Partition, Pause, Restart
from simulation.runner import FakeRunner, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from support.nightly import mark_nightly

NAMES = ("founder", "b", "c")
START_S = 5.0
TASK_S = 10.0


def simulate(
    scenario: Callable[[Swarm], Awaitable[None]],
    *faults: Fault,
    members: Sequence[Member] = (),
    task_s: float = TASK_S,
    acquainted: bool = True,
    grace_s: float = 0.0,
) -> None:
    """Run a scenario from START_S on. Each machine offers its name as a label."""
    members = members or [Member(name, labels=frozenset({name})) for name in NAMES]

    async def scene(swarm: Swarm) -> None:
        await swarm.until(START_S)
        await scenario(swarm)

    work = Work(median_s=task_s, sigma=0, grace_s=grace_s)
    Swarm(SwarmSettings(work=work, acquainted=acquainted), members, faults).run(scene)


def isolate(name: str, from_s: float, to_s: float) -> Partition:
    return Partition(frozenset({name}), frozenset(NAMES) - {name}, from_s, to_s)


def on(name: str, task: TaskSpec) -> TaskSpec:
    return replace(task, labels=(name,))


async def submit(swarm: Swarm, name: str, *tasks: TaskSpec, **changes: object) -> RunId:
    peer = swarm.machines[name].peer
    assert peer is not None
    for other in swarm.machines:  # so that the plan does not depend on one machine
        plan = swarm.blob(other)
    op: Submit = replace(build_submit(plan, *tasks), **changes)
    return await peer.node.submit(op)


def look(swarm: Swarm, name: str, id: RunId) -> tuple[Replica, Run]:
    replica = swarm.machines[name].replica
    run = replica.runs.get(id)
    assert run is not None
    return replica, run


def describe(swarm: Swarm, name: str, id: RunId) -> tuple[str, str]:
    replica, run = look(swarm, name, id)
    return replica.runs.get_status(run), replica.finality.get_state(run)


def get_reason(swarm: Swarm, name: str, id: RunId, task: str) -> str:
    replica, run = look(swarm, name, id)
    return replica.runs.get_task(run, task).reason


def get_voters(swarm: Swarm, name: str) -> set[str]:
    voters = swarm.machines[name].replica.finality.voters
    return {machine.name for machine in swarm.machines.values() if machine.peer_id in voters}


async def settle(swarm: Swarm) -> None:
    await swarm.wait_for_quiescence()
    check_final_state(swarm)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [113, 216, 700911, 921078, 923165, *mark_nightly([*range(200, 216), *range(217, 400)])]
)
def test_random_deployments_keep_all_guarantees(seed: int) -> None:
    assert simulate_deployments(seed).checkers.finality.final


def test_a_healthy_seal_costs_one_event_and_no_first_phase() -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "b", BUILD)
        await settle(swarm)
        ops = (op for event in swarm.checkers.events.values() for op in event.ops)
        assert [op.ballot.round for op in ops if isinstance(op, Decision) and op.run == run] == [0]
        assert get_voters(swarm, "c") == set(NAMES)

    simulate(scenario)


@pytest.mark.parametrize("lost", NAMES)
def test_runs_become_final_without_any_one_of_three_machines(lost: str) -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, lost)
        await swarm.until(90)
        assert {describe(swarm, name, run) for name in NAMES if name != lost} == {("success", "final")}

    simulate(scenario, Crash(lost, START_S + 1, 1000, notice_s=15))


def test_without_a_quorum_results_are_provisional_and_protected_jobs_wait() -> None:
    async def scenario(swarm: Swarm) -> None:
        ordinary, deployment = await submit(swarm, "b", BUILD), await submit(swarm, "b")
        await swarm.until(55)
        replica, run = look(swarm, "b", deployment)
        assert describe(swarm, "b", ordinary) == ("success", "provisional")
        assert "unreachable voters" in replica.finality.get_wait_reason(run, "deploy")
        assert len(replica.finality.get_missing_voters(run)) == 2
        assert not swarm.journal.of(deployment, "deploy")
        await swarm.until(60)
        await settle(swarm)
        assert describe(swarm, "c", deployment) == describe(swarm, "c", ordinary) == ("success", "final")

    simulate(scenario, isolate("b", 3, 60))


def test_a_late_result_does_not_replace_the_final_one() -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "founder", on("b", BUILD))
        await swarm.until(8)
        swarm.cancel("founder", run)
        await swarm.until(55)
        assert describe(swarm, "b", run) == ("success", "provisional")
        assert describe(swarm, "c", run) == ("cancelled", "final")
        await swarm.until(60)
        await settle(swarm)
        replica, record = look(swarm, "b", run)
        assert describe(swarm, "b", run) == ("cancelled", "final")
        assert replica.runs.get_claim_outcome(record, record.get_claims("build")[0])[0] is not None

    simulate(scenario, isolate("b", 7, 60))


def test_a_cancel_that_arrives_after_the_seal_stays_visible() -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "founder", on("b", BUILD))
        await swarm.until(8)
        swarm.cancel("founder", run)
        await swarm.until(60)
        await settle(swarm)
        replica, record = look(swarm, "c", run)
        assert describe(swarm, "c", run) == ("success", "final")
        assert replica.runs.get_cancellation(record) is None
        assert replica.runs.get_cancel_request(record) is not None

    simulate(scenario, isolate("founder", 7, 60))


def test_a_job_that_consumed_a_superseded_result_runs_again() -> None:
    async def scenario(swarm: Swarm) -> None:
        # Both sides of the partition build, and each then runs the test that only it can run.
        tests = [TaskSpec(name, name, ("build",), (name,)) for name in ("b", "c")]
        run = await submit(swarm, "founder", BUILD, *tests)
        await swarm.until(60)
        await settle(swarm)
        assert describe(swarm, "b", run) == ("success", "final")
        assert sorted(len(swarm.journal.of(run, task)) for task in ("build", "b", "c")) == [1, 2, 2]

    simulate(scenario, isolate("b", START_S + 0.2, 60), isolate("c", START_S + 0.2, 60), members=_builders())


def _builders() -> list[Member]:
    return [Member(name, labels=frozenset({name}), slots=0 if name == "founder" else 2) for name in NAMES]


def test_an_isolated_holder_stops_before_the_next_deployment_starts() -> None:
    async def scenario(swarm: Swarm) -> None:
        first = await submit(swarm, "c", on("b", replace(DEPLOY, needs=())))
        await swarm.until(7)
        second = await submit(swarm, "c", on("c", replace(DEPLOY, needs=())))
        await swarm.until(100)
        [lost], [following] = swarm.journal.of(first, "deploy"), swarm.journal.of(second, "deploy")
        assert lost.ended_s is not None
        assert not lost.finished
        assert lost.ended_s + 12 < following.started_s
        assert describe(swarm, "c", first) == ("failure", "final")
        assert get_reason(swarm, "c", first, "deploy").startswith("lost contact with b")
        replica, run = look(swarm, "c", first)
        assert replica.runs.get_ended_ms(run) - run.origin.submitted_ms > 12_000
        await settle(swarm)

    simulate(scenario, isolate("b", 8, 100), task_s=35)


def _interrupt_deployment(fault: Fault, *, is_cancelled: bool = False) -> None:
    """Interrupt a deployment that has a long grace period, while the next one waits."""

    async def scenario(swarm: Swarm) -> None:
        first = await submit(swarm, "c", on("b", replace(DEPLOY, needs=())))
        await swarm.until(7)
        second = await submit(swarm, "c", on("c", replace(DEPLOY, needs=())))
        if is_cancelled:
            swarm.cancel("c", first)
        await swarm.until(100)
        [stopped], [following] = swarm.journal.of(first, "deploy"), swarm.journal.of(second, "deploy")
        assert stopped.ended_s is not None
        assert stopped.ended_s <= following.started_s
        if is_cancelled:
            assert stopped.ended_s > 15  # the grace period lasts as long as the lease

    simulate(scenario, fault, task_s=35, grace_s=60)


@pytest.mark.parametrize(
    ("fault", "is_cancelled"),
    [
        (isolate("b", 8, 100), False),
        (isolate("b", 8, 100), True),
        (isolate("b", 90, 100), True),
        (Restart("b", 8, 50), False),
    ],
    ids=["isolated", "cancelled and isolated", "cancelled", "shut down"],
)
def test_a_grace_period_ends_before_the_next_deployment_starts(fault: Fault, is_cancelled: bool) -> None:
    _interrupt_deployment(fault, is_cancelled=is_cancelled)


def test_deployments_overlap_if_the_grace_period_outlasts_the_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FakeRunner, "skip_grace", lambda runner, claim: None)
    with pytest.raises(CheckFailed, match="overlap in their group"):
        _interrupt_deployment(isolate("b", 8, 100))


@pytest.mark.parametrize("skips_grace", [True, False])
def test_a_suspended_deployment_may_overlap_only_until_its_daemon_continues(
    monkeypatch: pytest.MonkeyPatch, skips_grace: bool
) -> None:
    async def scenario(swarm: Swarm) -> None:
        runs = [await submit(swarm, "c", on("b", replace(DEPLOY, needs=())))]
        await swarm.until(7)
        runs.append(await submit(swarm, "c", on("c", replace(DEPLOY, needs=()))))
        await swarm.until(140)
        [stopped], [following] = (swarm.journal.of(run, "deploy") for run in runs)
        assert stopped.ended_s is not None
        assert stopped.ended_s > following.started_s

    if not skips_grace:
        monkeypatch.setattr(FakeRunner, "skip_grace", lambda runner, claim: None)
    with nullcontext() if skips_grace else pytest.raises(CheckFailed, match="overlap in their group"):
        simulate(scenario, Pause("b", 8, 34), task_s=40, grace_s=60)


@pytest.mark.parametrize("fault", [Restart("b", 8, 1), Crash("b", 8, 1), LoseTail("b", 8, 1, events=50)], ids=repr)
def test_a_protected_job_fails_if_its_daemon_restarts(fault: Fault) -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "c", on("b", BUILD), guarantee="at-most-once", retries=2)
        await swarm.until(20)
        await settle(swarm)
        assert len(swarm.journal.of(run, "build")) == 1
        assert describe(swarm, "c", run) == ("failure", "final")

    simulate(scenario, fault)


def test_an_older_run_does_not_deploy_after_a_newer_one() -> None:
    async def scenario(swarm: Swarm) -> None:
        older = await submit(swarm, "b")
        await swarm.until(6)
        newer = await submit(swarm, "c", replace(DEPLOY, needs=()))
        await settle(swarm)
        assert describe(swarm, "c", older) == ("cancelled", "final")
        assert newer in get_reason(swarm, "c", older, "deploy")
        rollback = await submit(swarm, "b")
        await settle(swarm)
        assert describe(swarm, "c", rollback) == ("success", "final")

    simulate(scenario)


def test_a_restored_voter_counts_again_only_after_all_voters_have_answered() -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(20)
        before = await submit(swarm, "b", BUILD)
        await swarm.until(45)
        assert describe(swarm, "b", before) == ("success", "provisional")
        # The restored founder is reachable, so only its votes tell "b" that there is no quorum.
        for name in ("founder", "b"):
            assert swarm.machines[name].replica.finality.missing_voters == (swarm.machines["c"].peer_id,)
        await swarm.until(75)
        assert describe(swarm, "b", before) == ("success", "final")
        after = await submit(swarm, "b", BUILD)
        await swarm.until(110)
        assert describe(swarm, "b", after) == ("success", "final")
        assert not swarm.machines["b"].replica.finality.missing_voters

    simulate(scenario, isolate("c", 6, 50), LoseTail("founder", 8, 1, events=1), isolate("c", 74, 1000))


@pytest.mark.parametrize(
    ("victims", "isolated"), [(("founder",), "founder"), (("founder", "b"), "c")], ids=["alone", "with a member"]
)
def test_a_founder_that_lost_its_database_starts_no_protected_job_until_it_has_the_history(
    victims: tuple[str, ...], isolated: str
) -> None:
    async def scenario(swarm: Swarm) -> None:
        founder = swarm.machines["founder"]
        await swarm.until(25)
        for machine in (swarm.machines[name] for name in victims):
            machine.kill()
            authors = (founder.peer_id, machine.peer_id)
            events = [event.data for event in machine.settings.founding if event.header.author in authors]
            machine.restore(events, LOST_HISTORY_PROMISES)
            swarm.checkers.forget(machine.name)
            machine.allow_start()
        await swarm.until(35)
        alone = await submit(swarm, "founder", replace(DEPLOY, needs=()))
        await swarm.until(55)
        founder.kill()  # the loss is remembered across restarts
        founder.allow_start()
        await swarm.until(85)
        assert not [attempt for attempt in swarm.journal.attempts if attempt.run == alone]
        assert founder.replica.finality.missing_voters
        assert len(founder.replica.members) == len(victims)
        await swarm.until(200)
        assert {describe(swarm, name, alone) for name in NAMES} == {("success", "final")}

    simulate(scenario, isolate(isolated, 20, 90))


def test_a_founder_restored_from_its_first_day_reopens_no_run() -> None:
    async def scenario(swarm: Swarm) -> None:
        founder = swarm.machines["founder"]
        before = await submit(swarm, "b")
        await swarm.until(40)
        founder.kill()
        founder.restore([founder.settings.founding[0].data])
        swarm.checkers.forget("founder")
        founder.allow_start()
        await swarm.until(45)
        alone = await submit(swarm, "founder", BUILD)
        await swarm.until(120)
        after = await submit(swarm, "b")
        await swarm.until(160)
        assert {describe(swarm, name, run) for name in NAMES for run in (before, alone, after)} == {
            ("success", "final")
        }
        assert get_voters(swarm, "founder") == set(NAMES)

    simulate(scenario, isolate("founder", 39, 70), acquainted=False)


def test_an_admin_names_the_voters() -> None:
    async def scenario(swarm: Swarm) -> None:
        founder, b = swarm.machines["founder"].peer, swarm.machines["b"].peer
        assert founder is not None
        assert b is not None
        with pytest.raises(NotAllowed):
            await b.set_voters((b.replica.me,), force=False)
        await founder.set_voters((b.replica.me,), force=False)
        await swarm.until(11)
        run = await submit(swarm, "b")
        await swarm.until(45)
        assert (get_voters(swarm, "b"), describe(swarm, "b", run)) == ({"b"}, ("success", "final"))

    simulate(scenario, isolate("b", 10, 1000))


def test_an_admin_forces_new_voters_after_the_quorum_is_lost() -> None:
    async def scenario(swarm: Swarm) -> None:
        runs = [await submit(swarm, "founder", on("founder", BUILD), *rest) for rest in ((), (on("founder", DEPLOY),))]
        await swarm.until(40)
        peer = swarm.machines["founder"].peer
        assert peer is not None
        with pytest.raises(TryLater):
            await peer.set_voters((), force=True)
        await peer.set_voters((peer.replica.me,), force=True)
        await swarm.until(60)
        for run in runs:
            assert describe(swarm, "founder", run) == ("success", "final")
            assert peer.replica.finality.is_forced(look(swarm, "founder", run)[1])
        await settle(swarm)

    simulate(scenario, Crash("b", 6, 54), Crash("c", 6, 54))


@pytest.mark.parametrize("is_retroactive", [False, True])
def test_a_removal_reopens_a_final_run_only_if_it_is_retroactive(is_retroactive: bool) -> None:
    async def scenario(swarm: Swarm) -> None:
        # The founder does not receive the run until after it has removed the machine that submitted and executed it.
        founder, b = swarm.machines["founder"].peer, swarm.machines["b"]
        assert founder is not None
        run = await submit(swarm, "c" if is_retroactive else "b", on("b", BUILD))
        await swarm.until(50 if is_retroactive else 25)
        claim = look(swarm, "c", run)[1].get_claims("build")[0]
        swarm.checkers.finality.forget("c")
        swarm.checkers.finality.forget("founder")
        await founder.remove(b.peer_id, claim.cid if is_retroactive else None, "")
        await swarm.until(70)
        expected = ("queued", "pending") if is_retroactive else ("success", "final")
        assert describe(swarm, "founder", run) == describe(swarm, "c", run) == expected

    simulate(scenario, isolate("founder", 4, 30), Crash("b", 24, 1000))


def test_removing_the_deciding_voter_appoints_the_remaining_members() -> None:
    async def scenario(swarm: Swarm) -> None:
        founder, b = swarm.machines["founder"].peer, swarm.machines["b"]
        assert founder is not None
        await founder.set_voters((b.peer_id,), force=False)
        await swarm.until(11)
        run = await submit(swarm, "c", BUILD)
        await swarm.until(40)
        assert describe(swarm, "c", run) == ("success", "provisional")
        await founder.remove(b.peer_id, None, "")
        await swarm.until(50)
        assert (get_voters(swarm, "c"), describe(swarm, "c", run)) == ({"founder", "c"}, ("success", "final"))

    simulate(scenario, Crash("b", 10, 1000))


@pytest.mark.parametrize("is_pruned", [False, True], ids=["partial snapshot", "pruned"])
def test_a_new_voter_knows_the_last_deployment(is_pruned: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 5)
    for name, value in {"EVENTS_MIN": 10**6 if is_pruned else 0, "SIZE_RATIO_MIN": 0, "ENDED_RUNS": 1}.items():
        monkeypatch.setattr(partial_snapshots, name, value)
    if not is_pruned:
        monkeypatch.setattr(StateTransfer, "on_chunk", lambda *_: None)  # the full clock never arrives

    async def scenario(swarm: Swarm) -> None:
        founder, late = swarm.machines["founder"].peer, swarm.machines["c"]
        assert founder is not None
        older = await submit(swarm, "b", on("c", BUILD), DEPLOY)
        newer = await submit(swarm, "b")
        for at_s in range(40, 290, 25):
            await swarm.until(at_s)
            await submit(swarm, "founder", BUILD)
        await swarm.until(303)
        await founder.set_voters((late.peer_id,), force=False)
        await swarm.until(340)
        assert (late.replica.runs.get(newer), get_voters(swarm, "c")) == (None, {"c"})
        assert describe(swarm, "c", older) == ("cancelled", "final")
        assert newer in get_reason(swarm, "c", older, "deploy")

    retention = {"keep_s": 60.0, "known_s": 30.0} if is_pruned else {}
    members = [Member(name, labels=frozenset({name}), joins_at_s=300 * (name == "c"), **retention) for name in NAMES]
    simulate(scenario, members=members, acquainted=False)
