"""Tests that a source tree crosses a slow link once, and that jobs go where they can start first."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from itertools import product
from math import inf

import pytest
import trio

from coterie.node.transfer.blob_download import BlobDownload
from coterie_protocols.clock.ops import Artifact, Cache, TaskSpec
from coterie_protocols.clock.placement import ExpectedRead, LargeInput
from coterie_protocols.scheduling.blob_replication import BlobReplication
from simulation.faults import Crash, Fault, Pause, Slow
from simulation.memory_files import MemoryFiles
from simulation.runner import FakeRunner, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

START_S = 20.0
LATER_S = 70.0
TREE = bytes(4 * 1024**2)
COPY_S = 20.0
"""The time for one copy of the tree over a slow link."""
SERVER = frozenset({"server"})


def slow_link(machine: str) -> Slow:
    return Slow(machine, 0.02, 0.0, inf, bytes_per_s=len(TREE) / COPY_S)


def simulate(
    members: Sequence[Member],
    faults: Sequence[Fault],
    jobs: int = 1,
    labels: tuple[str, ...] = (),
    job_s: float = 1.0,
    *,
    is_cache: bool = False,
    until_s: float = 200,
) -> Swarm:
    """Submit jobs that read a large blob of the founder, and run until each has been started exactly once."""
    swarm = Swarm(SwarmSettings(seed=1, work=Work(median_s=job_s, sigma=0.0, longest_s=job_s)), members, faults)

    async def scenario(swarm: Swarm) -> None:
        blob, tasks = swarm.blob("founder", TREE), tuple(TaskSpec(f"j{n}", f"j{n}", (), labels) for n in range(jobs))
        op = replace(independent_submit(swarm.blob("founder"), 1), tasks=tasks, source=None if is_cache else blob)
        await swarm.until(START_S)
        swarm.submit("founder", replace(op, large_inputs=(LargeInput(blob, len(TREE)),)))
        while len(swarm.journal.attempts) < jobs and swarm.medium.now() < until_s:
            await swarm.until(swarm.medium.now() + 1)
        await swarm.until(swarm.medium.now() + 3)

    swarm.run(scenario)
    assert Counter(attempt.task for attempt in swarm.journal.attempts) == {f"j{n}": 1 for n in range(jobs)}
    return swarm


def count_copies(swarm: Swarm, *, sender: str = "", receiver: str = "") -> float:
    served = swarm.medium.served_bytes.items()
    return sum(size for names, size in served if names[0] == sender or names[1] == receiver) / len(TREE)


def list_starts(swarm: Swarm) -> list[tuple[str, float]]:
    return [(attempt.machine, attempt.started_s - START_S) for attempt in swarm.journal.attempts]


def test_tree_is_uploaded_once_and_only_to_machines_that_could_run_a_job() -> None:
    servers = [Member(name, labels=SERVER, slots=1) for name in ("a", "b", "c")]
    members = [Member("founder", slots=0), Member("idle", slots=0, labels=SERVER), Member("other"), *servers]
    swarm = simulate(members, [slow_link("founder")], jobs=3, labels=("server",), job_s=10.0)
    assert count_copies(swarm, sender="founder") < 1.05
    assert count_copies(swarm, receiver="idle") + count_copies(swarm, receiver="other") < 0.01
    assert {machine for machine, _ in list_starts(swarm)} == {"a", "b", "c"}
    assert max(waited_s for _, waited_s in list_starts(swarm)) < COPY_S + 4


@pytest.mark.parametrize("crash_s", [5.0, START_S + 5], ids=["offline before", "fails during its download"])
def test_run_survives_its_submitter_while_the_only_candidate_is_away(crash_s: float) -> None:
    members = [Member("founder", slots=0), Member("server", labels=SERVER), Member("a", slots=0), Member("b", slots=0)]
    submitter_leaves_s = START_S + 2 * COPY_S + 10
    crashes = [Crash("server", crash_s, submitter_leaves_s), Crash("founder", submitter_leaves_s, 1000.0)]
    swarm = simulate(members, [slow_link("founder"), *crashes], labels=("server",))
    assert list_starts(swarm)[0][1] > submitter_leaves_s - START_S
    assert count_copies(swarm, sender="founder") < 1.3


def test_nearby_machine_does_not_wait_for_a_distant_one() -> None:
    members = [Member("founder", slots=0), *(Member(name, slots=1) for name in ("near", "far1", "far2", "far3"))]
    [(machine, waited_s)] = list_starts(simulate(members, [slow_link(f"far{number}") for number in (1, 2, 3)]))
    assert machine == "near"
    assert waited_s < 3


@pytest.mark.parametrize("is_cache", [False, True], ids=["source tree", "cache"])
def test_short_jobs_wait_for_the_machine_that_has_their_input(is_cache: bool) -> None:
    members = [Member("founder", slots=2), Member("laptop", slots=4)]
    swarm = simulate(members, [replace(slow_link("laptop"), extra_s=0.05)], jobs=6, is_cache=is_cache)
    assert {machine for machine, _ in list_starts(swarm)} == {"founder"}


@pytest.mark.parametrize("is_cache", [False, True], ids=["source tree", "cache"])
def test_distant_machine_takes_a_job_if_the_wait_outlasts_the_transfer(is_cache: bool) -> None:
    members = [Member("founder", slots=1), Member("laptop", slots=1)]
    swarm = simulate(members, [slow_link("laptop")], jobs=2, job_s=100.0, is_cache=is_cache)
    assert dict(list_starts(swarm))["laptop"] < COPY_S + 2


def test_copies_are_shared_even_if_the_first_member_fails() -> None:
    servers = [Member(name, slots=1) for name in ("a", "b", "c", "d")]
    members = [Member("founder", slots=0), *servers]
    served = simulate(members, [slow_link("founder")]).medium.served_bytes
    first = max(servers, key=lambda server: served["founder", server.name]).name
    swarm = simulate(members, [slow_link("founder"), Crash(first, START_S + 2, 1000.0)])
    assert count_copies(swarm, sender="founder") < 1.3


def test_members_do_not_wait_for_a_congested_neighbor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BlobDownload, "count_missing_bytes", lambda self: len(TREE) - self.position)  # a chunk list
    members = [Member("founder", slots=0), Member("a", slots=1), Member("b", slots=1)]
    # With a job for each member, the result does not depend on which of them is nearer to a job.
    swarm = simulate(members, [slow_link("founder")], jobs=2)
    assert count_copies(swarm, sender="founder") < 1.05
    first = max("ab", key=lambda name: swarm.medium.served_bytes["founder", name])
    congested = Slow(first, 0.0, 0.0, inf, bytes_per_s=len(TREE) / (8 * COPY_S))
    [(machine, waited_s), _] = list_starts(simulate(members, [slow_link("founder"), congested], jobs=2, until_s=300))
    assert machine != first
    assert waited_s < 2 * COPY_S


@pytest.fixture
def passes_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make each job without needs save an artifact and a cache, and the other jobs download all artifacts."""
    run = FakeRunner.run

    async def run_with_files(self, task, log, report, store):
        result = await run(self, task, log, report, store)
        if task.task.startswith("build"):
            blob = store._blobs.put(TREE + task.task.encode())
            store.add_artifact(Artifact(task.task, blob, len(TREE)))
            if task.task == "build-cache":
                store.add_cache(Cache("key", "version", "scope", blob, len(TREE)))
        else:
            for artifact in store.list_artifacts():
                await store.fetch(artifact.blob)
        return result

    monkeypatch.setattr(FakeRunner, "run", run_with_files)
    monkeypatch.setattr(MemoryFiles, "get_path", lambda self, cid: None)


