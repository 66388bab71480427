"""A job continues from its saved state while machines crash, pause and are partitioned."""

from dataclasses import replace
from random import Random

import pytest
import trio

from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.cluster.retention.eviction import GRACE_PERIOD_MS, RetentionLimits
from coterie.features.state.exchange import Copy, StateClient
from coterie.features.state.upkeep import INTERVAL_S
from coterie.node.ports.network import Unreachable
from coterie.system.stop_times import STATE_GRACE_S
from coterie_protocols.clock.ops import Cache, Rerun
from coterie_protocols.replica.history.pruning import PINNED_RUNS_TOPIC
from coterie_protocols.scheduling.tasks.task import ATTEMPTS_LOST_MAX
from simulation.faults import Crash, Partition, Pause
from simulation.job_state import StateTeam
from simulation.runner import FakeRunner
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_fitness import set_fitness
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

MEMBERS = (Member("founder", slots=0), Member("a"), Member("b"), Member("c"))
NAMES = frozenset(member.name for member in MEMBERS)


@pytest.fixture
def simulate(tmp_path, monkeypatch):
    def run(scene, units: int, seed: int = 0, faults=(), members=MEMBERS) -> None:
        team = StateTeam(Swarm(SwarmSettings(seed=seed), members, faults), tmp_path, monkeypatch, units)
        team.swarm.run(lambda _: scene(team))

    return run


def draw_faults(seed: int):
    chance = Random(seed)
    for round_, name in enumerate(chance.sample("abc", 3) * 2):
        at_s = 15 + 25 * round_ + chance.uniform(0, 15)
        for_s = chance.uniform(5, 55)
        side = frozenset({name, chance.choice("abc")})
        yield chance.choice(
            (
                Crash(name, at_s, for_s, notice_s=chance.choice((0.0, 5.0))),
                Pause(name, at_s, for_s, steps=chance.randrange(400), disconnects=chance.random() < 0.5),
                Partition(side, NAMES - side, at_s, at_s + for_s),
            )
        )


async def fail_and_settle(team: StateTeam) -> None:
    team.status = "failure"  # its state stays, so the copies can be checked to the end
    team.swarm.start(team.check_copies_forever)
    await team.finish(await team.submit())
    await team.swarm.until(220)
    await trio.sleep(4 * INTERVAL_S)
    assert team.acknowledged
    assert len(set(team.list_copies().values())) == 1, "a replaced save remains"


@pytest.mark.parametrize("seed", [*range(6), *mark_nightly(range(6, 100))])
def test_the_guarantees_hold_under_random_faults(simulate, seed: int) -> None:
    simulate(fail_and_settle, 60, seed, tuple(draw_faults(seed)))


def test_the_check_fails_if_saves_are_not_copied(simulate, monkeypatch) -> None:
    async def pretend(self, save, preferred):
        return Copy(self.node.me)

    monkeypatch.setattr(StateClient, "copy", pretend)
    with pytest.raises(ExceptionGroup) as caught:
        simulate(fail_and_settle, 5)
    assert caught.group_contains(AssertionError, match="depends on one machine")


def test_a_job_that_makes_progress_outlasts_any_number_of_crashes(simulate) -> None:
    async def scene(team: StateTeam) -> None:
        run = await team.submit()
        for crash in range(ATTEMPTS_LOST_MAX + 2):
            machine = team.swarm.machines[await team.wait_for_saves(1)]
            machine.kill()
            await trio.sleep(1 if crash % 2 else 12)
            machine.allow_start()
        assert await team.finish(run) == "success"
        assert len(team.versions) == team.units, "a unit was repeated"
        await trio.sleep(2 * INTERVAL_S)
        assert team.list_copies() == {}
        assert not any(any(item.client.store.directory.glob("*")) for item in team.services.values())

    simulate(scene, 40)


@pytest.mark.parametrize("isolated", "abc")
def test_a_machine_that_was_cut_off_does_not_make_the_job_start_over(simulate, isolated: str) -> None:
    async def scene(team: StateTeam) -> None:
        assert await team.finish(await team.submit()) == "success"
        assert team.restored_units.count(0) == 1

    simulate(scene, 50, faults=[Partition(frozenset({isolated}), NAMES - {isolated}, 30, 130)])


def test_crashes_without_progress_still_end_a_job(simulate) -> None:
    async def scene(team: StateTeam) -> None:
        run = await team.submit()
        await team.wait_for_saves(2)
        while not team.node.runs.has_ended(team.node.runs.get(run)):
            for name, attempts in team.swarm.journal.live.items():
                if attempts:
                    team.swarm.machines[name].kill()
                    team.swarm.machines[name].allow_start()
            await trio.sleep(1)
        assert await team.finish(run) == "failure"

    simulate(scene, 10)


def test_saves_write_one_event_for_each_attempt(simulate) -> None:
    async def scene(team: StateTeam) -> None:
        await team.submit()
        await team.wait_for_saves(10)
        events = team.node.log.event_count
        await team.wait_for_saves(10)
        assert team.node.log.event_count == events

    simulate(scene, 30)


def test_a_single_save_is_copied_later(simulate) -> None:
    members = (Member("founder"), Member("full"))

    async def scene(team: StateTeam) -> None:
        await team.swarm.until(3)
        await set_fitness(team.swarm.machines["full"], is_fit=False)
        team.status = "failure"
        await team.finish(await team.submit())
        assert "only on this machine" in team.messages[-1]
        await trio.sleep(2 * INTERVAL_S)
        await set_fitness(team.swarm.machines["full"], is_fit=True)
        await trio.sleep(2 * INTERVAL_S)
        assert team.list_copies().keys() == {"founder", "full"}

    simulate(scene, 3, members=members)


