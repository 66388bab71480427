"""Tests that the forge's statuses converge to the clock, and that each mechanism behind this is needed."""

from dataclasses import replace

import pytest
import trio

from coterie.cluster.repository_records import save_repository
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.reporting.reconciler import READ_BACK_INTERVAL_S, RETRY_S_MAX, Reconciler
from coterie.forge.reporting.reporter import IDLE_INTERVAL_S, RECENT_MS, TICK_S, CommitReporter
from simulation.checkers import CheckFailed
from simulation.statuses import (
    REFUSED,
    REPOSITORY,
    SILENT,
    WITH_ACCESS,
    ReportingSwarm,
    pause_reporter,
    simulate_statuses,
)
from simulation.swarm import Swarm
from support.nightly import mark_nightly


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, *mark_nightly(range(2, 4))])
def test_statuses_converge_despite_random_faults(seed: int) -> None:
    simulate_statuses(seed)


def test_the_end_of_a_run_is_reported_without_waiting_for_the_next_tick() -> None:
    world = ReportingSwarm(0, fail_share=0)

    async def scene(_: Swarm) -> None:
        await world.add_repository()
        runs = world.founder.replica.runs
        for count in range(1, 5):
            with world.founder.peer.node.changes.watch() as changes:
                sha = world.push()
                while sum(map(runs.has_ended, runs.workflow_runs)) < count:
                    await changes.wait()
            await trio.sleep(TICK_S / 4)
            assert set(world.forge.get_states(sha).values()) == {"success"}

    world.swarm.run(scene)


def overwrite_a_result(ending: str) -> None:
    world = ReportingSwarm(0)

    async def scene(_: Swarm) -> None:
        await world.add_repository()
        await pause_reporter(world, 0, 90, ending)
        await trio.sleep(0.01)
        assert [write.state == "pending" for write in world.forge.writes[-2:]] == [False, True]
        await world.check_convergence()

    world.swarm.run(scene)


@pytest.mark.parametrize("ending", ["returns", "dies", "stalls"])
def test_an_outdated_write_is_repaired(ending: str) -> None:
    overwrite_a_result(ending)


@pytest.mark.parametrize("ending", ["dies", "stalls"])
def test_the_invariant_fails_without_the_repair(monkeypatch: pytest.MonkeyPatch, ending: str) -> None:
    monkeypatch.setattr("coterie.forge.reporting.reconciler.CONTESTED_S", 0.0)
    monkeypatch.setattr(Reconciler, "read_back", lambda *_: None)
    with pytest.raises(CheckFailed, match=r"the forge shows .*pending"):
        overwrite_a_result(ending)


