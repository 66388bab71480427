"""Tests for the guarantees about a repository's events, with the real pollers and a model forge."""

import os
import subprocess
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import pytest
import trio

from coterie.cli.runs.status import has_yielded
from coterie.cluster.runs.approvals import decide_approvals
from coterie.forge.events.fork_approvals import find_request
from coterie.forge.events.pull_requests import PullRequestSync
from coterie.forge.repositories import recorder
from coterie.forge.repositories.recorder import FORGE_LAG_S, ChangeRecorder
from coterie.node.peer import event_streams
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.errors import TryLater
from coterie_protocols.replica.history import partial_snapshots, pruning
from coterie_protocols.replica.queries.transitions import TransitionQueries
from coterie_protocols.scheduling.finality import proposals
from coterie_protocols.scheduling.finality.chains import ChainIndex
from coterie_protocols.scheduling.finality.confirmations import CONFIRMATION_WAIT_S, EXTENSIONS_MAX, ConfirmationGate
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN, VERSION
from simulation.checkers import CheckFailed
from simulation.delivery.daemon import POLL_INTERVAL_S
from simulation.delivery.forge import FORK, MAIN, Outage
from simulation.delivery.scenario import simulate_delivery
from simulation.delivery.workflows import build_files
from simulation.delivery.world import PUSH_DELAY_S_MAX, READY_S, World
from simulation.faults import Partition, Pause
from simulation.machine import Machine
from simulation.memory_files import MemoryFiles
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

LABELS: Final = frozenset({"ubuntu-latest"})
MEMBERS: Final = tuple(Member(name, labels=LABELS, slots=4) for name in ("founder", "a", "b"))
TOPIC: Final = "refs/heads/topic"
PAST_FAILURES: Final = (
    *(1, 92, 421, 1058, 1210, 1336, 1405, 1477, 1941, 2022, 2037, 2178, 2206, 2589, 2718, 2815, 3444),
    *(801526, 820042, 840456, 862506),
)

Scene = Callable[[World], Awaitable[None]]


def simulate(scene: Scene, *workflows: str, members: Sequence[Member] = MEMBERS, kind: str = "gitea") -> World:
    """Run a scene in which `a` and `b` have access, and every job takes one second."""
    world = World(Swarm(SwarmSettings(work=Work(sigma=0)), members), ("a", "b"), workflows, kind)
    world.run(scene)
    return world


def list_started(world: World, task: str) -> list[str]:
    return [world.forge.names[start.trigger.commit] for start in world.checker.starts if start.attempt.task == task]


def isolate(world: World, machine: Machine, for_s: float) -> None:
    """Cut a machine off from the other members, but not from the forge."""
    medium, others = world.swarm.medium, frozenset(world.swarm.machines) - {machine.name}
    medium.weather.cuts.append(Partition(frozenset({machine.name}), others, medium.now(), medium.now() + for_s))
    assert machine.network is not None
    for wire in machine.network.wires():
        medium.kill(wire)


@pytest.mark.parametrize("seed", [39, 97, 123, 192])
def test_the_guarantees_hold_for_pushes_under_random_faults(seed: int) -> None:
    simulate_delivery(seed, is_basic=True)


@pytest.mark.parametrize("seed", [*PAST_FAILURES, *mark_nightly((*range(2, 10), 902147))])
def test_the_guarantees_hold_for_all_events_under_random_faults(seed: int) -> None:
    simulate_delivery(seed, has_jobs=seed not in PAST_FAILURES)


def test_a_seed_is_reproducible_in_a_process_with_other_hashes() -> None:
    trace = "simulate_delivery(92).swarm.checkers.trace.hexdigest()"
    program = f"from simulation.delivery.scenario import simulate_delivery; print({trace})"
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parent.parent)}
    traces = {
        subprocess.check_output([sys.executable, "-c", program], env=environment | {"PYTHONHASHSEED": key}, timeout=300)
        for key in ("1", "2")
    }
    assert len(traces) == 1