def simulate_pipeline(
    members: Sequence[Member], slow: str, builds: dict[str, str], labels=(), faults=(), **changes
) -> Swarm:
    """Run `builds`, each on a machine with the given label, and then three jobs that need them."""
    settings = SwarmSettings(seed=1, work=Work(median_s=1.0, sigma=0.0, longest_s=1.0))
    swarm = Swarm(settings, members, [replace(slow_link(slow), extra_s=0.05), *faults])
    tasks = [TaskSpec(job, job, (), (label,)) for job, label in builds.items()]
    tasks += [TaskSpec(f"test ({n})", "test", tuple(builds), labels) for n in range(3)]

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(START_S)
        swarm.submit("founder", replace(independent_submit(swarm.blob("founder"), 1), tasks=tuple(tasks), **changes))
        await swarm.until(START_S + 4 * COPY_S)

    swarm.run(scenario)
    assert len(swarm.journal.attempts) == len(tasks)
    return swarm


@pytest.mark.parametrize(
    ("kind", "pattern", "waits"), [("artifact", "build-*", True), ("cache", "key", True), ("artifacts", "key", False)]
)
def test_jobs_wait_only_for_the_results_that_they_read(
    passes_files: None, kind: str, pattern: str, waits: bool
) -> None:
    members = [Member("founder", slots=1, labels=SERVER), Member("laptop", slots=4)]
    swarm = simulate_pipeline(
        members, "laptop", {"build-cache": "server"}, reads=(ExpectedRead("test", kind, pattern),)
    )
    assert ("laptop" not in dict(list_starts(swarm))) == waits


