"""Tests for vouching, and for comment commands whose pollers pause, return with old state or poll concurrently.

The invariant: one rerun of a comment counts. No other starts a deployment, or any job while a quorum is reachable.
Every machine names the comment's author as its person.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import pytest
import trio

from coterie.features.people import comment_commands
from coterie.forge.reporting.commit_runs import find_commit, list_commit_runs
from coterie.forge.sync.added_poller import AddedPoller
from coterie.node.interface import Node
from coterie_protocols.clock.people import Person
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import to_numeric_id
from simulation.checkers import CheckFailed, require
from simulation.delivery.daemon import POLL_INTERVAL_S
from simulation.delivery.forge import URL, Outage
from simulation.delivery.world import World
from simulation.end import check_final_state
from simulation.faults import Partition, Pause
from simulation.machine import Machine
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings

MEMBERS: Final = tuple(Member(name, labels=frozenset({"ubuntu-latest"}), slots=4) for name in ("founder", "a", "b"))
BRANCH: Final = "refs/heads/topic"

Scene = Callable[["CommentWorld", pytest.MonkeyPatch], Awaitable[None]]


class CommentWorld(World):
    def comment(self, body: str = "/coterie rerun") -> None:
        self.forge.comment(1, body, self.swarm.machines["b"].wall_ms())

    def list_reruns(self, machine: Machine) -> list[Run]:
        return [run for run in machine.replica.runs.all if run.origin and run.origin.rerun]

    def check_starts(self) -> None:
        for machine in self.swarm.machines.values():
            reruns = self.list_reruns(machine)
            starts = [start for start in self.checker.starts if start.attempt.run in [run.id for run in reruns]]
            require(sum(bool(start.scope) for start in starts) == 1, "swarm", "a comment did not deploy exactly once")
            started = {start.attempt.run for start in starts if start.had_quorum}
            require(len(started) <= 1, "swarm", "a comment started a second rerun although a quorum was reachable")
            require(sum(not run.invalidation for run in reruns) == 1, machine.name, "not exactly one rerun counts")
            people = {person and person.login for person in map(machine.replica.runs.get_person, reruns)}
            require(people == {"bob"}, machine.name, "a rerun does not name its person")
            self._check_lookups(machine, next(run for run in reruns if not run.invalidation))

    def _check_lookups(self, machine: Machine, rerun: Run) -> None:
        """Commit statuses and downloads of artifacts must use the rerun that counts, even if a duplicate is newer."""
        runs, repositories = machine.replica.runs, machine.replica.coterie.repositories
        reported = list_commit_runs(find_commit(rerun, runs, repositories), runs, repositories)
        require(rerun in reported, machine.name, "a duplicate determines the commit's statuses")
        found = runs.find_for_job(rerun.id, str(to_numeric_id(runs.get_original(rerun).id)))
        require(found is rerun, machine.name, "a duplicate provides the run's artifacts")


def simulate(scene: Scene, seed: int) -> CommentWorld:
    """Run a scene once the run of a pull request has finished. The founder and `a` poll and may vouch."""
    world = CommentWorld(Swarm(SwarmSettings(seed=seed, work=Work(sigma=0)), MEMBERS), ("founder", "a"), ("staging",))
    swarm, founder = world.swarm, world.swarm.machines["founder"]

    async def enable(_: World) -> None:
        await founder.peer.set_roles(swarm.machines["a"].peer_id, frozenset({"submit", "work", "vouch"}))
        await world.daemons["founder"].service.add(URL, "", "token", None, comment_commands=True)

    async def run_scene(_: World) -> None:
        world.forge.lag_s = 2.0
        world.forge.push(BRANCH)
        world.forge.set_pull_request(1, BRANCH)
        await world.wait_until(lambda: any(start.scope for start in world.checker.starts))
        await trio.sleep(3)
        with pytest.MonkeyPatch.context() as patch:
            await scene(world, patch)
            await trio.sleep(3 * POLL_INTERVAL_S)
            await swarm.wait_for_quiescence()
        check_final_state(swarm)

    world.on_added = enable
    world.run(run_scene)
    return world


async def _poll_concurrently(world: CommentWorld, patch: pytest.MonkeyPatch) -> None:
    """Both pollers record the comment before they hear of each other, although each can reach a quorum."""
    patch.setattr(AddedPoller, "is_leader", lambda *_: True)
    await trio.sleep(POLL_INTERVAL_S)
    readers, both_have_read, observe = set[str](), trio.Event(), Node.observe

    async def observe_together(node, transitions, *arguments):
        if transitions[0].subject.startswith("comment/"):
            readers.add(node.me)
            if len(readers) == 2:
                both_have_read.set()
            await both_have_read.wait()
        return await observe(node, transitions, *arguments)

    patch.setattr(Node, "observe", observe_together)
    world.comment()
    await world.wait_until(both_have_read.is_set)
    await trio.sleep(1)
    assert len(world.list_reruns(world.swarm.machines["b"])) == 2


async def _pause_before_acting(world: CommentWorld, patch: pytest.MonkeyPatch) -> None:
    leader = world.find_leader()

    def pause(_: str) -> None:
        world.forge.on_permission_read = lambda _: None
        world.swarm.start(leader.pause, Pause(leader.name, 0, 60, disconnects=True))

    world.forge.on_permission_read = pause
    world.comment()
    await world.wait_until(lambda: leader.is_paused)
    await world.wait_until(lambda: not leader.is_paused)
    assert world.list_reruns(world.swarm.machines["b"]), "the other poller has taken over"


async def _return_with_old_state(world: CommentWorld, patch: pytest.MonkeyPatch) -> None:
    """The poller forgets that it has handled the comment, and is cut off until it has done so again."""
    leader, medium = world.find_leader(), world.swarm.medium
    backup = list(leader.store.replay())
    world.comment()
    await world.wait_until(lambda: bool(world.forge.responses))
    await world.swarm.wait_for_quiescence()
    leader.kill(silently=True)
    await trio.sleep(1)
    leader.restore(backup)
    world.swarm.checkers.forget(leader.name)
    others = frozenset(world.swarm.machines) - {leader.name}
    medium.weather.cuts.append(Partition(frozenset({leader.name}), others, medium.now(), medium.now() + 50))
    leader.allow_start()
    await trio.sleep(60)


async def _cut_off_the_poller(world: CommentWorld, patch: pytest.MonkeyPatch) -> None:
    leader, medium = world.find_leader(), world.swarm.medium
    others = frozenset(world.swarm.machines) - {leader.name}
    medium.weather.cuts.append(Partition(frozenset({leader.name}), others, medium.now(), medium.now() + 60))
    world.comment()
    await trio.sleep(70)
    assert len(world.list_reruns(leader)) == 2


async def _flood_and_fail_over(world: CommentWorld, patch: pytest.MonkeyPatch) -> None:
    """A stranger's backlog would take ten polls, also for the poller that takes over."""
    leader, other = world.find_leader(), world.swarm.machines["b"]
    for _ in range(10 * comment_commands.COMMANDS_PER_POLL_MAX):
        world.forge.comment(1, "/coterie cancel", other.wall_ms(), {"id": 66, "login": "eve"})
    world.swarm.start(leader.pause, Pause(leader.name, 0, 120, disconnects=True))
    world.comment()
    await world.wait_until(lambda: {"content": "+1"} in world.forge.responses)
    assert len(world.forge.responses) <= comment_commands.COMMANDS_PER_POLL_MAX
    await world.wait_until(lambda: not leader.is_paused)