async def _wake_with_an_old_commit(world: World) -> None:
    world.pause_after_fetch(Pause(world.find_leader().name, 0, 55))
    world.forge.push()
    await trio.sleep(10)
    world.forge.push()
    await world.settle()


def test_a_woken_poller_does_not_deploy_the_commit_that_it_had_fetched() -> None:
    assert list_started(simulate(_wake_with_an_old_commit, "production"), "deploy") == ["v2"]


async def _wake_after_pushes(world: World) -> None:
    world.pause_after_fetch(Pause(world.find_leader().name, 0, 55))
    for number in range(3):
        world.forge.push(f"{TOPIC}{number}")
    await world.settle()


def test_a_woken_poller_does_not_repeat_the_runs_of_another_member() -> None:
    assert list_started(simulate(_wake_after_pushes, "ci"), "test") == ["v1", "v2", "v3"]


async def _return_with_an_old_cursor(world: World) -> None:
    leader = world.find_leader()
    isolate(world, leader, 60)
    assert leader.peer is not None
    for number in range(40):  # its notes get the highest Lamport times
        await leader.peer.node.write_notes("busy", {"number": str(number)})
    world.forge.push()
    await trio.sleep(8)
    leader.kill()
    await trio.sleep(40)
    world.forge.push()
    await trio.sleep(15)
    leader.allow_start()
    await trio.sleep(30)
    world.forge.push(TOPIC)
    await world.settle()


def test_a_returning_member_does_not_deploy_the_newest_push_again() -> None:
    assert list_started(simulate(_return_with_an_old_cursor, "production"), "deploy") == ["v1", "v2"]


async def _send_webhooks_to_all(world: World, pushes: int = 3) -> None:
    world.forge.on_change = world.deliver_to_all
    for _ in range(pushes):
        world.forge.push()
        await trio.sleep(5)
    await world.settle()


def test_simultaneous_webhooks_start_one_run() -> None:
    assert list_started(simulate(_send_webhooks_to_all, "ci"), "test") == ["v1", "v2", "v3"]


async def _read_from_lagging_replicas(world: World) -> None:
    world.forge.lag_s = 0.99 * FORGE_LAG_S
    for _ in range(3):
        world.forge.push()
        for _ in range(6):
            world.daemons["a"].deliver({"repository": {"id": 7, "full_name": "acme/app"}})
            await trio.sleep(0.5)
        await trio.sleep(10)
    await world.settle()


def test_a_lagging_replica_is_not_taken_for_a_force_push() -> None:
    assert list_started(simulate(_read_from_lagging_replicas, "staging"), "deploy") == ["v1", "v2", "v3"]


def test_a_force_push_to_an_earlier_commit_is_deployed_again() -> None:
    async def scene(world: World) -> None:
        good = world.forge.push()
        for commit in ("", good):
            await trio.sleep(10)
            world.forge.push(MAIN, commit)
        await trio.sleep(10)
        await world.settle()

    assert list_started(simulate(scene, "ci", "follower"), "deploy") == ["v1", "v2", "v1"]


@pytest.mark.parametrize("is_added_by_push", [False, True])
def test_a_follower_is_read_from_the_commit_that_another_member_has_recorded(is_added_by_push: bool) -> None:
    world = World(Swarm(SwarmSettings(work=Work(median_s=0.1, sigma=0)), MEMBERS), ("a", "b"), ("ci", "follower"))
    for mirror in world.mirrors.values() if is_added_by_push else ():
        mirror.files = build_files(("ci",))

    async def scene(world: World) -> None:
        [other] = set(world.pollers) - {world.find_leader().name}
        world.forge.on_change = world.daemons[other].deliver
        for mirror in world.mirrors.values():
            mirror.files = build_files(("ci", "follower"))
        world.forge.push()
        await world.settle()

    world.run(scene)
    assert list_started(world, "deploy") == ["v1"]


