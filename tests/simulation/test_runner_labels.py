"""Tests which machines run the jobs of hosted runners, in a cluster of several architectures and releases."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.runner_labels import mark_explicit
from simulation.faults import Crash, Fault
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

SUBMIT_S = 60.0
BACK_S = 150.0
COMMON = frozenset({"self-hosted", "linux", "ubuntu-latest", "ubuntu-24.04"})
X64 = COMMON | {"x64"}
ARM = COMMON | {"arm64", "ubuntu-24.04-arm"}


def simulate(members: Sequence[Member], *labels: str, faults: Sequence[Fault] = ()) -> Swarm:
    """Submit eight jobs on the last member, and wait until they have finished and all members agree."""
    swarm = Swarm(SwarmSettings(seed=1, work=Work(median_s=2.0, sigma=0.5, longest_s=4.0)), members, faults)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(SUBMIT_S)
        tasks = tuple(TaskSpec(f"job{number}", f"job{number}", (), labels) for number in range(8))
        swarm.submit(members[-1].name, replace(independent_submit(swarm.blob(members[-1].name), 1), tasks=tasks))
        await swarm.until(BACK_S if faults else SUBMIT_S + 1)
        await swarm.wait_for_quiescence()

    swarm.run(scenario)
    assert len(swarm.journal.attempts) == 8
    return swarm


def list_machines(swarm: Swarm) -> set[str]:
    return {attempt.machine for attempt in swarm.journal.attempts}


@pytest.mark.parametrize(
    ("other", "labels", "expected"),
    [
        (Member("x64", labels=X64), ("ubuntu-latest",), {"x64"}),
        (Member("x64", labels=X64), ("depot-ubuntu-24.04-8",), {"x64"}),
        (Member("x64", labels=X64), ("blacksmith-4vcpu-ubuntu-2404-arm",), {"founder"}),
        (Member("x64", labels=X64), ("ubuntu-latest", "arm64"), {"founder"}),
        (Member("x64", labels=X64 - {"ubuntu-latest"}), ("ubuntu-latest",), {"founder"}),
        (Member("x64", labels=X64, slots=0), ("ubuntu-latest",), {"founder"}),
        (Member("x64", labels=X64, roles=("submit",)), ("ubuntu-latest",), {"founder"}),
        (Member("x64", labels=X64 | {"ubicloud-arm"}), ("ubicloud-arm",), {"x64"}),
    ],
)
def test_labels_select_the_architecture(other: Member, labels: tuple[str, ...], expected: set[str]) -> None:
    assert list_machines(simulate([Member("founder", labels=ARM), other], *labels)) == expected


def test_the_owner_can_set_an_x64_label_on_another_architecture() -> None:
    members = [Member("founder", labels=X64), Member("arm", labels=ARM.union(mark_explicit(["ubuntu-latest"])))]
    assert list_machines(simulate(members, "ubuntu-latest")) == {"founder", "arm"}
    assert list_machines(simulate(members, "ubuntu-24.04")) == {"founder"}


@pytest.mark.parametrize(
    ("founder", "expected"),
    [
        (Member("founder", labels=X64), "founder"),
        (Member("founder", labels=X64, slots=0), "arm"),
        (Member("founder", labels=ARM), "arm"),
    ],
)
def test_an_offline_member_counts_after_a_restart(founder: Member, expected: str) -> None:
    faults = [Crash("founder", at_s=30.0, down_s=BACK_S - 30.0), Crash("arm", at_s=35.0, down_s=5.0)]
    swarm = simulate([founder, Member("arm", labels=ARM)], "ubuntu-latest", faults=faults)
    assert list_machines(swarm) == {expected}
    assert all((attempt.started_s < BACK_S) == (expected == "arm") for attempt in swarm.journal.attempts)