SCENES: Final = (
    _flood_and_fail_over,
    _poll_concurrently,
    _pause_before_acting,
    _return_with_old_state,
    _cut_off_the_poller,
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 4))])
@pytest.mark.parametrize("scene", SCENES)
def test_a_comment_reruns_once(scene: Scene, seed: int) -> None:
    assert {"content": "+1"} in simulate(scene, seed).forge.responses


def test_a_comment_survives_a_404_for_its_pull_request() -> None:
    async def scene(world: CommentWorld, _: pytest.MonkeyPatch) -> None:
        world.forge.outages = [Outage(404, 0, world.swarm.medium.now() + 20, path="/pulls/1")]
        world.comment()
        await trio.sleep(20)

    assert simulate(scene, 0).forge.responses == [{"content": "+1"}]


def test_without_the_voters_confirmation_a_comment_reruns_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    def forget_transition(op, **changes):
        return replace(op, trigger_key=None, forge_order=None) if "forge_order" in changes else replace(op, **changes)

    monkeypatch.setattr(comment_commands, "replace", forget_transition)
    with pytest.raises(CheckFailed, match=r"did not deploy exactly once|second rerun"):
        simulate(_poll_concurrently, 0)


def test_all_members_ignore_a_voucher_that_has_lost_its_role() -> None:
    """The voucher cancels one of the founder's runs before the change, and one while it is cut off and unaware."""
    work = Work(median_s=40, sigma=0)
    world = World(Swarm(SwarmSettings(seed=0, work=work), MEMBERS), ("founder", "a"), ("manual",))
    swarm, bob = world.swarm, Person("forge.test", "2", "bob")
    founder, voucher = swarm.machines["founder"], swarm.machines["a"]

    async def dispatch(request: str) -> str:
        [repository], people = founder.replica.coterie.repositories, world.daemons["founder"].people
        run = await people.dispatch(bob, repository.id, ".github/workflows/manual.yml", "", {"request": request})
        await trio.sleep(2)
        return run

    async def run_scene(_: World) -> None:
        # Without `work`, because a member that runs the job can stop it and have that result sealed.
        await founder.peer.set_roles(voucher.peer_id, frozenset({"submit", "vouch"}))
        await world.daemons["a"].people.cancel(bob, before := await dispatch("before"))
        after, now = await dispatch("after"), swarm.medium.now()
        swarm.medium.weather.cuts.append(Partition(frozenset({"a"}), frozenset({"founder", "b"}), now, now + 4))
        await founder.peer.set_roles(voucher.peer_id, frozenset({"submit"}))
        await world.daemons["a"].people.cancel(bob, after)
        await trio.sleep(10)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)
        for runs in (machine.replica.runs for machine in swarm.machines.values()):
            assert runs.get_vouched_person(*runs.get_cancellation(runs.get(before))) == bob
            assert (runs.get_cancellation(runs.get(after)), runs.get_person(runs.get(after))) == (None, bob)

    world.run(run_scene)