def test_the_follower_of_a_deletion_is_not_older_than_its_unrecorded_commit() -> None:
    world = World(Swarm(SwarmSettings(work=Work(median_s=0.1, sigma=0)), MEMBERS), ("a", "b"), ("ci", "follower"))

    async def scene(world: World) -> None:
        world.forge.push(TOPIC)
        await trio.sleep(10)
        world.forge.on_change = world.daemons[world.find_leader().name].deliver
        world.forge.push()
        await trio.sleep(1)
        on_change, world.forge.on_change = world.forge.on_change, lambda payload: None
        world.forge.push()  # without a webhook, this has to wait for the forge's replicas
        world.forge.on_change = on_change
        world.forge.delete(TOPIC)
        await world.settle()

    world.run(scene)
    assert any(
        start.trigger.workflow == "follower" and start.trigger.subject == TOPIC for start in world.checker.starts
    )


def test_a_schedule_is_registered_by_the_member_that_records_its_commit() -> None:
    async def scene(world: World) -> None:
        [other] = set(world.pollers) - {world.find_leader().name}
        world.forge.on_change = world.daemons[other].deliver
        world.find_leader().kill(silently=True)
        world.mirrors[other].files = build_files(("ci", "periodic"))
        world.forge.push()
        await world.wait_until(lambda: bool(world.swarm.machines[other].replica.runs.all))
        assert world.swarm.machines[other].replica.coterie.registrations

    simulate(scene, "ci")


def test_a_dispatch_survives_if_another_member_records_the_same_push() -> None:
    async def scene(world: World) -> None:
        isolate(world, world.swarm.machines["a"], 1)
        world.forge.push()
        for name in world.pollers:
            world.daemons[name].dispatch(MAIN, name)
        await world.settle()

    assert list_started(simulate(scene, "manual"), "deploy") == ["v1", "v1"]


def _pause_before_start(world: World, monkeypatch: pytest.MonkeyPatch, matches: Callable[[Machine, str], bool]) -> None:
    """Suspend the first machine that is about to hand a matching task to its runner."""
    open_log, machines = MemoryFiles.open, world.swarm.machines.values()

    @asynccontextmanager
    async def pause_and_open(files: MemoryFiles, run, task: str, attempt: int):
        [machine] = (machine for machine in machines if machine.files is files)
        if matches(machine, task):
            monkeypatch.setattr(MemoryFiles, "open", open_log)
            world.swarm.start(machine.pause, Pause(machine.name, 0, 70))
            with trio.CancelScope(shield=True):
                await trio.sleep(0.001)
        async with open_log(files, run, task, attempt) as log:
            yield log

    monkeypatch.setattr(MemoryFiles, "open", pause_and_open)


def test_a_job_that_was_suspended_before_its_start_waits_for_the_voters_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(world: World) -> None:
        leader = world.find_leader()
        isolate(world, leader, 40)
        _pause_before_start(world, monkeypatch, lambda machine, task: machine is leader)
        world.forge.push()
        await world.settle()

    assert list_started(simulate(scene, "ci"), "test") == ["v1"]


def test_short_suspensions_of_an_idle_machine_do_not_count_as_waiting_for_the_voters() -> None:
    async def scene(world: World) -> None:
        leader = world.find_leader()
        isolate(world, leader, 65)
        await trio.sleep(10)
        world.forge.push()
        await world.wait_until(lambda: any(leader.replica.runs.workflow_runs))
        for _ in range(8):
            await leader.pause(Pause(leader.name, 0, 6.5))
            await trio.sleep(0.5)
        assert leader.name not in {start.attempt.machine for start in world.checker.starts}
        await world.settle()

    assert list_started(simulate(scene, "ci"), "test") == ["v1"]


def test_a_member_that_cannot_reach_the_forge_hands_a_dispatch_to_the_poller() -> None:
    async def scene(world: World) -> None:
        [other] = set(world.pollers) - {world.find_leader().name}
        world.forge.outages.append(Outage(500, 0, READY_S + 60, other))
        world.daemons[other].dispatch(MAIN, "first")
        await trio.sleep(40)
        assert world.daemons[other].service.list_repositories()[0].looked_at is None  # it is not the poller

    assert list_started(simulate(scene, "manual"), "deploy") == ["v0"]


