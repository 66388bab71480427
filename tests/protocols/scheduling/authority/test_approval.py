"""Tests for jobs that wait for approval: who claims their gates, and with what result."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import (
    Claim,
    ConcurrencyGroup,
    Done,
    Expand,
    Release,
    Rerun,
    RunFacts,
    RunId,
    TaskSpec,
    TriggerKey,
)
from coterie_protocols.effects import Effect, Reply, Save, StartTask
from coterie_protocols.errors import NotAllowed, TryLater, UserError
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE, Gate, get_approval, get_gate
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.stimuli import ApprovalDecided, TaskEnded, TaskResult
from protocols.builders import EventBuilder, claim, done, expand, key, release, run_of, spec, submit
from protocols.replica_harness import ReplicaHarness, of, scheduling

GATE = Gate(("production",), (key(2).peer_id,))
MATRIX_TASK = spec("deploy")


def gate(*needs: str, conditional: bool = False, to: Gate = GATE) -> TaskSpec:
    return spec("deploy (...)", *needs, job="deploy", labels=to.to_labels(), deferred=True, conditional=conditional)


def submitted(pen: EventBuilder, *tasks: TaskSpec, by: int = 1, retries: int = 0) -> RunId:
    return run_of(pen.write(by, submit(*tasks, retries=retries)))


def make_coterie(count: int) -> EventBuilder:
    pen = EventBuilder()
    for number in range(2, count + 1):
        pen.join(number)
    return pen


def decide(
    stage: ReplicaHarness, run: RunId, *, reject: bool = False, task: str = "deploy (...)"
) -> tuple[UserError | None, list[Effect]]:
    """Approve or reject a job, and return the error and the effects."""
    effects = stage.handle(ApprovalDecided(7, run, task, reject, "why not"))
    (reply,) = of(effects, Reply)
    return reply.error, effects


def get_run(stage: ReplicaHarness, run: RunId) -> Run:
    run_state = stage.replica.state.run(run)
    assert run_state is not None
    return run_state


def test_gate_is_identified_by_its_labels() -> None:
    assert get_gate(gate()) == GATE
    assert get_gate(spec("deploy", labels=GATE.to_labels())) is None
    assert get_gate(spec("deploy (...)", deferred=True)) is None
    assert get_gate(spec("deploy (...)", deferred=True, labels=("gpu",))) is None


@pytest.mark.parametrize("me", [1, 2])
def test_gate_is_not_claimed_automatically(me: int) -> None:
    pen = make_coterie(2)
    submitted(pen, gate())
    stage = ReplicaHarness(pen, me)
    assert not stage.written([effect for _, effect in stage.wait(60.0)], Claim)


def test_approver_releases_the_job() -> None:
    pen = make_coterie(2)
    run = submitted(pen, gate(), spec("after", "deploy"))
    stage = ReplicaHarness(pen, 2, scheduling(slots=0))
    error, effects = decide(stage, run)
    assert error is None
    start = (of(effects, StartTask) or [stage.wait_for(StartTask)[1]])[0]
    assert (start.task, start.job, start.approved) == ("deploy (...)", "deploy", ())
    effects = stage.handle(TaskEnded(run, start.task, start.claim, TaskResult("success", combinations=(MATRIX_TASK,))))
    ((_, expansion),) = stage.written(effects, Expand)
    ((_, result),) = stage.written(effects, Done)
    assert (expansion.tasks, result.reason) == ((MATRIX_TASK,), "approved: why not")
    assert list(get_run(stage, run).specs) == ["deploy", "after"]
    assert get_approval(get_run(stage, run), "deploy", stage.replica.state.authority) is not None


def test_rejected_job_fails_despite_its_condition_and_retries() -> None:
    pen = make_coterie(2)
    run = submitted(pen, gate(conditional=True), spec("after", "deploy"), by=1, retries=2)
    stage = ReplicaHarness(pen, 2)
    error, _ = decide(stage, run, reject=True)
    authority = stage.replica.state.authority
    view = get_run(stage, run).get_view("deploy (...)", authority)
    assert (error, view.status, view.reason) == (None, "failure", "rejected: why not")
    assert get_run(stage, run).get_status(authority) == "failure"
    assert "has already finished" in str(decide(stage, run)[0])


def test_invalid_approvals_are_rejected() -> None:
    pen = make_coterie(3)
    run = submitted(pen, gate(), spec("plain", labels=("gpu",)))
    stage = ReplicaHarness(pen, 3)
    assert isinstance(decide(stage, run)[0], NotAllowed)
    assert "is not waiting for approval" in str(decide(stage, run, task="plain")[0])
    assert "no such task" in str(decide(stage, run, task="lost")[0])


def test_approval_waits_for_dependencies() -> None:
    pen = make_coterie(2)
    run = submitted(pen, spec("build", labels=("gpu",)), gate("build"))
    assert isinstance(decide(ReplicaHarness(pen, 2), run)[0], TryLater)


def test_submitter_evaluates_the_condition_before_approval() -> None:
    pen = make_coterie(2)
    submitted(pen, gate(conditional=True), by=2)
    elsewhere = [effect for _, effect in ReplicaHarness(pen, 1).wait(60.0)]
    assert not of(elsewhere, StartTask), "another peer submitted it"

    run = submitted(pen, gate(conditional=True))
    stage = ReplicaHarness(pen, 1, scheduling(slots=0), settled=False)
    _, start = stage.wait_for(StartTask)
    effects = stage.handle(TaskEnded(run, start.task, start.claim, TaskResult("success", combinations=(MATRIX_TASK,))))
    assert stage.written(effects, Release)
    assert not stage.written([*effects, *(effect for _, effect in stage.wait(60.0))], Claim), "it waits for approval"
    assert get_run(stage, run).get_view("deploy (...)", stage.replica.state.authority).ready


def test_skipped_job_needs_no_approval() -> None:
    pen = make_coterie(2)
    run = submitted(pen, gate(conditional=True))
    stage = ReplicaHarness(pen, 1, settled=False)
    _, start = stage.wait_for(StartTask)
    stage.handle(TaskEnded(run, start.task, start.claim, TaskResult("skipped", reason="the condition is false")))
    assert get_run(stage, run).get_status(stage.replica.state.authority) == "success"


@pytest.mark.parametrize(("worker", "approved"), [(2, ("production",)), (3, ())])
def test_only_an_approver_unlocks_an_environment(worker: int, approved: tuple[str, ...]) -> None:
    pen = make_coterie(3)
    run = submitted(pen, gate())
    claim_event = pen.write(worker, claim(run, "deploy (...)"))
    pen.write(
        worker, expand(run, claim_event, MATRIX_TASK, task="deploy (...)"), done(run, claim_event, task="deploy (...)")
    )
    _, start = ReplicaHarness(pen, 1, settled=False).wait_for(StartTask)
    assert (start.task, start.approved) == ("deploy", approved)


def write_expansion(pen: EventBuilder, worker: int, run: RunId) -> None:
    event = pen.write(worker, claim(run, "deploy (...)"))
    pen.write(worker, expand(run, event, MATRIX_TASK, task="deploy (...)"), done(run, event, task="deploy (...)"))


def test_a_result_that_a_rerun_keeps_is_no_approval() -> None:
    """The submitter gives a gate the ID of an earlier matrix, whose result the approver's machine then records."""
    pen = make_coterie(2)
    pen.join(3, "submit")
    first = submitted(pen, replace(gate(), labels=()), by=3)
    write_expansion(pen, 1, first)
    pen.write(1, done(first, pen.write(1, claim(first, "deploy")), "failure", task="deploy"))
    pen.write(3, replace(submit(gate()), rerun=Rerun(first, 2, failed=True)))
    _, start = ReplicaHarness(pen, 2, settled=False).wait_for(StartTask)
    assert (start.task, start.approved, start.approver) == ("deploy", (), None)


