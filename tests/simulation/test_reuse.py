"""A job is reused only if a final, recent and trusted result has its inputs, and all members agree on that."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import Final
from unittest.mock import AsyncMock

import pytest
import trio

from coterie.cluster.runs.reuse import ResultFinder, prefer_providers
from coterie_protocols.clock.ops import Cache, Rerun, RunFacts, RunId, Submit, TaskSpec
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.scheduling.runs import reuse
from coterie_protocols.scheduling.runs.reruns import to_task_result
from coterie_protocols.scheduling.runs.reuse import Demand, digest_cache
from coterie_protocols.stimuli import TaskResult
from simulation import machine as machine_module
from simulation.checkers import CheckFailed, require
from simulation.end import check_final_state
from simulation.faults import Crash, Duplicate, Fault, MessageLoss, Partition, Pause
from simulation.runner import FakeRunner, Work
from simulation.swarm import Member, Swarm, SwarmSettings
from support.nightly import mark_nightly
from support.oidc_harness import FETCHED, REPOSITORY, build_notes

AGE_S_MAX: Final = 60
MAIN, PULL = "refs/heads/main", "refs/pull/1/merge"
BRANCH_CACHE: Final = Cache("deps", "1", PULL, Cid("of the branch"), 1)
WORKERS: Final = ("founder", "a", "b")


@dataclass(frozen=True)
class Job:
    """What is true of a run's job `test`, whatever the members record about it."""

    ref: str = MAIN
    event: str = "push"
    action_commit: str = "1"
    is_fork: bool = False
    is_trial: bool = False
    is_rerun: bool = False
    restores_branch_cache: bool = False
    saves_cache: bool = False
    feeds_deployment: bool = False
    gates_deployment: bool = False
    has_privileged_follower: bool = False
    has_slow_sibling: bool = False
    depends_on_machine: bool = False
    fails_untraced: bool = False
    label: str = "any"
    delay_s: float = 10.0
    tree: str = ""


TESTED: Final = Job(PULL, "pull_request", delay_s=0)
HISTORIES: Final = {
    "merge": (TESTED, Job()),
    "moved action": (TESTED, Job(action_commit="2")),
    "fork": (replace(TESTED, is_fork=True), Job()),
    "trial": (replace(TESTED, is_trial=True), Job()),
    "poisoned cache": (replace(TESTED, restores_branch_cache=True), Job()),
    "missing cache": (replace(TESTED, saves_cache=True), Job()),
    "deployment": (TESTED, Job(feeds_deployment=True)),
    "gate": (TESTED, Job(gates_deployment=True)),
    "follower": (TESTED, Job(has_privileged_follower=True)),
    "provisional": (replace(TESTED, has_slow_sibling=True), Job()),
    "dispatch": (TESTED, Job(event="workflow_dispatch")),
    "failed schedule": (TESTED, Job(event="schedule", fails_untraced=True), Job()),
    "failed debug run": (TESTED, Job(is_rerun=True, fails_untraced=True), Job()),
    "recovered schedule": (Job(event="schedule", fails_untraced=True, delay_s=0), Job(PULL, "pull_request"), Job()),
    "rerun": (TESTED, Job(is_rerun=True)),
    "chain": (TESTED, Job(delay_s=AGE_S_MAX * 2 / 3), Job(delay_s=AGE_S_MAX * 2 / 3)),
    "other machine": (replace(TESTED, label="a"), Job(label="b")),
}
DIFFERENT_MACHINES: Final = {
    f"platform {number}": (replace(TESTED, depends_on_machine=True), Job(depends_on_machine=True))
    for number in range(6)
}