def test_a_dispatch_is_placed_again_if_the_record_of_its_commit_loses() -> None:
    async def scene(world: World) -> None:
        isolate(world, world.swarm.machines["a"], 2)
        world.forge.on_change = world.daemons["b"].deliver
        world.forge.push()
        await trio.sleep(1)
        world.forge.on_change = lambda payload: None
        world.forge.push()
        world.daemons["a"].dispatch(MAIN, "first")
        await world.settle()

    world = simulate(scene, "staging", "manual")
    assert [start.trigger.workflow for start in world.checker.starts].count("manual") == 1


_IDLE_FOUNDER: Final = (Member("founder", labels=LABELS, slots=0), *MEMBERS[1:])
"""If the founder built v1, its failure would delay v2 too."""


async def _overtake_a_build(world: World) -> None:
    """The machine that builds v1 fails, so that v2 is ready first."""
    world.forge.push()
    await world.wait_until(lambda: bool(world.checker.starts))
    attempt = world.checker.starts[0].attempt
    runs = world.swarm.machines["founder"].replica.runs
    # A claim that nobody has seen holds no lease, so both builds would start at the same moment.
    await world.wait_until(lambda: any(runs.get_status(run) == "running" for run in runs.all))
    world.swarm.machines[attempt.machine].kill(silently=True)
    world.forge.on_change = world.deliver_to_all
    world.forge.push()
    await trio.sleep(30)
    await world.settle()


def test_a_slow_run_does_not_deploy_over_a_later_commit() -> None:
    assert list_started(simulate(_overtake_a_build, "staging", members=_IDLE_FOUNDER), "deploy") == ["v2"]


def test_commands_recognize_a_deployment_that_has_yielded() -> None:
    async def scene(world: World) -> None:
        await _overtake_a_build(world)
        runs = world.swarm.machines["founder"].replica.runs
        assert [has_yielded(runs.get_task(run, "deploy").reason) for run in runs.all] == [True, False]

    simulate(scene, "staging", members=_IDLE_FOUNDER)


@pytest.mark.parametrize("workflows", [("staging",), ("ci", "follower")])
def test_an_overtaken_run_names_the_run_that_deployed(workflows: tuple[str, ...]) -> None:
    async def scene(world: World) -> None:
        await _overtake_a_build(world)
        runs = world.swarm.machines["founder"].replica.runs
        found = {runs.get_status(run): run for run in runs.all if "deploy" in run.specs}
        assert runs.find_overtaking_run(found["cancelled"], ["deploy"]) == found["success"].id
        assert runs.find_overtaking_run(found["success"], ["deploy"]) is None

    simulate(scene, *workflows, members=_IDLE_FOUNDER)


def test_a_deployment_that_was_suspended_before_its_start_yields_to_a_later_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scene(world: World) -> None:
        _pause_before_start(world, monkeypatch, lambda machine, task: task == "deploy")
        world.forge.push()
        await trio.sleep(10)
        world.forge.push()
        await world.settle()

    assert list_started(simulate(scene, "production"), "deploy") == ["v2"]


def test_without_a_quorum_ordinary_jobs_start_late_and_deployments_wait() -> None:
    async def scene(world: World) -> None:
        isolate(world, world.find_leader(), 70)
        for machine in world.swarm.machines.values():
            if machine is not world.find_leader():
                machine.kill()
        world.forge.push()
        await trio.sleep(CONFIRMATION_WAIT_S + 15)
        assert list_started(world, "build") == ["v1"]
        world.forge.push()
        await trio.sleep(10)  # the second run does not wait again
        assert (list_started(world, "build"), list_started(world, "deploy")) == (["v1", "v2"], [])
        await world.settle()

    assert list_started(simulate(scene, "production"), "deploy")[-1] == "v2"