def test_placement_examines_a_limited_number_of_files(passes_files: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie_protocols.scheduling.runs.run_files.EXAMINED_FILES_MAX", 1)  # the artifact comes first
    members, reads = (
        [Member("founder", slots=1, labels=SERVER), Member("laptop")],
        (ExpectedRead("test", "cache", "key"),),
    )
    assert "laptop" in dict(list_starts(simulate_pipeline(members, "laptop", {"build-cache": "server"}, reads=reads)))


def test_machines_with_parts_of_the_input_do_not_wait_for_each_other(passes_files: None) -> None:
    members = [Member("founder", slots=3, labels=SERVER), Member("laptop", slots=3, labels=frozenset({"far"}))]
    builds, reads = {"build-a": "server", "build-b": "far"}, (ExpectedRead("test", "artifacts", "*"),)
    assert list_starts(simulate_pipeline(members, "laptop", builds, reads=reads))[-1][1] < 4


def test_artifact_crosses_a_slow_link_once(passes_files: None) -> None:
    members = [Member("founder", labels=frozenset({"far"})), *(Member(name, labels=SERVER, slots=1) for name in "abc")]
    swarm = simulate_pipeline(members, "founder", {"build": "far"}, ("server",))
    assert all(count_copies(swarm, receiver=name) >= 1 for name in "abc")
    assert count_copies(swarm, sender="founder") < 1.05


@pytest.mark.parametrize("latency_s", [0.0, 0.2])
@pytest.mark.parametrize(
    ("fault", "lost_s"),
    [
        (Slow("founder", 0.0, 0.0, inf, bytes_per_s=len(TREE) / (8 * COPY_S)), 10.0),
        (Slow("founder", 0.0, START_S + 6, inf, bytes_per_s=len(TREE) / (8 * COPY_S)), 12.0),
        (Pause("founder", START_S + 6, 1000.0), 10.0),
    ],
    ids=["congested", "congested later", "frozen"],
)
def test_job_does_not_wait_for_a_backup_that_is_slower_than_the_producer(
    passes_files: None, monkeypatch: pytest.MonkeyPatch, fault: Fault, lost_s: float, latency_s: float
) -> None:
    stream, started_at = BlobDownload.stream, []

    def record_start(self, peers):
        started_at.append((trio.current_time(), peers[0]))
        return stream(self, peers)

    monkeypatch.setattr(BlobDownload, "stream", record_start)
    members = [
        Member("founder", slots=0),
        Member("laptop", labels=frozenset({"far"})),
        Member("a", labels=SERVER, slots=3),
    ]
    faults = [Slow("laptop", latency_s, 0.0, inf), fault]
    swarm = simulate_pipeline(members, "laptop", {"build": "far"}, ("server",), faults)
    assert 1 <= swarm.medium.served_bytes["laptop", "a"] / len(TREE) < 1.1
    [switched_at] = (at for at, peer in started_at if peer == swarm.machines["laptop"].peer_id)
    assert switched_at - START_S < lost_s


@pytest.mark.parametrize(
    "fault",
    [Crash("founder", START_S + 4, 1000.0), Pause("founder", START_S + 4, 1000.0), Slow("founder", 0.2, 0.0, inf)],
    ids=["killed", "frozen", "distant"],
)
def test_jobs_share_one_download_without_a_nearby_backup(passes_files: None, fault: Fault) -> None:
    servers = (Member(name, labels=SERVER, slots=1) for name in "abc")
    members = [Member("founder", slots=0), Member("laptop", labels=frozenset({"far"})), *servers]
    swarm = simulate_pipeline(members, "laptop", {"build": "far"}, ("server",), [fault])
    assert all(count_copies(swarm, receiver=name) >= 1 for name in "abc")
    assert sum(swarm.medium.served_bytes["laptop", name] for name in "abc") < 1.3 * len(TREE)


@pytest.mark.parametrize("build", ["build", "build-cache"])
@pytest.mark.parametrize("absent", ["a", "b", "ab"])
def test_returning_member_makes_a_backup_only_if_there_is_none(passes_files: None, build: str, absent: str) -> None:
    members = [Member("founder", labels=SERVER), Member("a"), Member("b")]
    faults = [Crash(name, 5.0, 65.0 + 10 * index) for index, name in enumerate(absent)]
    swarm = Swarm(SwarmSettings(seed=1, work=Work(median_s=1.0, sigma=0.0, longest_s=1.0)), members, faults)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(55.0)
        op = independent_submit(swarm.blob("founder"), 1)
        swarm.submit("founder", replace(op, tasks=(TaskSpec(build, build, (), ("server",)),)))
        await swarm.until(110.0)

    swarm.run(scenario)
    assert sorted(round(count_copies(swarm, receiver=name)) for name in "ab") == [0, 1]


def simulate_later_runs(
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
    delays_s: dict[str, float],
    faults: Sequence[Fault] = (),
    latency_s: float = 0.05,
) -> tuple[Swarm, dict[str, float]]:
    """Read a file that only distant members have, in one run per reader. Also return how long each fetch took."""
    run, builds, took_s = FakeRunner.run, [], {}

    async def run_with_file(self, task, log, report, store):
        if task.task == "build":
            builds.append(task.run)
            blob = store._blobs.put(TREE)
            if kind == "cache":
                store.add_cache(Cache("key", "version", "scope", blob, len(TREE)))
            else:
                store.add_artifact(Artifact("name", blob, len(TREE)))
        else:
            await trio.sleep(delays_s[task.task])
            [file] = store.list_caches() if kind == "cache" else store.list_run_artifacts(builds[0])
            started_at = trio.current_time()
            await store.fetch(file.blob)
            took_s[task.task] = trio.current_time() - started_at
        return await run(self, task, log, report, store)

    monkeypatch.setattr(FakeRunner, "run", run_with_file)
    monkeypatch.setattr(MemoryFiles, "get_path", lambda self, cid: None)
    select = BlobReplication._select_result_blobs

    def select_on_founder(self, event, op, *arguments, **options):
        is_founder = self.candidates.me == swarm.machines["founder"].peer_id
        blobs = (*select(self, event, op, *arguments, **options), *(cache.blob for cache in op.caches))
        return blobs if is_founder else ()

    monkeypatch.setattr(BlobReplication, "_select_result_blobs", select_on_founder)
    members = [Member(name, labels=frozenset({name})) for name in ("founder", "laptop", *"abc")]
    links = [replace(slow_link(name), extra_s=latency_s) for name in ("founder", "laptop")]
    swarm = Swarm(SwarmSettings(seed=1, work=Work(median_s=1.0, sigma=0.0, longest_s=1.0)), members, [*links, *faults])

    async def scenario(swarm: Swarm) -> None:
        for at_s, job, label in ((START_S, "build", "laptop"), *((LATER_S, name, name) for name in delays_s)):
            await swarm.until(at_s)
            op = independent_submit(swarm.blob("founder"), 1)
            swarm.submit("founder", replace(op, tasks=(TaskSpec(job, job, (), (label,)),)))
        await swarm.until(LATER_S + 3 * COPY_S)

    swarm.run(scenario)
    return swarm, took_s


def count_distant_copies(swarm: Swarm) -> float:
    return sum(swarm.medium.served_bytes[pair] for pair in product(("founder", "laptop"), "abc")) / len(TREE)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["cache", "artifact"])