@pytest.mark.parametrize(("failed", "expected"), [(True, [0, 2, 4]), (False, [0, 0, 0])])
def test_only_a_rerun_of_failed_jobs_continues(simulate, failed: bool, expected: list[int]) -> None:
    async def scene(team: StateTeam) -> None:
        team.status = "failure"
        first = run = await team.submit()
        for attempt in (2, 3):
            await team.finish(run)
            team.units += 2
            run = await team.submit(rerun=Rerun(run, attempt, failed, first=first))
        await team.finish(run)
        assert team.restored_units == expected

    simulate(scene, 2)


@pytest.mark.parametrize("is_run_tainted", [True, False])
def test_a_tainted_save_taints_its_reader_or_is_not_used(simulate, is_run_tainted: bool) -> None:
    async def scene(team: StateTeam) -> None:
        team.status = "failure"
        team.build_trace = lambda: JobTrace(_is_tainted=True)
        run = await team.submit()
        await team.finish(run)
        trace = JobTrace(is_run_tainted=lambda: is_run_tainted)
        team.build_trace = lambda: trace
        await team.finish(await team.submit(rerun=Rerun(run, 2, failed=True, first=run)))
        assert bool(team.restored_units[-1]) == is_run_tainted
        assert trace.is_tainted == is_run_tainted

    simulate(scene, 2)


def test_a_holder_cannot_forge_a_save(simulate) -> None:
    async def scene(team: StateTeam) -> None:
        team.status = "failure"
        run = await team.submit()
        writer = await team.wait_for_saves(3)
        await team.finish(run)
        [holder] = team.list_copies().keys() - {writer}
        client = team.services[holder].client
        [save] = client.store.saves.values()
        forged = replace(save, number=99).signed_with(team.swarm.machines[holder].settings.key.sign)
        client.store.saves[save.slot] = forged
        with pytest.raises(Unreachable, match="does not know the job's claim"):
            await client._send(team.swarm.machines[writer].peer_id, forged)
        client.store.saves[save.slot] = forged  # the writer has repaired the copy meanwhile
        await team.finish(await team.submit(rerun=Rerun(run, 2, failed=True, first=run)))
        assert "State restored: save 3 " in team.messages[-1]

    simulate(scene, 3)


def test_both_holders_can_leave_together(simulate) -> None:
    async def scene(team: StateTeam) -> None:
        team.status = "failure"
        await team.finish(await team.submit())
        team.leaving = set(team.list_copies())
        for name in sorted(team.leaving):
            assert await team.services[name].upkeep.hand_over() == []
        assert team.list_copies().keys() - team.leaving

    simulate(scene, 2)


def test_a_failed_runs_state_follows_retention(simulate) -> None:
    async def scene(team: StateTeam) -> None:
        team.status = "failure"
        run = await team.submit()
        await team.finish(run)
        await trio.sleep(GRACE_PERIOD_MS / 1000 + INTERVAL_S)
        first, second = team.list_copies()
        assert await team.services[first].upkeep.free(1, dry_run=False) == [2]
        [save] = team.services[second].client.store.saves.values()
        await team.services[second].client.copy(save, {team.swarm.machines[first].peer_id})
        assert first not in team.list_copies(), "what a machine has deleted must not return"

        await team.node.write_notes(PINNED_RUNS_TOPIC, {run: "pinned"})
        await trio.sleep(INTERVAL_S)
        team.limits = RetentionLimits(0, None)
        await trio.sleep(2 * INTERVAL_S)
        assert len(team.list_copies()) == 2
        await team.node.write_notes(PINNED_RUNS_TOPIC, {run: ""})
        await trio.sleep(2 * INTERVAL_S)
        assert team.list_copies() == {}

    simulate(scene, 2)


def test_a_published_cache_outlives_its_attempt_and_its_machine(simulate, monkeypatch) -> None:
    run_job = FakeRunner.run
    restored = []

    async def run_with_cache(self, task, log, report, store):
        if task.attempt == 1:
            cache = Cache("key", "version", "scope", store._blobs.put(b"content"), 7)
            store.add_cache(cache)
            await store.publish_cache(cache)
        else:
            restored.extend([await store.fetch(cache.blob) for cache in store.list_caches()])
        return await run_job(self, task, log, report, store)

    async def scene(team: StateTeam) -> None:
        run = await team.submit()
        team.swarm.machines[await team.wait_for_saves(1)].kill()
        await team.finish(run)
        assert len(restored) == 1

    monkeypatch.setattr(FakeRunner, "run", run_with_cache)
    simulate(scene, 3)


@pytest.mark.parametrize("worker", ["founder", "a"])
def test_a_small_save_has_two_copies_besides_its_submitter(simulate, worker: str) -> None:
    async def scene(team: StateTeam) -> None:
        await team.submit()
        await team.wait_for_saves(1)
        assert set(team.list_copies()) - {"founder"} == {"a", "b"}

    simulate(scene, 20, members=[Member(name, slots=int(name == worker)) for name in ("founder", "a", "b")])


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("is_cancelled", [True, False])
def test_the_save_after_a_slow_shutdown_is_continued(simulate, is_cancelled: bool, seed: int) -> None:
    async def scene(team: StateTeam) -> None:
        team.shutdown_s = STATE_GRACE_S
        run = await team.submit()
        worker = await team.wait_for_saves(2)
        if is_cancelled:
            await team.node.cancel(run, "it was interrupted")
            run = await team.submit(rerun=Rerun(run, 2, True, first=run))
        else:
            await team.swarm.machines[worker].peer.stop(finish=False)
        assert await team.finish(run) == "success"
        assert "shutdown" in max(team.acknowledged).history

    simulate(scene, 6, seed)
