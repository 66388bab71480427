"""Tests the pure decisions which jobs of a run go on, with jobs that do nothing but end as they are told."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from textwrap import dedent, indent

from coterie.runner.jobs.job import JobOutcome
from coterie.runner.runs.run_machine import RunMachine
from coterie.runner.runs.workflow_instance import MatrixJob, RunValues, WorkflowInstance, select_jobs
from coterie_protocols.clock.ops import Status
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.model import Call, Concurrency, PlannedJob, Submission
from coterie_protocols.workflow.plan import plan_workflow

CALL = Call("./called.yml")


def workflow_of(jobs: str, caller: MatrixJob | None = None) -> WorkflowInstance:
    plan = plan_workflow("t.yml", "on: push\njobs:\n" + indent(dedent(jobs).strip(), "  "), event="push")
    return WorkflowInstance(Submission(plan=plan, event="push", payload={}, inputs={}, git={}), RunValues(), caller)


class Script:
    """`run_machine.JobDriver`: a job runs if all its needs succeeded, or if its `if` is always()."""

    def __init__(self) -> None:
        self.running: dict[str, MatrixJob] = {}
        self.told: list[str] = []
        self.called = ""

    def decide(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        if job.if_ == "always()":
            return None
        if workflow.cancelled or any(workflow.results[need].result != "success" for need in job.needs_jobs):
            return JobOutcome("skipped", "no")
        return None

    def expand(self, workflow: WorkflowInstance, key: str) -> Sequence[PlannedJob]:
        raise UserError("nothing to expand")

    def call(self, job: MatrixJob) -> WorkflowInstance:
        return workflow_of(self.called, job)

    def evaluate_outputs(self, workflow: WorkflowInstance) -> dict[str, str]:
        return {"called": ",".join(workflow.results)}

    def start(self, job: MatrixJob) -> None:
        self.running[job.id] = job

    def interrupt(self, job: MatrixJob, reason: str) -> None:
        self.told.append(f"interrupt {job.id}: {reason}")

    def on_job_finished(self, job: MatrixJob) -> None:
        self.told.append(f"{job.id} {job.outcome.status}")


class Play:
    """A machine and the jobs that it has started."""

    def __init__(self, jobs: str, jobs_max: int = 10, groups: Mapping[str, Concurrency] | None = None) -> None:
        self.driver = Script()
        workflow = workflow_of(jobs)
        for key, group in (groups or {}).items():
            workflow.planned[key] = [replace(job, concurrency=group) for job in workflow.planned[key]]
        self.machine = RunMachine(workflow, self.driver, jobs_max)
        self.machine.start()

    @property
    def running(self) -> list[str]:
        return list(self.driver.running)

    def end(self, id_: str, status: Status = "success", tolerated: bool = False, **outputs: str) -> list[str]:
        """Ends a job, and tells which run then."""
        self.machine.finish_job(self.driver.running.pop(id_), JobOutcome(status, "why", outputs, tolerated))
        return self.running

    def statuses(self) -> dict[str, str]:
        return {job.id: job.outcome.status for job in self.machine.iter_jobs()}


def test_a_job_begins_when_its_own_needs_have_ended() -> None:
    play = Play(
        """
        slow: {runs-on: any, steps: [{run: x}]}
        a: {runs-on: any, steps: [{run: x}]}
        b: {needs: a, runs-on: any, steps: [{run: x}]}
        c: {needs: [b, slow], runs-on: any, steps: [{run: x}]}
        """
    )
    assert play.running == ["slow", "a"]
    assert play.end("a") == ["slow", "b"]
    assert play.end("b") == ["slow"]
    assert play.end("slow") == ["c"]
    assert not play.machine.is_finished
    assert play.end("c") == []
    assert play.machine.is_finished
    assert play.machine.get_status() == "success"


def test_the_limit_holds_for_all_and_jobs_start_in_order() -> None:
    play = Play("m: {runs-on: any, strategy: {matrix: {n: [1, 2, 3, 4]}}, steps: [{run: x}]}", jobs_max=2)
    assert play.running == ["m (1)", "m (2)"]
    assert play.end("m (2)") == ["m (1)", "m (3)"]


def test_max_parallel_lets_other_jobs_pass() -> None:
    play = Play(
        """
        m: {runs-on: any, strategy: {max-parallel: 1, matrix: {n: [1, 2]}}, steps: [{run: x}]}
        o: {runs-on: any, steps: [{run: x}]}
        """
    )
    assert play.running == ["m (1)", "o"]
    assert play.end("m (1)") == ["o", "m (2)"]


def test_the_first_failure_of_a_matrix_cancels_the_others() -> None:
    play = Play(
        """
        m: {runs-on: any, strategy: {matrix: {n: [1, 2, 3]}}, steps: [{run: x}]}
        after: {needs: m, if: always(), runs-on: any, steps: [{run: x}]}
        """,
        jobs_max=2,
    )
    assert play.end("m (1)", "failure") == ["m (2)"]
    assert play.driver.told == [
        "m (1) failure",
        "interrupt m (2): m (1) failed (fail-fast)",
        "m (3) cancelled",
    ]
    assert play.end("m (2)", "cancelled") == ["after"]
    play.end("after")
    assert play.machine.get_status() == "failure"


def test_a_tolerated_failure_neither_cancels_nor_counts() -> None:
    play = Play(
        """
        m: {runs-on: any, strategy: {matrix: {n: [1, 2]}}, steps: [{run: x}]}
        after: {needs: m, runs-on: any, steps: [{run: x}]}
        """
    )
    assert play.end("m (1)", "failure", tolerated=True) == ["m (2)"]
    assert play.end("m (2)") == ["after"]
    play.end("after")
    assert play.machine.get_status() == "success"


def test_the_outputs_of_a_matrix_are_those_of_the_last_to_end() -> None:
    play = Play(
        "m: {runs-on: any, strategy: {matrix: {n: [1, 2]}}, steps: [{run: x}]}",
    )
    play.end("m (2)", x="two", only="here")
    play.end("m (1)", x="one", only="")
    assert play.machine.top.results["m"].outputs == {"x": "one", "only": "here"}


def test_a_called_workflow_runs_in_the_place_of_its_caller() -> None:
    play = Play(
        """
        first: {runs-on: any, steps: [{run: x}]}
        call: {needs: first, runs-on: any, steps: [{run: x}]}
        last: {needs: call, runs-on: any, steps: [{run: x}]}
        """
    )
    play.machine.top.planned["call"] = [replace(play.machine.top.planned["call"][0], call=CALL)]
    play.driver.called = "x: {runs-on: any, steps: [{run: x}]}\ny: {needs: x, runs-on: any, steps: [{run: x}]}"
    assert play.end("first") == ["call / x"]
    assert play.end("call / x") == ["call / y"]
    assert play.end("call / y") == ["last"]
    play.end("last")
    assert play.machine.top.results["call"].outputs == {"called": "x,y"}
    assert play.statuses() == dict.fromkeys(["first", "call", "last", "call / x", "call / y"], "success")


def test_workflows_that_call_themselves_end() -> None:
    play = Play("first: {runs-on: any, steps: [{run: x}]}\ncall: {needs: first, runs-on: any, steps: [{run: x}]}")
    top = play.machine.top

    def again(job: MatrixJob) -> WorkflowInstance:
        workflow = workflow_of("call: {runs-on: any, steps: [{run: x}]}", job)
        workflow.planned["call"] = [replace(workflow.planned["call"][0], call=CALL)]
        return workflow

    top.planned["call"] = [replace(top.planned["call"][0], call=CALL)]
    play.driver.call = again
    play.end("first")
    assert play.machine.is_finished
    assert play.machine.get_status() == "failure"
    assert max(len(job.list_callers()) for job in play.machine.iter_jobs()) == 9


GROUPED = """
a: {runs-on: any, steps: [{run: x}]}
b: {runs-on: any, steps: [{run: x}]}
c: {runs-on: any, steps: [{run: x}]}
free: {runs-on: any, steps: [{run: x}]}
"""


def test_of_a_concurrency_group_one_runs_and_the_newest_waits() -> None:
    play = Play(GROUPED, groups={"a": Concurrency("g"), "b": Concurrency("G"), "c": Concurrency("g")})
    assert play.running == ["a", "free"]
    assert play.driver.told == ["b cancelled"]
    assert play.end("a") == ["free", "c"]


def test_a_queue_keeps_them_all() -> None:
    play = Play(GROUPED, groups=dict.fromkeys("abc", Concurrency("g", pending_max=100)))
    assert play.end("a") == ["free", "b"]
    assert play.end("b") == ["free", "c"]


def test_the_newest_may_cancel_what_goes_on() -> None:
    groups = {"a": Concurrency("g"), "b": Concurrency("g"), "c": Concurrency("g", cancel_in_progress=True)}
    play = Play(GROUPED, groups=groups)
    assert play.running == ["c", "free"]  # none of them had started yet
    assert play.driver.told == ["a cancelled", "b cancelled"]


def test_a_called_workflow_waits_for_its_own_group() -> None:
    def grouped(job: MatrixJob) -> WorkflowInstance:
        workflow = workflow_of("x: {runs-on: any, steps: [{run: x}]}", job)
        plan = replace(workflow.submission.plan, concurrency=Concurrency("deploy"))
        return WorkflowInstance(replace(workflow.submission, plan=plan), RunValues(), job)

    workflow = workflow_of("a: {runs-on: any, steps: [{run: x}]}\nb: {runs-on: any, steps: [{run: x}]}")
    for key in "ab":
        workflow.planned[key] = [replace(workflow.planned[key][0], call=CALL)]
    driver = Script()
    driver.call = grouped
    machine = RunMachine(workflow, driver, 5)
    machine.start()
    assert list(driver.running) == ["a / x"]
    machine.finish_job(driver.running.pop("a / x"), JobOutcome("success"))
    assert list(driver.running) == ["b / x"]
    machine.finish_job(driver.running.pop("b / x"), JobOutcome("success"))
    assert (machine.is_finished, machine.get_status()) == (True, "success")


def test_cancelling_a_run_leaves_what_asks_to_go_on() -> None:
    play = Play(
        """
        a: {runs-on: any, steps: [{run: x}]}
        b: {runs-on: any, if: always(), steps: [{run: x}]}
        queued: {runs-on: any, steps: [{run: x}]}
        later: {needs: a, runs-on: any, steps: [{run: x}]}
        clean: {needs: a, if: always(), runs-on: any, steps: [{run: x}]}
        """,
        jobs_max=2,
    )
    play.machine.cancel("enough")
    assert play.driver.told == ["interrupt a: enough", "queued cancelled"]
    assert play.end("a", "cancelled") == ["b", "clean"]
    play.end("b")
    play.end("clean")
    assert play.machine.is_finished
    assert play.machine.get_status() == "cancelled"
    assert play.statuses()["later"] == "skipped"


def test_what_is_known_does_not_run_again() -> None:
    workflow = workflow_of("a: {runs-on: any, steps: [{run: x}]}\nb: {needs: a, runs-on: any, steps: [{run: x}]}")
    driver = Script()
    known = {"a": JobOutcome("success", "", {"x": "kept"})}
    machine = RunMachine(workflow, driver, 2, lambda job: known.get(job.id))
    machine.start()
    assert list(driver.running) == ["b"]
    assert workflow.results["a"].outputs == {"x": "kept"}


def test_only_the_cells_that_were_chosen_run() -> None:
    jobs = """
        m: {runs-on: any, strategy: {matrix: {n: [1, 2, 3]}}, steps: [{run: x}]}
        b: {needs: m, runs-on: any, steps: [{run: x}]}
    """
    driver = Script()
    RunMachine(workflow_of(jobs), driver, 5, is_selected=lambda job: job.matrix.get("n", 2) == 2).start()
    assert list(driver.running) == ["m (2)"]
    nothing = Script()
    RunMachine(workflow_of(jobs), nothing, 5, is_selected=lambda job: "n" not in job.matrix).start()
    assert nothing.told == ["m (1) skipped", "m (2) skipped", "m (3) skipped", "b skipped"]


def test_a_job_with_all_that_it_needs() -> None:
    workflow = workflow_of(
        """
        a: {runs-on: any, steps: [{run: x}]}
        b: {needs: a, runs-on: any, steps: [{run: x}]}
        c: {needs: b, runs-on: any, steps: [{run: x}]}
        d: {runs-on: any, steps: [{run: x}]}
        """
    )
    assert [job.id for job in select_jobs(workflow.submission, frozenset({"b"})).plan.jobs] == ["a", "b"]


def test_a_long_chain_needs_no_recursion() -> None:
    count = 500
    jobs = (f"j{n}: {{needs: [{f'j{n - 1}' if n else ''}], runs-on: any, steps: [{{run: x}}]}}" for n in range(count))
    play = Play("\n".join(jobs))
    play.end("j0", "failure")
    assert play.machine.is_finished
    assert play.driver.told[-1] == f"j{count - 1} skipped"
