"""Tests that clocks converge quickly, with a single sync request and without forks."""

import pytest

from coterie_protocols.identity import PeerId
from coterie_protocols.merkle_clock import MerkleClock
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import SyncRequest
from simulation.end import check_final_state
from simulation.faults import LoseTail, MessageLoss
from simulation.machine import WALL_MS_AT_START
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow


def make_members(count: int) -> list[Member]:
    return [Member("founder"), *(Member(f"m{number}") for number in range(1, count))]


def test_event_reaches_ten_machines_within_300_ms() -> None:
    seen: list[float] = []

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(10)
        swarm.submit("m3", independent_submit(swarm.blob("m3"), 1))
        while not all(machine.replica.state.runs for machine in swarm.machines.values()):
            await swarm.until(swarm.medium.now() + 0.001)
        seen.append(swarm.medium.now() - 10)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    Swarm(SwarmSettings(seed=1), make_members(10)).run(scenario)
    assert seen[0] < 0.3


def test_clocks_converge_without_gossip() -> None:
    async def scenario(swarm: Swarm) -> None:
        await swarm.until(20)
        swarm.submit("m2", independent_submit(swarm.blob("m2"), 3))
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    Swarm(SwarmSettings(seed=2), make_members(6), [MessageLoss(1.0)]).run(scenario)


@pytest.mark.parametrize("many", [1_000, *mark_nightly([10_000])])
def test_lagging_peer_catches_up_with_one_request(many: int) -> None:
    """This holds however many members it connects to at once, and with little overhead."""
    swarm = Swarm(SwarmSettings(seed=3), [*make_members(6), Member("late", joins_at_s=5)])
    _write_many(swarm, many)
    late = swarm.machines["late"].peer_id
    requests: list[bytes] = []
    received: list[int] = []

    def count(sender: PeerId, receiver: PeerId, data: bytes) -> None:
        if sender == late and isinstance(decode_frame_untrusted(data), SyncRequest):
            requests.append(data)
        if receiver == late:
            received.append(len(data))

    swarm.medium.on_frame = count

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        while swarm.describe_pending_work() is not None:
            await swarm.until(swarm.medium.now() + 0.1)
        assert swarm.machines["late"].replica.clock.count >= many
        assert swarm.medium.now() < 7

    swarm.run(scenario)
    assert len(requests) == 1
    assert sum(received) < 1.1 * sum(map(len, swarm.machines["late"].store.replay()))


def _write_many(swarm: Swarm, many: int) -> None:
    """Give all machines but the last a long shared history."""
    founder, *others = swarm.machines.values()
    clock = MerkleClock(founder.settings.coterie)
    clock.insert(founder.settings.founding[0])
    events = [clock.append(founder.settings.key, (), WALL_MS_AT_START) for _ in range(many)]
    for machine in (founder, *others[:-1]):
        machine.store.append(events)


def test_peer_fetches_its_lost_log_tail_before_writing() -> None:
    faults = [LoseTail("m1", at_s, 1.0, events=10) for at_s in (30.0, 45.0, 60.0)]

    async def scenario(swarm: Swarm) -> None:
        for at_s in range(10, 80, 4):
            await swarm.until(at_s)
            swarm.submit("m1", independent_submit(swarm.blob("m1"), 2))
        await swarm.wait_for_quiescence()
        check_final_state(swarm)
        forks = [seq for (_, seq), events in swarm.checkers.authored.items() if len(events) > 1]
        assert not forks

    Swarm(SwarmSettings(seed=4), make_members(4), faults).run(scenario)
