"""Tests placement by resources in a cluster of unequal machines."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import pytest

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.clock.placement import LargeInput
from coterie_protocols.resources import GIB, NO_RESOURCES, MachineStatus, Resources, parse_request
from coterie_protocols.stimuli import MachineMeasured
from simulation.runner import Attempt, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

START_S = 20.0
Jobs = Mapping[str, tuple[str, ...]]


def make_machine(cpus: int, memory_gib: int, gpus: int = 0, load_percent: int = 0) -> MachineStatus:
    total = Resources(1000 * cpus, memory_gib * GIB, 0, gpus)
    return MachineStatus(total, total, load_percent=load_percent)


def submit_jobs(swarm: Swarm, jobs: Jobs) -> None:
    tasks = tuple(TaskSpec(name, name, (), labels) for name, labels in jobs.items())
    swarm.submit("founder", replace(independent_submit(swarm.blob("founder"), 1), tasks=tasks))


def simulate(members: Sequence[Member], batches: Sequence[Jobs], seed: int = 1) -> list[Attempt]:
    """Submit one batch per second, and return the attempts once all have finished."""
    swarm = Swarm(SwarmSettings(seed=seed, work=Work(median_s=4.0, sigma=0.5, longest_s=10.0)), members)

    async def scenario(swarm: Swarm) -> None:
        for number, jobs in enumerate(batches):
            await swarm.until(START_S + number)
            submit_jobs(swarm, jobs)
        await swarm.until(START_S + len(batches))
        await swarm.wait_for_quiescence()

    swarm.run(scenario)
    assert {attempt.task for attempt in swarm.journal.attempts} == {name for jobs in batches for name in jobs}
    return swarm.journal.attempts


def list_concurrent(attempts: Sequence[Attempt], attempt: Attempt) -> list[Attempt]:
    """Return the attempts that were running on the same machine when `attempt` started, including itself."""
    local = (other for other in attempts if other.machine == attempt.machine)
    return [other for other in local if other.started_s <= attempt.started_s < (other.ended_s or 0.0)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_jobs_never_exceed_the_capacity_of_their_machine(seed: int) -> None:
    machines = {"founder": make_machine(16, 64), "workstation": make_machine(8, 32, 2), "laptop": make_machine(4, 8)}
    members = [Member(name, slots=6, machine=machine) for name, machine in machines.items()]
    members.append(Member("older", labels=frozenset({"legacy"})))  # announces no capacity
    kinds = [(), ("legacy",), ("cpu-2",), ("CPU-8", "memory-16gb"), ("gpu",), ("memory-48gb",), ("gpu-2", "cpu-0.5")]
    jobs = {f"job{number}": kinds[number % len(kinds)] for number in range(36)}
    attempts = simulate(members, [jobs], seed)
    for attempt in attempts:
        reserved = sum((parse_request(jobs[other.task]) for other in list_concurrent(attempts, attempt)), NO_RESOURCES)
        assert reserved.fits_in(machines.get(attempt.machine, MachineStatus()).total)
    assert {attempt.machine for attempt in attempts} == {*machines, "older"}


def test_stream_of_small_jobs_does_not_starve_a_large_one() -> None:
    batches: list[Jobs] = [{f"small{number}": ("cpu-1",)} for number in range(30)]
    batches[3] = {"large": ("cpu-8",)}
    attempts = simulate([Member("founder", slots=8, machine=make_machine(8, 8))], batches)
    assert [attempt.task for attempt in attempts].index("large") == 3


def test_explicit_label_matches_and_reserves_nothing() -> None:
    member = Member("founder", labels=frozenset({"gpu", "cpu-64"}), slots=3, machine=make_machine(2, 2, 1))
    attempts = simulate([member], [{f"job{number}": ("gpu", "cpu-64") for number in range(3)}])
    assert len(list_concurrent(attempts, attempts[-1])) == 3


def test_heavily_loaded_machine_yields_to_an_idle_one() -> None:
    members = [
        Member("founder", slots=8, machine=make_machine(8, 8, load_percent=300)),
        Member("idle", slots=16, machine=make_machine(8, 8)),
    ]
    attempts = simulate(members, [{f"job{number}": ()} for number in range(10)])
    assert {attempt.machine for attempt in attempts} == {"idle"}


def test_paused_machine_claims_nothing_until_the_pause_ends() -> None:
    machine = make_machine(2, 2)
    members = [Member("founder", slots=0), Member("laptop", machine=replace(machine, pause_reason="on battery"))]
    swarm = Swarm(SwarmSettings(seed=1), members)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(START_S)
        submit_jobs(swarm, {"job": ()})
        await swarm.until(2 * START_S)
        laptop, capacity = swarm.machines["laptop"], swarm.machines["founder"].replica.capacity
        assert not swarm.journal.attempts
        assert capacity.get_slots(laptop.replica.me) == 0
        assert capacity.get_pause_reason(laptop.replica.me) == "on battery"
        assert laptop.peer is not None
        await laptop.peer.deliver(MachineMeasured(machine))
        await swarm.wait_for_quiescence()

    swarm.run(scenario)
    assert [attempt.machine for attempt in swarm.journal.attempts] == ["laptop"]


@dataclass(frozen=True)
class Start:
    """The start of a job, and the reasons in its claim as the first member sees them."""

    machine: str
    waited_s: float
    reasons: tuple[str, ...]


def simulate_runs(
    members: Sequence[Member], holder: str = "", labels: tuple[str, ...] = (), count: int = 6
) -> list[Start]:
    """Submit single jobs, one after the other. If `holder` is set, they read a large blob that no other machine has."""
    swarm, starts = Swarm(SwarmSettings(seed=1, work=Work(median_s=1.0, sigma=0.0)), members), list[Start]()

    async def scenario(swarm: Swarm) -> None:
        op = replace(independent_submit(swarm.blob("founder"), 1), tasks=(TaskSpec("job", "job", (), labels),))
        if holder:
            op = replace(op, large_inputs=(LargeInput(swarm.blob(holder, b"cache"), GIB),))
        await swarm.until(START_S)
        for number in range(count):
            submitted_s = swarm.medium.now()
            swarm.submit("founder", op)
            await swarm.until(submitted_s + 5)
            [attempt] = swarm.journal.attempts[number:]  # the job started exactly once
            runs = swarm.machines["founder"].replica.runs
            placement = runs.get_task_state(runs.get(attempt.run), "job").claim.op.placement
            assert (placement.rank, placement.member_count) == (len(placement.passed_over) + 1, len(members))
            reasons = tuple(reason for _, reason in placement.passed_over)
            starts.append(Start(attempt.machine, attempt.started_s - submitted_s, reasons))

    swarm.run(scenario)
    return starts


def test_machine_that_has_a_large_input_claims_first() -> None:
    starts = simulate_runs([Member("founder"), Member("cold"), Member("warm")], holder="warm")
    assert {start.machine for start in starts} == {"warm"}
    [reason] = {reason for start in starts for reason in start.reasons}
    assert "already had" in reason


def test_large_input_that_no_candidate_has_delays_a_job_briefly() -> None:
    starts = simulate_runs([Member("founder", slots=0), Member("a"), Member("b")], holder="founder")
    assert all(1.0 <= start.waited_s < 1.5 for start in starts)


def test_only_candidate_does_not_wait_because_of_a_large_input() -> None:
    starts = simulate_runs([Member("founder", slots=0), Member("cold")], holder="founder")
    assert max(start.waited_s for start in starts) < 0.5


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (Member("other", machine=make_machine(1, 8)), "did not offer cpu-2"),
        (Member("other", slots=0, machine=make_machine(8, 8)), "was not accepting jobs"),
        (Member("other", machine=make_machine(8, 8, load_percent=400)), "was heavily loaded (4.0 per CPU)"),
        (Member("other", machine=replace(make_machine(8, 8), pause_reason="on battery")), "was paused: on battery"),
    ],
)
def test_claim_records_why_a_nearer_machine_was_passed_over(other: Member, expected: str) -> None:
    # The ranking depends on the run's ID, so it takes many runs for each machine to be the nearest in one.
    starts = simulate_runs([Member("founder", machine=make_machine(8, 8)), other], labels=("cpu-2",), count=20)
    assert {start.reasons for start in starts} == {(), (expected,)}
    assert max(start.waited_s for start in starts) < 0.5