@pytest.mark.parametrize("is_decided", [True, False], ids=["slow", "stuck"])
def test_ordinary_jobs_wait_longer_for_voters_that_are_reachable(
    is_decided: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scene(world: World) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(State, "build_confirmation", lambda _: None)
            world.forge.push()
            await trio.sleep(CONFIRMATION_WAIT_S * (EXTENSIONS_MAX + 1) - 5)
            assert list_started(world, "test") == []
            if not is_decided:
                await trio.sleep(CONFIRMATION_WAIT_S)
                assert list_started(world, "test") == ["v1"]
        world.forge.push(TOPIC)  # makes the voters propose again
        await world.settle()

    assert sorted(list_started(simulate(scene, "ci"), "test")) == ["v1", "v2"]


@pytest.mark.parametrize("kind", ["gitea", "github"])
def test_a_404_for_the_list_of_pull_requests_closes_none(kind: str) -> None:
    async def scene(world: World) -> None:
        world.forge.push(TOPIC)
        world.forge.set_pull_request(1, TOPIC)
        await trio.sleep(10)
        world.forge.outages.append(Outage(404, 0, READY_S + 40, path="/pulls"))
        world.forge.set_pull_request(2, TOPIC)
        await trio.sleep(30)
        await world.settle()

    assert list_started(simulate(scene, "staging", kind=kind), "deploy") == ["v1", "v1"]


def test_a_lagging_replica_does_not_renew_a_withdrawn_request(monkeypatch: pytest.MonkeyPatch) -> None:
    withdraw, numbers, deliveries = PullRequestSync._withdraw_request, range(1, 7), []

    async def scene(world: World) -> None:
        async def withdraw_and_pause(sync: PullRequestSync, number: int, head: str) -> None:
            request = find_request(sync.workflows, number, head)
            await withdraw(sync, number, head)
            world.forge.lag_s = 0.99 * FORGE_LAG_S
            indexes = [world.swarm.machines[name].peer.replica.runs for name in world.daemons]
            await world.wait_until(lambda: request is None or all(runs.has_ended(request) for runs in indexes))
            world.deliver_to_all(deliveries[-1])
            await trio.sleep(5)

        monkeypatch.setattr(PullRequestSync, "_withdraw_request", withdraw_and_pause)
        forge = world.forge
        forge.on_change = deliveries.append
        for number in numbers:
            forge.lag_s, head = 0, forge.commit(forge.newest.refs[MAIN])
            forge.set_pull_request(number, FORK, head=head)
            await trio.sleep(10)
            world.deliver_to_all(deliveries[-1])  # the other poller learns the cursors
            await trio.sleep(5)
            forge.set_pull_request(number, FORK, head=head, is_open=False)
            world.daemons[world.find_leader().name].deliver(deliveries[-1])
            await trio.sleep(20)
        assert len(world.swarm.machines["founder"].peer.replica.runs.all) == len(numbers)

    simulate(scene, "ci")


@pytest.mark.parametrize("is_closed", [True, False], ids=["reopened", "force-pushed back"])
def test_approval_is_requested_again_if_a_fork_returns_to_a_commit(is_closed: bool) -> None:
    async def scene(world: World) -> None:
        forge = world.forge
        first, second = (forge.commit(forge.newest.refs[MAIN]) for _ in range(2))
        for head, is_open in ((first, True), (first, False) if is_closed else (second, True), (first, True)):
            forge.set_pull_request(1, FORK, head=head, is_open=is_open)
            await trio.sleep(10)
        world.swarm.start(world.approve_forks, world.swarm.machines["founder"].peer)
        await world.settle()

    assert list_started(simulate(scene, "ci"), "test") == ["v1"]


def test_an_approval_waits_for_the_confirmation_of_its_request() -> None:
    async def scene(world: World) -> None:
        leader = world.find_leader()
        world.forge.set_pull_request(1, FORK, head=(head := world.forge.commit(world.forge.newest.refs[MAIN])))
        await world.wait_until(lambda: bool(leader.replica.runs.all), every_s=0.001)
        [request] = leader.replica.runs.all
        assert leader.replica.state.get_confirmation(request) == "pending"
        world.checker.approved_at[head] = 0
        await decide_approvals(leader.peer.node, request, None, False, "")
        await world.settle()

    assert list_started(simulate(scene, "ci"), "test") == ["v1"]


def test_an_approval_without_a_quorum_names_the_voters_and_works_later() -> None:
    async def scene(world: World) -> None:
        leader = world.find_leader()
        world.forge.set_pull_request(1, FORK, head=(head := world.forge.commit(world.forge.newest.refs[MAIN])))
        isolate(world, leader, 100)
        await world.wait_until(lambda: bool(leader.replica.runs.all))
        [request], world.checker.approved_at[head] = leader.replica.runs.all, 0
        with pytest.raises(TryLater, match="unreachable voters"):
            await decide_approvals(leader.peer.node, request, None, False, "")
        await trio.sleep(CONFIRMATION_WAIT_S)
        await decide_approvals(leader.peer.node, request, None, False, "")
        await trio.sleep(10)

    assert list_started(simulate(scene, "ci"), "test") == ["v1"]


def test_a_poller_tries_again_soon_if_every_member_has_failed() -> None:
    async def scene(world: World) -> None:
        leader = world.find_leader().name
        world.forge.outages += [Outage(404, 0, READY_S + 12), Outage(404, 0, READY_S + 60, leader)]
        await trio.sleep(12)
        world.forge.push()
        await trio.sleep(2 * POLL_INTERVAL_S)

    assert list_started(simulate(scene, "ci"), "test") == ["v1"]


def test_a_duplicate_is_listed_as_the_run_that_counts() -> None:
    async def scene(world: World) -> None:
        isolate(world, world.find_leader(), 70)
        world.forge.push()
        await trio.sleep(70)
        await world.settle()
        runs = world.swarm.machines["a"].replica.runs
        counted = [run for run in runs.all if not run.invalidation]
        duplicate = next(run for run in runs.all if run.invalidation)
        assert runs.find_counterpart(duplicate).origin.trigger_key == duplicate.origin.trigger_key
        assert runs.workflow_runs == counted

    simulate(scene, "ci")


def test_the_follower_of_a_duplicate_is_listed_as_the_follower_that_counts() -> None:
    async def scene(world: World) -> None:
        isolate(world, world.find_leader(), 70)
        world.forge.push()
        await trio.sleep(70)
        await world.settle()
        runs = world.swarm.machines["a"].replica.runs
        assert sorted(run.origin.event for run in runs.all) == ["push", "push", "workflow_run", "workflow_run"]
        assert sorted(run.origin.event for run in runs.workflow_runs) == ["push", "workflow_run"]

    assert list_started(simulate(scene, "ci", "follower"), "deploy") == ["v1"]


def test_the_place_of_a_sealed_duplicate_is_lost() -> None:
    """A follower can be submitted long after it was triggered, and must then be lost with the run that it follows."""

    async def scene(world: World) -> None:
        isolate(world, world.find_leader(), 40)
        world.forge.push()
        await trio.sleep(40)
        await world.settle()
        replica = world.swarm.machines["a"].replica
        [duplicate], state = [run for run in replica.runs.all if run.invalidation], replica.state
        assert not duplicate.awaits_seal(state.authority)
        awaited = replica.transitions.locate_run(duplicate).awaited
        assert [state.chains.get_state(ref, state.authority) for ref in awaited] == ["lost"]

    simulate(scene, "ci")


def test_a_woken_poller_does_not_replace_the_request_for_a_later_commit() -> None:
    async def scene(world: World) -> None:
        forge, leader = world.forge, world.find_leader()
        first, second = (forge.commit(forge.newest.refs[MAIN]) for _ in range(2))
        world.mirrors[leader.name].command_s = 1.0
        forge.set_pull_request(1, FORK, head=first)
        await world.wait_until(lambda: first in world.mirrors[leader.name]._parents)
        world.swarm.start(leader.pause, Pause(leader.name, 0, 55))
        forge.set_pull_request(1, FORK, head=second)
        await trio.sleep(120)
        runs = leader.replica.runs
        requests = [run for run in runs.all if world.checker.get_trigger(leader, run).commit == second]
        assert [runs.has_ended(run) for run in requests] == [False]

    simulate(scene, "ci")


def test_a_push_does_not_wait_behind_a_backlog() -> None:
    assert list_started(simulate(World.check_backlog, "ci"), "test") == ["v41"]


def test_a_push_that_waits_out_the_lag_of_the_forge_keeps_its_priority(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(world: World) -> None:
        await world.start_backlog()
        world.forge.push()
        await world.wait_until(lambda: bool(world.find_leader().replica.runs.all))
        world.forge.push()  # too soon after the previous one for the next poll to record it
        await trio.sleep(PUSH_DELAY_S_MAX)

    monkeypatch.setattr(recorder, "BACKLOG_S_MAX", 1.0)
    assert list_started(simulate(scene, "ci"), "test") == ["v41", "v42"]


def test_pushes_during_a_hold_get_their_runs_after_it() -> None:
    async def install(machine: Machine, version: int) -> None:
        machine.terminate(finish=True)
        await trio.sleep(4)
        machine.settings = replace(machine.settings, replica=replace(machine.settings.replica, version=version))
        machine.allow_start()
        await trio.sleep(4)

    async def scene(world: World) -> None:
        await install(world.swarm.machines["founder"], MEMBER_VERSION_MIN - 1)
        pushed.extend(world.forge.names[world.forge.push(ref)] for ref in (MAIN, TOPIC))
        await trio.sleep(10 * POLL_INTERVAL_S)
        assert not set(pushed) & set(list_started(world, "test"))
        await install(world.swarm.machines["founder"], VERSION)
        await world.settle()

    pushed = []
    world = simulate(scene, "ci")
    assert sorted(name for name in list_started(world, "test") if name in pushed) == sorted(pushed)


def test_a_rolling_upgrade_loses_and_repeats_nothing() -> None:
    pushed = []

    async def push_regularly(world: World) -> None:
        for number in range(9):
            pushed.append(world.forge.names[world.forge.push()])
            world.forge.push(f"{TOPIC}{number}")
            await trio.sleep(7)

    async def scene(world: World) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(push_regularly, world)
            for machine in world.swarm.machines.values():
                await trio.sleep(11)
                machine.terminate(finish=True)
                await trio.sleep(4)
                upgraded = replace(machine.settings.replica, version=VERSION)
                machine.settings = replace(machine.settings, replica=upgraded)
                machine.allow_start()
        await world.settle()

    members = [replace(member, version=MEMBER_VERSION_MIN) for member in MEMBERS]
    world = simulate(scene, "ci", "staging", members=members)
    assert list_started(world, "deploy")[-1] == "v17"
    assert [name for name in list_started(world, "test") if name in pushed] == pushed


def test_polling_continues_soon_after_the_poller_has_restarted() -> None:
    async def scene(world: World) -> None:
        leader = world.find_leader()
        leader.terminate(finish=True)
        await trio.sleep(4)
        leader.allow_start()
        await world.wait_until(lambda: leader.peer is not None and len(leader.replica.members.online) == 3)
        for _ in range(2):
            world.forge.push()
            await trio.sleep(7)
        await world.settle()

    assert list_started(simulate(scene, "ci"), "test") == ["v1", "v2"]


def _join_and_roll_back(is_ready: Callable[[Machine], bool], keep_s: float, joins_at_s: float) -> World:
    """A new member is cut off as soon as it `is_ready`, and is the first to see a force push."""

    async def scene(world: World) -> None:
        late, first = world.swarm.machines["late"], world.forge.push()
        world.forge.push(TOPIC)
        for _ in range(2):
            await trio.sleep(10)
            world.forge.push()
        await world.swarm.until(joins_at_s)
        await world.wait_until(lambda: late.peer is not None and is_ready(late), every_s=0.005)
        isolate(world, late, 10)
        await world.daemons["late"].add_repository()
        world.forge.on_change = world.daemons["late"].deliver
        world.forge.push(MAIN, first)
        await trio.sleep(60)

    members = (*MEMBERS, Member("late", labels=LABELS, joins_at_s=joins_at_s))
    return simulate(scene, "ci", "staging", members=[replace(item, keep_s=keep_s, known_s=30) for item in members])


def test_a_member_that_joins_after_pruning_continues_from_the_cursors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 20)
    world = _join_and_roll_back(lambda late: bool(late.replica.clock.horizon), 60, 240)
    assert list_started(world, "deploy") == ["v1", "v3", "v4", "v1"]
    assert sorted(list_started(world, "test")) == ["v1", "v1", "v2", "v3", "v4"]


def test_a_member_with_a_partial_snapshot_continues_from_the_cursors(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("EVENTS_MIN", 10), ("SIZE_RATIO_MIN", 0), ("ENDED_RUNS", 1)):
        monkeypatch.setattr(partial_snapshots, name, value)
    monkeypatch.setattr(event_streams, "PART_FRAMES", 1)
    monkeypatch.setattr(event_streams, "EVENTS_FRAME_BYTES", 1_000)
    world = _join_and_roll_back(lambda late: late.replica.state.is_partial and bool(late.replica.runs.all), 3600, 60)
    assert list_started(world, "deploy") == ["v1", "v3", "v4", "v1"]
    assert sorted(list_started(world, "test")) == ["v1", "v1", "v2", "v3", "v4"]


# Each invariant fails without its mechanism.


def test_without_the_wait_for_replicas_a_commit_is_deployed_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ChangeRecorder, "may_record", lambda *_, **__: True)
    with pytest.raises(CheckFailed, match="a deployment started twice"):
        simulate(_read_from_lagging_replicas, "staging")


