"""Tests that machines agree on which members are online despite lost connections."""

from collections import Counter
from collections.abc import Sequence

import pytest
import trio

from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import PROBE_FANOUT, Liveness
from coterie_protocols.replica.replica import SUSPICION_LEASE_FRACTIONS
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import Probe, ProbeAck
from simulation.faults import Crash, Fault, Partition, Slow
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_leases import attempts_after, holder
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

FAULT_AT_S = 40.0
POLL_INTERVAL_S = 0.1
LEASE_S = 12.0
DELAY_S = 0.1
"""An upper bound on the round-trip time without faults."""


def observe_liveness(
    subject: str, faults: Sequence[Fault], members: int, until_s: float, seed: int = 1
) -> tuple[dict[str, list[tuple[float, Liveness]]], Counter[PeerId]]:
    """Sample each peer's view of `subject` from the time of the fault, and count the probes that each one sent."""
    names = ["founder", *(f"m{number}" for number in range(1, members))]
    swarm = Swarm(SwarmSettings(seed=seed, lease_s=LEASE_S), [Member(name, slots=1) for name in names], faults)
    others = [machine for name, machine in swarm.machines.items() if name != subject]
    seen: dict[str, list[tuple[float, Liveness]]] = {machine.name: [] for machine in others}
    sent = Counter[PeerId]()
    check = swarm.medium.on_frame

    def count(sender: PeerId, receiver: PeerId, data: bytes) -> None:
        check(sender, receiver, data)
        message = decode_frame_untrusted(data)
        sent[sender] += isinstance(message, Probe | ProbeAck) and message.about != message.by

    swarm.medium.on_frame = count

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(FAULT_AT_S)
        while (now := swarm.medium.now()) < until_s:
            for machine in others:
                liveness = machine.replica.presence.get_liveness(swarm.machines[subject].peer_id)
                seen[machine.name].append((now, liveness))
            await trio.sleep(POLL_INTERVAL_S)

    swarm.run(scenario)
    return seen, sent


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 3))])
def test_partially_partitioned_member_stays_online(seed: int) -> None:
    half = frozenset(("m4", "m5", "m6", "m7"))
    cut = Partition(frozenset(("m1",)), half, FAULT_AT_S, FAULT_AT_S + 90.0)
    seen, sent = observe_liveness("m1", [cut], 8, FAULT_AT_S + 90.0, seed)
    assert len(sent) == 8  # it was probed and responded
    for name in half:
        samples = [liveness for _, liveness in seen[name]]
        assert "gone" not in samples
        assert samples.count("alive") > 0.9 * len(samples)


@pytest.mark.parametrize("seed", [0, *mark_nightly(range(1, 3))])
def test_crash_is_detected_by_all_within_the_bound(seed: int) -> None:
    seen, _ = observe_liveness("m1", [Crash("m1", FAULT_AT_S, down_s=500.0)], 8, FAULT_AT_S + 20.0, seed)
    detected_s = [
        min(at_s for at_s, liveness in samples if liveness == "gone") - FAULT_AT_S for samples in seen.values()
    ]
    shortest, longest = (share * LEASE_S for share in SUSPICION_LEASE_FRACTIONS)
    assert max(detected_s) <= longest + POLL_INTERVAL_S + DELAY_S
    assert (
        sorted(detected_s)[len(detected_s) // 2] <= shortest + POLL_INTERVAL_S + DELAY_S
    )  # most detect it at the earliest time


def test_probe_cost_per_peer_is_independent_of_cluster_size() -> None:
    for members in (6, 18):
        _, sent = observe_liveness("m1", [Crash("m1", FAULT_AT_S, down_s=500.0)], members, FAULT_AT_S + 20.0)
        assert sum(sent.values()) <= 2 * PROBE_FANOUT * (members - 1)


def test_delayed_peer_keeps_its_task() -> None:
    late = Slow(holder(), extra_s=4.0, from_s=25.0, to_s=45.0)
    (attempt,) = attempts_after(late, lease_s=LEASE_S)
    assert attempt.finished