def test_approving_a_fork_unlocks_no_environment() -> None:
    """Any submitter can make a run look like the request to approve a fork's commit."""
    pen = make_coterie(2)
    request = submit(gate(), occasion=TriggerKey(APPROVAL_FILE, "pull_request/1"))
    write_expansion(pen, 2, run_of(pen.write(1, replace(request, facts=RunFacts(workflow=APPROVAL_FILE)))))
    _, start = ReplicaHarness(pen, 1, settled=False).wait_for(StartTask)
    assert (start.task, start.approved) == ("deploy", ())


def test_a_gate_holds_its_place_in_its_concurrency_group() -> None:
    pen = make_coterie(2)
    grouped = replace(gate(), group=ConcurrencyGroup("production"))
    older, newer = submitted(pen, grouped), submitted(pen, grouped)
    stage = ReplicaHarness(pen, 2)
    assert [len(stage.replica.runs.get_pending_approvals(get_run(stage, run))) for run in (older, newer)] == [1, 0]
    assert isinstance(decide(stage, newer)[0], TryLater)
    assert decide(stage, older)[0] is None


@pytest.mark.parametrize("is_condition_true", [False, True])
def test_a_gate_cancels_an_older_one_only_once_its_condition_holds(is_condition_true: bool) -> None:
    pen = make_coterie(2)
    group = ConcurrencyGroup("production", cancel_in_progress=True)
    older = submitted(pen, replace(gate(), group=group))
    newer = submitted(pen, replace(gate(conditional=True), group=group))
    evaluation = pen.write(1, claim(newer, "deploy (...)"))
    if is_condition_true:
        pen.write(1, replace(release(newer, evaluation), task="deploy (...)"))
    stage = ReplicaHarness(pen, 2)
    status = stage.replica.runs.get_task(get_run(stage, older), "deploy (...)").status
    assert status == ("cancelled" if is_condition_true else None)


def test_a_gate_can_need_more_results_than_a_claim_can_list() -> None:
    pen, ids = make_coterie(2), [f"{number:080}" for number in range(480)]
    run = submitted(pen, *(spec(id, job="build") for id in ids), gate("build"))
    for id in ids:
        claimed = pen.write(1, claim(run, task=id), parents=pen.events[-1:])
        pen.write(1, done(run, claimed, task=id), parents=[claimed])
    error, effects = decide(ReplicaHarness(pen, 2), run)
    assert error is None
    assert of(effects, Save)
