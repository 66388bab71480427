"""Tests that idle members exchange short heartbeats, and that these detect failures and changes as announcements do."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import cache

import pytest

from coterie_protocols.identity import PeerId
from coterie_protocols.resources import GIB, MachineStatus, Resources
from coterie_protocols.stimuli import MachineMeasured
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN
from simulation.faults import Crash, Fault, MessageLoss, Partition, Pause
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_liveness import FAULT_AT_S, LEASE_S, observe_liveness
from simulation.test_workers import HolderRecorder, get_holders_at

IDLE_FROM_S = 100.0
SAMPLE_S = 300.0
INTERVAL_S_MAX = 12.1
MEMBERS = [Member("founder"), Member("a"), Member("b")]


def count_idle_messages(
    members: Sequence[Member], faults: Sequence[Fault] = (), *, polls: bool = False
) -> Counter[str]:
    """Count the frames of each kind and the gossip messages of an idle coterie, whose members must all stay alive."""
    is_mixed = any(member.version < MEMBER_VERSION_MIN for member in members)  # such a member could not join
    swarm, counts = Swarm(SwarmSettings(seed=1, acquainted=is_mixed), members, faults), Counter[str]()
    if polls:
        HolderRecorder(swarm)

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
        ([*MEMBERS[:2], Member("b", version=MEMBER_VERSION_MIN - 1)], []),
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


def test_holder_of_a_singleton_task_renews_its_lease_with_heartbeats() -> None:
    counts = count_idle_messages(MEMBERS, polls=True)
    assert counts["gossip"] == 0
    assert counts.pop("Heartbeat") == pytest.approx(2 * 2 * SAMPLE_S / 10 + 2 * SAMPLE_S / (LEASE_S / 4), rel=0.1)
    assert counts.total() <= 20


@cache
def record_holders(*faults: Fault) -> HolderRecorder:
    swarm = Swarm(SwarmSettings(seed=1, lease_s=LEASE_S), MEMBERS, faults)
    recorder = HolderRecorder(swarm)
    swarm.run(lambda swarm: swarm.until(2 * IDLE_FROM_S))
    return recorder


@pytest.mark.parametrize("one_way", [False, True])
def test_lease_outlasts_a_connection_that_fails_unnoticed(one_way: bool) -> None:
    (holder,) = get_holders_at(record_holders(), IDLE_FROM_S)
    other = next(member.name for member in MEMBERS if member.name != holder)
    cut = Partition(frozenset({holder}), frozenset({other}), IDLE_FROM_S, 1000.0, one_way, notice_s=500.0)
    assert [at_s for at_s, _ in record_holders(cut).changes if IDLE_FROM_S < at_s < 2 * IDLE_FROM_S] == []


def test_singleton_task_of_a_frozen_member_moves_when_its_lease_expires() -> None:
    (holder,) = get_holders_at(record_holders(), IDLE_FROM_S)
    changes = record_holders(Crash(holder, IDLE_FROM_S, 500.0, notice_s=500.0)).changes
    moved_s = next(at_s for at_s, holders in changes if at_s > IDLE_FROM_S and holders)
    assert LEASE_S <= moved_s - IDLE_FROM_S <= 1.25 * LEASE_S + 1