@pytest.mark.parametrize("delays_s", [(0, 0, 0), (0, 0.9, 1.8), (1.8, 0.9, 0), (0, 5, 10), (10, 5, 0)], ids=str)
def test_runs_share_one_download_of_an_earlier_file(monkeypatch: pytest.MonkeyPatch, kind: str, delays_s) -> None:
    swarm, took_s = simulate_later_runs(monkeypatch, kind, dict(zip("abc", delays_s, strict=True)))
    assert count_distant_copies(swarm) < 1.3
    assert all(took_s[name] < COPY_S + 4 for name in "abc")


@pytest.mark.parametrize("delays_s", [(0, 0, 0), (0, 5, 10)], ids=str)
def test_download_over_a_slow_link_with_low_latency_is_shared(monkeypatch: pytest.MonkeyPatch, delays_s) -> None:
    swarm, took_s = simulate_later_runs(monkeypatch, "cache", dict(zip("abc", delays_s, strict=True)), latency_s=0.0)
    sent = (sum(swarm.medium.served_bytes[holder, name] for name in "abc") for holder in ("founder", "laptop"))
    samples, download = sorted(size / len(TREE) for size in sent)
    assert download < 1.3
    assert samples < 0.3  # all that the other holder sends over its own link
    assert len(took_s) == 3