def test_without_ref_groups_an_earlier_commit_is_deployed_last(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposals, "list_ref_groups", lambda *_: ())
    with pytest.raises(CheckFailed, match="after one of a later state"):
        simulate(_overtake_a_build, "staging", members=_IDLE_FOUNDER)


def test_without_the_place_of_the_followed_run_an_earlier_commit_is_deployed_last(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert list_started(simulate(_overtake_a_build, "ci", "follower", members=_IDLE_FOUNDER), "deploy") == ["v2"]
    monkeypatch.setattr(TransitionQueries, "locate_run", lambda *_: ForgeOrder())
    with pytest.raises(CheckFailed, match="after one of a later state"):
        simulate(_overtake_a_build, "ci", "follower", members=_IDLE_FOUNDER)


def test_without_the_wait_for_confirmation_two_runs_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ConfirmationGate, "holds", lambda *_: False)
    with pytest.raises(CheckFailed, match="a second run of an event started"):
        simulate(partial(_send_webhooks_to_all, pushes=30), "ci")  # only some pairs of runs are claimed in time


def test_without_confirmation_the_same_trigger_deploys_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(world: World) -> None:
        [other] = set(world.pollers) - {world.find_leader().name}
        isolate(world, world.swarm.machines[other], 20)
        world.forge.outages.append(Outage(404, 0, READY_S + 10, other))  # it sees the push after its deployment
        world.forge.push()
        await trio.sleep(50)

    monkeypatch.setattr(ChainIndex, "get_state", lambda *_: "confirmed")
    with pytest.raises(CheckFailed, match="started for the same trigger"):
        simulate(scene, "production")


def test_without_priorities_a_push_waits_behind_a_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recorder, "BACKLOG_S_MAX", float("inf"))
    with pytest.raises(CheckFailed, match="behind a backlog"):
        simulate(World.check_backlog, "ci")


def test_a_cursor_that_is_saved_before_its_runs_loses_the_newest_push(monkeypatch: pytest.MonkeyPatch) -> None:
    record = ChangeRecorder.record

    async def scene(world: World) -> None:
        async def crash_after_saving(self: ChangeRecorder, subject: str, state, runs=()) -> None:
            monkeypatch.setattr(ChangeRecorder, "record", record)
            await record(self, subject, state)
            await self.finish(has_errors=False)
            world.find_leader().kill()

        world.forge.push()
        monkeypatch.setattr(ChangeRecorder, "record", crash_after_saving)
        await trio.sleep(10)
        await world.settle()

    with pytest.raises(CheckFailed, match="the newest state has no run"):
        simulate(scene, "ci")