@dataclass
class World:
    swarm: Swarm
    jobs: list[Job] = field(default_factory=list[Job])
    ended_s: dict[RunId, tuple[Job, str, float]] = field(default_factory=dict[RunId, tuple[Job, str, float]])
    reused: list[str] = field(default_factory=list[str])
    violations: list[str] = field(default_factory=list[str])

    async def play(self, tree: str) -> None:
        founder, previous = self.swarm.machines["founder"], RunId("")
        for job in (replace(job, tree=tree) for job in (HISTORIES | DIFFERENT_MACHINES)[tree]):
            await trio.sleep(job.delay_s)
            self.jobs.append(job)
            provenance = replace(FETCHED, tree="" if job.event == "schedule" else tree, is_fork=job.is_fork)
            file = f"{tree}.yml" if "schedule" in tree else "ci.yml"  # its failure counts for every tree
            facts = RunFacts(REPOSITORY.name, job.ref, workflow=file, provenance=provenance, is_trial=job.is_trial)
            names = ("test", "slow") if job.has_slow_sibling else ("test",)
            tasks = tuple(TaskSpec(name, name, (), (job.label,)) for name in names)
            inputs, rerun = {"job": str(len(self.jobs) - 1)}, Rerun(previous, 2) if job.is_rerun else None
            op = Submit("ci", job.event, self.swarm.blob("founder"), None, inputs, 3.0, "job", "normal", 0, tasks)
            assert founder.peer is not None
            previous = await founder.peer.node.submit(
                prefer_providers(replace(op, facts=facts, rerun=rerun), founder.replica)
            )

    def check_reuse(self, name: str, job: Job, source: RunId) -> None:
        """The invariant."""
        replica, (original, ran_on, ended_s) = self.swarm.machines[name].replica, self.ended_s[source]
        rules = {
            "same inputs": (original.tree, original.action_commit) == (job.tree, job.action_commit),
            "final": replica.finality.get_state(replica.runs.get(source)) == "final",
            "recent": self.swarm.medium.now() - ended_s <= AGE_S_MAX,
            "trusted": not (original.is_fork or original.is_trial),
            "restorable": not original.restores_branch_cache,
            "saved": not original.saves_cache,
            "unprivileged": not (job.feeds_deployment or job.gates_deployment or job.has_privileged_follower),
            "automatic": job.event in ("push", "pull_request") and not job.is_rerun,
            "eligible machine": job.label in ("any", ran_on),
        }
        self.violations += [f"{rule} ({job.event} of {job.tree})" for rule, holds in rules.items() if not holds]
        self.reused.append(job.tree)

    def build_runner(self, name: str, *arguments) -> FakeRunner:
        world = self

        class ReusingRunner(FakeRunner):
            async def run(self, task: StartTask, log, report, store) -> TaskResult:
                machine, job = world.swarm.machines[name], world.jobs[int(task.inputs["job"])]
                if task.task == "slow":
                    await trio.sleep(AGE_S_MAX / 2)
                    return await super().run(task, log, report, store)

                async def probe(_: str) -> str:
                    await trio.sleep(0.1)
                    return job.action_commit

                inputs = {"tree": job.tree, "platform": name if job.depends_on_machine else ""}
                demand = Demand(inputs, output_reader="deploy" if job.feeds_deployment else "")
                demand = replace(demand, gated="deploy" if job.gates_deployment else "")
                find_follower = AsyncMock(return_value="deploy" if job.has_privileged_follower else "")
                lookup = ResultFinder(machine.replica, machine.blob_fetcher, machine.wall_ms, find_follower).open(task)
                if lookup and (match := (await lookup.find(demand, probe)).match):
                    world.check_reuse(name, job, match.run)
                    return replace(to_task_result(match.done), reuse=ReuseRecord("reused", match.run))
                result = await super().run(task, log, report, store)
                if job.fails_untraced:
                    return replace(result, status="failure", reuse=ReuseRecord("ran"))
                if job.saves_cache:
                    store.add_cache(replace(BRANCH_CACHE, blob=task.plan))
                world.ended_s[task.run] = job, name, world.swarm.medium.now()
                record = ReuseRecord(
                    "ran",
                    inputs={**demand.inputs, "action": job.action_commit},
                    restored=(digest_cache(BRANCH_CACHE),) if job.restores_branch_cache else (),
                )
                return replace(result, reuse=record)

        return ReusingRunner(name, *arguments)