@pytest.mark.slow
def test_download_from_the_backup_is_shared(monkeypatch: pytest.MonkeyPatch) -> None:
    faults = [Crash("laptop", LATER_S - 1, 1000.0)]
    swarm, took_s = simulate_later_runs(monkeypatch, "cache", dict.fromkeys("abc", 0.0), faults)
    assert count_distant_copies(swarm) < 1.3
    assert len(took_s) == 3


@pytest.mark.parametrize("fault", [Crash, Pause])
@pytest.mark.parametrize("first", "abc")
def test_one_member_takes_over_a_shared_download(monkeypatch: pytest.MonkeyPatch, first: str, fault) -> None:
    delays_s = dict.fromkeys("abc", 2.0) | {first: 0.0}
    swarm, took_s = simulate_later_runs(monkeypatch, "cache", delays_s, [fault(first, LATER_S + 5, 1000.0)])
    assert count_distant_copies(swarm) < 1.3 + 5 / COPY_S  # what the first member received is lost
    assert all(took_s[name] < COPY_S + 10 for name in "abc" if name != first)


def test_idle_and_frozen_members_barely_delay_a_download(monkeypatch: pytest.MonkeyPatch) -> None:
    _, took_s = simulate_later_runs(monkeypatch, "cache", {"a": 2.0}, [Pause("b", LATER_S + 1, 1000.0)])
    assert took_s["a"] < COPY_S + 2
