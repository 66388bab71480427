"""Tests that idle members exchange short heartbeats, and that these detect failures and changes as announcements do."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import pytest

from coterie_protocols.identity import PeerId
from coterie_protocols.resources import GIB, MachineStatus, Resources
from coterie_protocols.stimuli import MachineMeasured
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import FINALITY_VERSION
from simulation.faults import Fault, MessageLoss, Partition, Pause
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_liveness import FAULT_AT_S, LEASE_S, observe_liveness

IDLE_FROM_S = 100.0
SAMPLE_S = 300.0
INTERVAL_S_MAX = 12.1
MEMBERS = [Member("founder"), Member("a"), Member("b")]


def count_idle_messages(members: Sequence[Member], faults: Sequence[Fault] = ()) -> Counter[str]:
    """Count the frames of each kind and the gossip messages of an idle coterie, whose members must all stay alive."""
    swarm, counts = Swarm(SwarmSettings(seed=1), members, faults), Counter[str]()

    def count(sender: PeerId, receiver: PeerId, data: bytes) -> None:
        counts[type(decode_frame_untrusted(data)).__name__] += 1

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(IDLE_FROM_S)
        swarm.medium.on_frame, swarm.medium.gossip_count = count, 0
        for second in range(int(SAMPLE_S)):
            await swarm.until(IDLE_FROM_S + second + 1)
            for one in swarm.machines.values():
                others = (other.peer_id for other in swarm.machines.values() if other is not one)
                assert set(map(one.replica.presence.get_liveness, others)) == {"alive"}
        counts["gossip"] = swarm.medium.gossip_count

    swarm.run(scenario)
    return counts


def test_idle_members_send_little_more_than_heartbeats() -> None:
    counts = count_idle_messages(MEMBERS)
    assert counts.pop("Heartbeat") == pytest.approx(3 * 2 * SAMPLE_S / 10, rel=0.1)
    assert counts["gossip"] == 0
    assert counts.total() <= 20


@pytest.mark.parametrize(
    ("members", "faults"),
    [
        ([*MEMBERS[:2], Member("b", version=FINALITY_VERSION)], []),
        (MEMBERS, [Partition(frozenset({"a"}), frozenset({"b"}), 60.0, 1000.0)]),
    ],
    ids=["an older release", "no full mesh"],
)
def test_announcements_continue_where_heartbeats_would_not_arrive(members: list[Member], faults: list[Fault]) -> None:
    counts = count_idle_messages(members, faults)
    assert counts["gossip"] >= 2 * SAMPLE_S / INTERVAL_S_MAX
    assert counts["Heartbeat"] <= (0 if faults else 2 * SAMPLE_S / 8)  # the simulated older member still sends them


def test_frozen_idle_member_is_detected_within_the_bound() -> None:
    seen, _ = observe_liveness("m1", [Pause("m1", FAULT_AT_S, for_s=100.0)], 3, FAULT_AT_S + 25.0 + LEASE_S / 2 + 1)
    assert [samples[-1][1] for samples in seen.values()] == ["gone", "gone"]


def test_load_and_status_arrive_with_the_next_heartbeats_even_if_gossip_is_lost() -> None:
    total = Resources(2000, GIB, 50 * GIB)
    machine = MachineStatus(total, total)
    swarm = Swarm(SwarmSettings(seed=1), [Member("founder"), Member("a", machine=machine)], [MessageLoss(1.0, 60.0)])

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(IDLE_FROM_S)
        sender, presence = swarm.machines["a"], swarm.machines["founder"].replica.presence
        assert sender.peer is not None
        for changed, intervals in (
            (replace(machine, load_percent=300), 1),
            (replace(machine, total=replace(total, disk=GIB)), 2),  # the first announcement is lost
        ):
            await sender.peer.deliver(MachineMeasured(changed))
            await swarm.until(swarm.medium.now() + intervals * INTERVAL_S_MAX)
            announcement = presence.get_status(sender.peer_id).announcement
            assert announcement is not None
            assert announcement.machine == changed

    swarm.run(scenario)


def test_small_changes_in_load_and_disk_space_cause_no_announcement() -> None:
    total = Resources(2000, GIB, 50 * GIB)
    swarm = Swarm(SwarmSettings(seed=1), [Member("founder"), Member("a", machine=MachineStatus(total, total))])

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(IDLE_FROM_S)
        swarm.medium.gossip_count, peer, less = 0, swarm.machines["a"].peer, replace(total, disk=49 * GIB)
        assert peer is not None
        await peer.deliver(MachineMeasured(MachineStatus(less, less, load_percent=20)))
        await swarm.until(IDLE_FROM_S + 2 * INTERVAL_S_MAX)
        assert swarm.medium.gossip_count == 0

    swarm.run(scenario)