def simulate(patch: pytest.MonkeyPatch, trees=tuple(HISTORIES), seed=0, faults=(), others=()) -> list[str]:
    """Play the histories concurrently, and return the trees of the reused jobs. Raise CheckFailed on a violation."""
    members = [Member(name, labels=frozenset({"any", name}), slots=8) for name in WORKERS]
    world = World(Swarm(SwarmSettings(seed=seed, work=Work(sigma=0), acquainted=True), [*members, *others], faults))
    patch.setattr(machine_module, "FakeRunner", world.build_runner)
    patch.setattr(reuse, "AGE_MS_MAX", 1000 * AGE_S_MAX)

    async def scene(swarm: Swarm) -> None:
        await swarm.until(5.0)
        founder = swarm.machines["founder"]
        for note in build_notes(founder.peer_id, replace(REPOSITORY, reuse_results="true"))[:2]:
            await founder.peer.node.write_notes(note.topic, note.entries)
        async with trio.open_nursery() as nursery:
            for tree in trees:
                nursery.start_soon(world.play, tree)
        await swarm.wait_for_quiescence()
        require(not world.violations, "swarm", f"reused without being: {world.violations}")
        check_final_state(swarm)
        for run in founder.replica.runs.all:
            replicas = [swarm.machines[name].replica.runs for name in WORKERS]
            record, *copies = (runs.get_result(runs.get(run.id), "test").op.reuse for runs in replicas)
            assert all(copy == record for copy in copies)
            assert faults or (record.state == "reused") != bool(swarm.journal.of(run.id, "test"))

    world.swarm.run(scene)
    return sorted(world.reused)


@pytest.mark.slow
def test_only_the_identical_jobs_are_reused(monkeypatch: pytest.MonkeyPatch) -> None:
    assert simulate(monkeypatch) == ["chain", "merge", "recovered schedule"]


@pytest.mark.slow
def test_a_job_goes_to_the_machine_that_can_reuse_it(monkeypatch: pytest.MonkeyPatch) -> None:
    assert simulate(monkeypatch, tuple(DIFFERENT_MACHINES)) == sorted(DIFFERENT_MACHINES)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 22, *mark_nightly(seed for seed in range(1, 30) if seed != 22)])
def test_members_agree_despite_faults(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    rng = Random(seed)
    cut_s = rng.uniform(5, 16)
    faults: list[Fault] = [
        MessageLoss(0.2, 0, 60),
        Duplicate(0.2, 0, 60),
        Partition(frozenset({"a"}), frozenset({"founder", "b"}), cut_s, cut_s + rng.choice((2, 20, 50))),
        rng.choice((Crash, Pause))("b", rng.uniform(5, 45), rng.choice((1.0, 20.0))),
    ]
    simulate(monkeypatch, seed=seed, faults=faults)


@pytest.mark.parametrize(
    ("owner", "rule", "replacement", "tree"),
    [
        (reuse, "is_recent", True, "chain"),
        (reuse, "can_restore", True, "poisoned cache"),
        (reuse, "has_saved_caches", True, "missing cache"),
        (reuse, "find_reader", "", "deployment"),
        (reuse, "find_run_obstacle", "", "fork"),
        (reuse, "find_trigger_obstacle", "", "rerun"),
        (ResultFinder, "find_finality_obstacle", "", "provisional"),
        (ResultFinder, "find_machine_obstacle", "", "other machine"),
    ],
)
def test_the_invariant_fails_without_a_rule(
    monkeypatch: pytest.MonkeyPatch, owner: object, rule: str, replacement: object, tree: str
) -> None:
    removed: Callable[..., object] = lambda *_: replacement  # noqa: E731
    monkeypatch.setattr(owner, rule, removed)
    with pytest.raises(CheckFailed, match="reused without being"):
        simulate(monkeypatch, [tree])
