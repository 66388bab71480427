"""Protected jobs whose `if` is false. `simulation.finality` checks the invariants at every step."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from random import Random

import pytest
import trio

from coterie.cluster.view_builders import build_run_view
from coterie_protocols.clock.decisions import Decision, Grant
from coterie_protocols.clock.ops import RunId, TaskSpec
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import TryLater
from coterie_protocols.scheduling.claims.conditions import EVALUATION_RETRY_S, Conditions
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.stimuli import TaskResult
from simulation.deployments import BUILD, DEPLOY, build_submit
from simulation.faults import Crash, Fault
from simulation.runner import FakeRunner, Work
from simulation.scenario import FAULT_PERIOD_S, random_faults
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_finality import NAMES, START_S, describe, isolate, look, settle, submit
from support.nightly import mark_nightly

Condition = Callable[[str, StartTask], bool]
MEMBERS = tuple(Member(name, labels=frozenset({name})) for name in NAMES)
GUARDED = replace(DEPLOY, conditional=True, group=None, needs=())
REPORT = TaskSpec("report", "report", ("deploy",), (), conditional=True)
NO_QUORUM = (Crash("founder", START_S - 1, 60), Crash("c", START_S - 1, 60))


def simulate(
    scenario: Callable[[Swarm], Awaitable[None]],
    condition: Condition,
    *faults: Fault,
    members: Sequence[Member] = MEMBERS,
) -> None:
    async def scene(swarm: Swarm) -> None:
        await swarm.until(START_S)
        await scenario(swarm)

    work = Work(median_s=3.0, sigma=0, condition=condition)
    Swarm(SwarmSettings(work=work, acquainted=True), members, faults).run(scene)


def get_statuses(swarm: Swarm, name: str, id: RunId) -> list[str | None]:
    replica, run = look(swarm, name, id)
    return [replica.runs.get_task(run, task).status for task in run.specs]


def count_grants(swarm: Swarm) -> int:
    ops = (op for event in swarm.checkers.events.values() for op in event.ops)
    return sum(isinstance(op, Decision) and isinstance(op.value, Grant) for op in ops)


@pytest.mark.parametrize("guarantee", ["normal", "at-most-once"])
def test_a_false_condition_needs_no_quorum(guarantee: str) -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "b", replace(GUARDED, protected=guarantee == "normal"), guarantee=guarantee)
        await swarm.until(30)
        assert (describe(swarm, "b", run), get_statuses(swarm, "b", run)) == (("success", "provisional"), ["skipped"])
        await swarm.until(70)
        await settle(swarm)
        assert (describe(swarm, "c", run), get_statuses(swarm, "c", run)) == (("success", "final"), ["skipped"])
        assert not swarm.journal.attempts
        assert not count_grants(swarm)

    simulate(scenario, lambda *_: False, *NO_QUORUM)


def test_a_placeholder_of_an_at_most_once_run_needs_no_other_machine() -> None:
    async def scenario(swarm: Swarm) -> None:
        placeholder = TaskSpec("deploy (...)", "deploy", (), (), conditional=True, deferred=True)
        run = await submit(swarm, "b", placeholder, guarantee="at-most-once")
        await swarm.until(30)
        assert [attempt.task for attempt in swarm.journal.attempts] == [placeholder.id]
        assert set(get_statuses(swarm, "b", run)) == {"skipped"}

    simulate(scenario, lambda *_: False, *NO_QUORUM)


def test_a_true_condition_waits_without_an_attempt() -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "b", GUARDED)
        await swarm.until(55)
        assert not look(swarm, "b", run)[1].get_claims("deploy")
        await swarm.until(70)
        await settle(swarm)
        assert [attempt.number for attempt in swarm.journal.attempts] == [1]
        assert get_statuses(swarm, "b", run) == ["success"]

    simulate(scenario, lambda *_: True, *NO_QUORUM)


@pytest.mark.parametrize("holds_in_majority", [True, False])
def test_the_quorum_prevails_if_two_sides_disagree(holds_in_majority: bool) -> None:
    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "b", BUILD, replace(GUARDED, needs=("build",)), REPORT)
        await swarm.until(75)
        assert get_statuses(swarm, "b", run)[1] == ("skipped" if holds_in_majority else None)
        await swarm.until(90)
        await settle(swarm)
        assert get_statuses(swarm, "b", run)[1] == ("success" if holds_in_majority else "skipped")
        assert len(swarm.journal.of(run, "deploy")) == holds_in_majority

    partition = isolate("b", START_S + 1, 80)
    simulate(scenario, lambda machine, _: (machine != "b") == holds_in_majority, partition)


def test_a_skip_is_discarded_if_its_inputs_change() -> None:
    def condition(_: str, task: StartTask) -> bool:
        outputs = task.needs["build"].outputs
        return task.job != "deploy" or outputs != skipped_for.setdefault("outputs", outputs)

    async def scenario(swarm: Swarm) -> None:
        release = replace(DEPLOY, id="release", job="release")  # its grant fixes the majority's build
        guarded = replace(GUARDED, needs=("build",), labels=("b",))
        run = await submit(swarm, "b", BUILD, guarded, release)
        await swarm.until(75)
        assert get_statuses(swarm, "b", run)[1] == "skipped"
        assert len(swarm.journal.of(run, "build")) == 2
        await swarm.until(90)
        await settle(swarm)
        assert get_statuses(swarm, "b", run) == ["success"] * 3

    skipped_for: dict[str, object] = {}
    simulate(scenario, condition, isolate("b", START_S + 1, 80))


def test_a_grant_does_not_fix_a_skip(monkeypatch: pytest.MonkeyPatch) -> None:
    """Voters can see the claim of a skipped task before its result, and may know other results of its needs."""

    def get_skip(conditions: Conditions, run: Run, task: str) -> TaskResult | None:
        is_granted = run.get_grant(task, conditions.candidates.state.authority) is not None
        evaluation = conditions.evaluations.get((run.id, task))
        return evaluation.skip if evaluation and is_granted else None

    async def scenario(swarm: Swarm) -> None:
        id = await submit(swarm, "b", replace(GUARDED, labels=("b",)))
        await settle(swarm)
        replica, run = look(swarm, "c", id)
        assert (count_grants(swarm), get_statuses(swarm, "c", id)) == (1, ["skipped"])
        assert replica.runs.get_grant_position(run, "deploy") is None

    monkeypatch.setattr(Conditions, "get_skip", get_skip)
    simulate(scenario, lambda *_: False)


def test_an_inconclusive_evaluation_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    async def find_skip_reason(runner: FakeRunner, task: StartTask) -> str:
        if failures:
            raise failures.pop()
        return "its condition is false"

    async def scenario(swarm: Swarm) -> None:
        run = await submit(swarm, "b", GUARDED)
        await swarm.until(START_S + EVALUATION_RETRY_S - 1)
        assert get_statuses(swarm, "b", run) == [None]
        await swarm.until(START_S + EVALUATION_RETRY_S + 5)
        assert get_statuses(swarm, "b", run) == ["skipped"]

    failures = [TryLater("the plan is missing")]
    monkeypatch.setattr(FakeRunner, "find_skip_reason", find_skip_reason)
    simulate(scenario, lambda *_: False, *NO_QUORUM)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3, *mark_nightly(range(4, 60))])
def test_random_conditions_keep_all_guarantees(seed: int) -> None:
    def condition(_: str, task: StartTask) -> bool:
        """Depend on the outputs of the needs, which differ between the sides of a partition."""
        outputs = sorted((job, need.result, *need.outputs.values()) for job, need in task.needs.items())
        return Random(f"{seed}/{task.run}/{task.job}/{outputs}").random() < 0.5

    rng = Random(f"{seed}/conditions")
    work = Work(median_s=3.0, fail_share=0.1, condition=condition)
    swarm = Swarm(SwarmSettings(seed=seed, work=work), MEMBERS, random_faults(rng, NAMES))
    deploy = replace(DEPLOY, conditional=True)
    matrix = [replace(GUARDED, id=f"deploy ({index})", needs=("build",), protected=index > 0) for index in range(3)]

    async def scene(swarm: Swarm) -> None:
        for at_s in sorted(rng.uniform(2, FAULT_PERIOD_S) for _ in range(8)):
            await swarm.until(at_s)
            name, deployments = rng.choice(NAMES), rng.choice(([deploy], matrix))
            report = replace(REPORT, protected=rng.random() < 0.5)
            op = build_submit(swarm.blob(name, f"plan {at_s}".encode()), BUILD, *deployments, report)
            swarm.submit(name, replace(op, guarantee=rng.choice(("normal", "normal", "at-most-once"))))
        await swarm.until(FAULT_PERIOD_S)
        await settle(swarm)

    swarm.run(scene)


@pytest.mark.parametrize("holds", [True, False])
def test_no_member_shows_a_job_as_running_before_its_condition_holds(
    monkeypatch: pytest.MonkeyPatch, holds: bool
) -> None:
    run_task, seen = FakeRunner.run, dict[str, list[str]]()

    async def evaluate_slowly(runner: FakeRunner, *arguments: object) -> TaskResult:
        await trio.sleep(5.0)
        return await run_task(runner, *arguments) if holds else TaskResult("skipped")

    async def scenario(swarm: Swarm) -> None:
        id = await submit(swarm, "founder", replace(REPORT, needs=()))
        for tick in range(1, 40):
            await swarm.until(START_S + 1 + tick / 4)
            for name in NAMES:
                replica, run = look(swarm, name, id)
                [job] = build_run_view(replica, run, swarm.machines[name].peer.steps).jobs
                seen.setdefault(name, []).append(job.status)

    monkeypatch.setattr(FakeRunner, "run", evaluate_slowly)
    simulate(scenario, lambda *_: True)
    for statuses in seen.values():
        assert list(dict.fromkeys(statuses)) == (["queued", "running", "success"] if holds else ["queued", "skipped"])
        assert statuses.count("running") >= (10 if holds else 0), (
            "the start is announced without waiting for a heartbeat"
        )