def test_a_write_after_the_contested_period_is_repaired(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.forge.reporting.reconciler.CONTESTED_S", 0.0)
    overwrite_a_result("stalls")


def test_commits_that_wait_for_a_failing_repository_share_its_problem() -> None:
    reconciler = Reconciler()
    commits = {name: Commit("forge.test", "acme/app", name, "ci.yml") for name in ("written", "tried", "waiting")}
    commits["other"] = Commit("forge.test", "acme/other", "other", "ci.yml")
    for name, commit in commits.items():
        reconciler.track(commit, name, is_urgent=False)
    reconciler.record_success(commits["written"], "success", 0, has_written=True)
    reconciler.record_failure(commits["tried"], "404", 1)
    assert reconciler.problems == {"tried": "404", "waiting": "404"}
    reconciler.record_rejection(commits["tried"], "422", 5)
    assert reconciler.problems == {"tried": "422"}


def cut_off_the_reporter(outage: int) -> None:
    world = ReportingSwarm(0)

    async def scene(_: Swarm) -> None:
        await world.add_repository()
        world.forge.outages[world.find_reporter()] = outage
        world.push()
        await world.check_convergence()

    world.swarm.run(scene)


@pytest.mark.parametrize("outage", [REFUSED, SILENT, 403])
def test_a_member_that_reaches_the_forge_takes_over(outage: int) -> None:
    cut_off_the_reporter(outage)


def test_the_invariant_fails_without_failover(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.forge.reporting.duties.FAILING", "another word")
    with pytest.raises(CheckFailed, match=r"the forge shows \{\}"):
        cut_off_the_reporter(REFUSED)


def test_one_member_reports_and_an_idle_repository_costs_nothing() -> None:
    world = ReportingSwarm(0)

    async def scene(_: Swarm) -> None:
        await world.add_repository()
        await trio.sleep(READ_BACK_INTERVAL_S)  # the members have only just met
        world.push()
        await trio.sleep(30)
        assert set(world.forge.requests) == {world.find_reporter()}
        world.forge.requests.clear()
        await world.check_convergence()
        assert world.forge.requests == []

    world.swarm.run(scene)


def test_idle_reporters_sleep_until_a_member_goes_offline(monkeypatch: pytest.MonkeyPatch) -> None:
    world, ticks, tick = ReportingSwarm(0), [], CommitReporter._tick
    monkeypatch.setattr(CommitReporter, "_tick", lambda *arguments: ticks.append(tick(*arguments)))

    async def scene(swarm: Swarm) -> None:
        await world.add_repository()
        world.push()
        await world.check_convergence()
        ticks.clear()
        await trio.sleep(IDLE_INTERVAL_S)
        assert len(ticks) <= len(WITH_ACCESS)
        world.isolate(name := world.find_reporter(), IDLE_INTERVAL_S)
        others = [reporter for other, reporter in world.reporters.items() if other != name]
        while any(item.node.members.is_online(swarm.machines[name].peer_id) for item in others):  # noqa: ASYNC110
            await trio.sleep(0.5)
        await trio.sleep(2 * TICK_S)
        assert any(reporter.is_active for reporter in others)

    world.swarm.run(scene)


def test_a_settled_commit_is_repaired_after_a_write_that_the_clock_has_no_trace_of() -> None:
    """This is why several reporters cannot skip settled commits: to the clock, this is an ordinary restart."""
    world = ReportingSwarm(0)

    async def scene(swarm: Swarm) -> None:
        await world.add_repository()
        sha = world.push()
        await world.check_convergence()
        machine = swarm.machines[world.find_reporter()]
        world.isolate(machine.name, 20)
        await trio.sleep(1)
        backup = list(machine.store.replay())
        world.rerun(sha, machine.name)
        await trio.sleep(5)
        assert set(world.forge.get_states(sha).values()) == {"pending"}
        machine.kill()
        machine.restore(backup)
        swarm.checkers.forget(machine.name)
        await trio.sleep(20)
        machine.allow_start()
        await world.check_convergence()
        assert all(len(other.replica.runs.workflow_runs) == 1 for other in swarm.machines.values())

    world.swarm.run(scene)


@pytest.mark.slow
def test_members_that_may_only_read_do_not_keep_handing_over() -> None:
    world = ReportingSwarm(0)

    async def scene(_: Swarm) -> None:
        await world.add_repository()
        for _commit in range(5):
            world.push()
        await trio.sleep(60)
        world.forge.is_read_only, world.forge.latency_s = True, 1.0
        world.push()
        await trio.sleep(150)
        world.forge.requests.clear()
        await trio.sleep(3 * RETRY_S_MAX)
        assert len(world.forge.requests) <= 3 * 2 * len(WITH_ACCESS)  # a retry is one read and one write
        world.forge.is_read_only = False
        await world.check_convergence()

    world.swarm.run(scene)


def test_nothing_is_discarded_while_the_repository_counts_as_deleted_for_days() -> None:
    world = ReportingSwarm(0)

    async def scene(swarm: Swarm) -> None:
        await world.add_repository()
        world.push()
        await trio.sleep(30)
        world.forge.outages = dict.fromkeys(WITH_ACCESS, 404)
        world.push()
        await trio.sleep(20)
        assert world.founder.peer is not None
        await save_repository(world.founder.peer.node, replace(REPOSITORY, state="deleted"))
        await trio.sleep(5)
        for machine in swarm.machines.values():
            machine.skew_s += 3 * RECENT_MS / 1000
        await trio.sleep(20)
        world.forge.outages.clear()
        await save_repository(world.founder.peer.node, REPOSITORY)
        await world.check_convergence()
        commits = world.reporters[world.find_reporter()]._reconciler.commits
        assert not commits, "old commits are left alone once the forge shows them"

    world.swarm.run(scene)


def return_with_an_old_clock() -> None:
    world = ReportingSwarm(0)

    async def scene(swarm: Swarm) -> None:
        await world.add_repository()
        name, sha = world.find_reporter(), world.push()
        await trio.sleep(2.5)
        swarm.machines[name].kill()
        await world.check_convergence()
        finished = len(world.forge.writes)
        world.forge.requests.clear()
        world.isolate(name, 40)
        swarm.machines[name].allow_start()
        await trio.sleep(35)
        assert name in world.forge.requests
        if len(world.forge.writes) > finished:
            raise CheckFailed(f"a finished status was replaced: {world.forge.get_states(sha)}")
        await world.check_convergence()

    world.swarm.run(scene)


def test_a_member_that_has_not_caught_up_leaves_finished_statuses_alone() -> None:
    return_with_an_old_clock()


def test_finished_statuses_are_replaced_without_that_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CommitReporter, "_is_current", True)
    with pytest.raises(CheckFailed, match="a finished status was replaced"):
        return_with_an_old_clock()
