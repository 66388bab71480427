"""Jobs that wait for an approval: who claims their gates, and what that comes to."""

import pytest

from coterie_protocols.clock.ops import Claim, Done, Expand, Release, RunId, TaskSpec
from coterie_protocols.effects import Effect, Reply, StartTask
from coterie_protocols.errors import NotAllowed, TryLater, UserError
from coterie_protocols.scheduling.approval import Gate, get_approval, get_gate
from coterie_protocols.scheduling.run import Run
from coterie_protocols.stimuli import ApprovalDecided, TaskEnded, TaskResult
from protocols.building import Pen, claim, done, expand, key, run_of, spec, submit
from protocols.stage import Stage, of, scheduling

GATE = Gate(("production",), (key(2).peer_id,))
CELL = spec("deploy")


def gate(*needs: str, conditional: bool = False, to: Gate = GATE) -> TaskSpec:
    return spec("deploy (...)", *needs, job="deploy", labels=to.to_labels(), deferred=True, conditional=conditional)


def submitted(pen: Pen, *tasks: TaskSpec, by: int = 1, retries: int = 0) -> RunId:
    return run_of(pen.write(by, submit(*tasks, retries=retries)))


def pen_of(count: int) -> Pen:
    pen = Pen()
    for number in range(2, count + 1):
        pen.join(number)
    return pen


def decide(
    stage: Stage, run: RunId, *, reject: bool = False, task: str = "deploy (...)"
) -> tuple[UserError | None, list[Effect]]:
    """The answer, and all that happens."""
    effects = stage.handle(ApprovalDecided(7, run, task, reject, "why not"))
    (answer,) = of(effects, Reply)
    return answer.error, effects


def the_run(stage: Stage, run: RunId) -> Run:
    found = stage.replica.state.run(run)
    assert found is not None
    return found


def test_a_gate_is_known_by_its_labels() -> None:
    assert get_gate(gate()) == GATE
    assert get_gate(spec("deploy", labels=GATE.to_labels())) is None
    assert get_gate(spec("deploy (...)", deferred=True)) is None
    assert get_gate(spec("deploy (...)", deferred=True, labels=("gpu",))) is None


@pytest.mark.parametrize("me", [1, 2])
def test_nobody_claims_a_gate_by_itself(me: int) -> None:
    pen = pen_of(2)
    submitted(pen, gate())
    stage = Stage(pen, me)
    assert not stage.written([effect for _, effect in stage.wait(60.0)], Claim)


def test_who_is_named_lets_the_job_go_on() -> None:
    pen = pen_of(2)
    run = submitted(pen, gate(), spec("after", "deploy"))
    stage = Stage(pen, 2, scheduling(slots=0))
    error, effects = decide(stage, run)
    assert error is None
    start = (of(effects, StartTask) or [stage.wait_for(StartTask)[1]])[0]
    assert (start.task, start.job, start.approved) == ("deploy (...)", "deploy", ())
    effects = stage.handle(TaskEnded(run, start.task, start.claim, TaskResult("success", combinations=(CELL,))))
    ((_, cells),) = stage.written(effects, Expand)
    ((_, said),) = stage.written(effects, Done)
    assert (cells.tasks, said.reason) == ((CELL,), "approved: why not")
    assert list(the_run(stage, run).specs) == ["deploy", "after"]
    assert get_approval(the_run(stage, run), "deploy", stage.replica.state.authority) is not None


def test_a_rejected_job_fails_whatever_its_condition_and_the_retries_of_the_run() -> None:
    pen = pen_of(2)
    run = submitted(pen, gate(conditional=True), spec("after", "deploy"), by=1, retries=2)
    stage = Stage(pen, 2)
    error, _ = decide(stage, run, reject=True)
    authority = stage.replica.state.authority
    view = the_run(stage, run).get_view("deploy (...)", authority)
    assert (error, view.status, view.reason) == (None, "failure", "rejected: why not")
    assert the_run(stage, run).get_status(authority) == "failure"
    assert "has already finished" in str(decide(stage, run)[0])


def test_others_decide_nothing() -> None:
    pen = pen_of(3)
    run = submitted(pen, gate(), spec("plain", labels=("gpu",)))
    stage = Stage(pen, 3)
    assert isinstance(decide(stage, run)[0], NotAllowed)
    assert "is not waiting for approval" in str(decide(stage, run, task="plain")[0])
    assert "no such task" in str(decide(stage, run, task="lost")[0])


def test_nobody_is_asked_before_the_needs_have_ended() -> None:
    pen = pen_of(2)
    run = submitted(pen, spec("build", labels=("gpu",)), gate("build"))
    assert isinstance(decide(Stage(pen, 2), run)[0], TryLater)


def test_who_submitted_the_run_first_looks_whether_the_job_runs_at_all() -> None:
    pen = pen_of(2)
    submitted(pen, gate(conditional=True), by=2)
    elsewhere = [effect for _, effect in Stage(pen, 1).wait(60.0)]
    assert not of(elsewhere, StartTask), "another submitted it"

    run = submitted(pen, gate(conditional=True))
    stage = Stage(pen, 1, scheduling(slots=0), settled=False)
    _, start = stage.wait_for(StartTask)
    effects = stage.handle(TaskEnded(run, start.task, start.claim, TaskResult("success", combinations=(CELL,))))
    assert stage.written(effects, Release)
    assert not stage.written([*effects, *(effect for _, effect in stage.wait(60.0))], Claim), "now people are asked"
    assert the_run(stage, run).get_view("deploy (...)", stage.replica.state.authority).ready


def test_a_job_that_does_not_run_needs_no_approval() -> None:
    pen = pen_of(2)
    run = submitted(pen, gate(conditional=True))
    stage = Stage(pen, 1, settled=False)
    _, start = stage.wait_for(StartTask)
    stage.handle(TaskEnded(run, start.task, start.claim, TaskResult("skipped", reason="the condition is false")))
    assert the_run(stage, run).get_status(stage.replica.state.authority) == "success"


@pytest.mark.parametrize(("worker", "approved"), [(2, ("production",)), (3, ())])
def test_only_the_word_of_who_is_named_opens_an_environment(worker: int, approved: tuple[str, ...]) -> None:
    pen = pen_of(3)
    run = submitted(pen, gate())
    at = pen.write(worker, claim(run, "deploy (...)"))
    pen.write(worker, expand(run, at, CELL, task="deploy (...)"), done(run, at, task="deploy (...)"))
    _, start = Stage(pen, 1, settled=False).wait_for(StartTask)
    assert (start.task, start.approved) == ("deploy", approved)
