"""Tests how the run state machine schedules jobs, using a fake driver."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from textwrap import dedent, indent

import pytest

from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.runs.reservation import Reservation
from coterie.actions.runner.runs.run_machine import RunMachine
from coterie.actions.runner.runs.workflow_instance import MatrixJob, RunValues, WorkflowInstance
from coterie_protocols.clock.ops import Status
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.model import Call, Concurrency, PlannedJob, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.run_options import select_jobs
from coterie_protocols.workflow.run_metadata import RunMetadata

CALL = Call("./called.yml")


def make_workflow(jobs: str, caller: MatrixJob | None = None) -> WorkflowInstance:
    plan = plan_workflow("t.yml", "on: push\njobs:\n" + indent(dedent(jobs).strip(), "  "), event="push")
    return WorkflowInstance(
        Submission(plan=plan, event="push", payload={}, inputs={}, git=RunMetadata()),
        RunValues(),
        prefix=f"{caller.id} / " if caller else "",
        caller=caller,
    )


class FakeDriver:
    """A fake `JobDriver`. A job runs if all of its needs succeeded or its condition is `always()`."""

    def __init__(self) -> None:
        self.running: dict[str, MatrixJob] = {}
        self.events: list[str] = []
        self.called = ""

    def find_exclusion(self, workflow: WorkflowInstance, job: PlannedJob) -> None:
        return None

    def decide(self, workflow: WorkflowInstance, job: PlannedJob) -> JobOutcome | None:
        if job.if_ == "always()":
            return None
        if workflow.cancelled or any(workflow.results[need].result != "success" for need in job.needs_jobs):
            return JobOutcome("skipped", "no")
        return None

    def expand(self, workflow: WorkflowInstance, key: str) -> Sequence[PlannedJob]:
        raise UserError("nothing to expand")

    def call(self, job: MatrixJob) -> WorkflowInstance:
        return make_workflow(self.called, job)

    def evaluate_outputs(self, workflow: WorkflowInstance) -> dict[str, str]:
        return {"called": ",".join(workflow.results)}

    def start(self, job: MatrixJob) -> None:
        self.running[job.id] = job

    def interrupt(self, job: MatrixJob, reason: str) -> None:
        self.events.append(f"interrupt {job.id}: {reason}")

    def on_job_finished(self, job: MatrixJob) -> None:
        self.events.append(f"{job.id} {job.outcome.status}")


class Scenario:
    """A run machine and the jobs that it has started."""

    def __init__(self, jobs: str, jobs_max: int = 10, groups: Mapping[str, Concurrency] | None = None) -> None:
        self.driver = FakeDriver()
        workflow = make_workflow(jobs)
        for key, group in (groups or {}).items():
            workflow.planned[key] = [replace(job, concurrency=group) for job in workflow.planned[key]]
        reservation = Reservation.for_run(workflow.submission, frozenset({"disk-1tb"}))
        self.machine = RunMachine(workflow, self.driver, jobs_max, reservation=reservation)
        self.machine.start()

    @property
    def running(self) -> list[str]:
        return list(self.driver.running)

    def finish(self, id_: str, status: Status = "success", tolerated: bool = False, **outputs: str) -> list[str]:
        """Finish a job and return the IDs of the jobs that are running afterwards."""
        self.machine.finish_job(self.driver.running.pop(id_), JobOutcome(status, "why", outputs, tolerated))
        return self.running

    def get_statuses(self) -> dict[str, str]:
        return {job.id: job.outcome.status for job in self.machine.iter_jobs()}


def test_job_starts_when_its_needs_have_finished() -> None:
    scenario = Scenario(
        """
        slow: {runs-on: any, steps: [{run: x}]}
        a: {runs-on: any, steps: [{run: x}]}
        b: {needs: a, runs-on: any, steps: [{run: x}]}
        c: {needs: [b, slow], runs-on: any, steps: [{run: x}]}
        """
    )
    assert scenario.running == ["slow", "a"]
    assert scenario.finish("a") == ["slow", "b"]
    assert scenario.finish("b") == ["slow"]
    assert scenario.finish("slow") == ["c"]
    assert not scenario.machine.is_finished
    assert scenario.finish("c") == []
    assert scenario.machine.is_finished
    assert scenario.machine.get_status() == "success"


def test_jobs_start_in_order_up_to_the_global_limit() -> None:
    scenario = Scenario("m: {runs-on: any, strategy: {matrix: {n: [1, 2, 3, 4]}}, steps: [{run: x}]}", jobs_max=2)
    assert scenario.running == ["m (1)", "m (2)"]
    assert scenario.finish("m (2)") == ["m (1)", "m (3)"]


def test_max_parallel_does_not_block_other_jobs() -> None:
    scenario = Scenario(
        """
        m: {runs-on: any, strategy: {max-parallel: 1, matrix: {n: [1, 2]}}, steps: [{run: x}]}
        o: {runs-on: any, steps: [{run: x}]}
        """
    )
    assert scenario.running == ["m (1)", "o"]
    assert scenario.finish("m (1)") == ["o", "m (2)"]


def test_fail_fast_cancels_other_matrix_jobs() -> None:
    scenario = Scenario(
        """
        m: {runs-on: any, strategy: {matrix: {n: [1, 2, 3]}}, steps: [{run: x}]}
        after: {needs: m, if: always(), runs-on: any, steps: [{run: x}]}
        """,
        jobs_max=2,
    )
    assert scenario.finish("m (1)", "failure") == ["m (2)"]
    assert scenario.driver.events == [
        "m (1) failure",
        "interrupt m (2): fail-fast: m (1) failed",
        "m (3) cancelled",
    ]
    assert scenario.finish("m (2)", "cancelled") == ["after"]
    scenario.finish("after")
    assert scenario.machine.get_status() == "failure"


def test_tolerated_failure_does_not_cancel_or_fail_the_run() -> None:
    scenario = Scenario(
        """
        m: {runs-on: any, strategy: {matrix: {n: [1, 2]}}, steps: [{run: x}]}
        after: {needs: m, runs-on: any, steps: [{run: x}]}
        """
    )
    assert scenario.finish("m (1)", "failure", tolerated=True) == ["m (2)"]
    assert scenario.finish("m (2)") == ["after"]
    scenario.finish("after")
    assert scenario.machine.get_status() == "success"


def test_last_matrix_job_to_finish_sets_the_outputs() -> None:
    scenario = Scenario(
        "m: {runs-on: any, strategy: {matrix: {n: [1, 2]}}, steps: [{run: x}]}",
    )
    scenario.finish("m (2)", x="two", only="here")
    scenario.finish("m (1)", x="one", only="")
    assert scenario.machine.top.results["m"].outputs == {"x": "one", "only": "here"}


def test_called_workflow_replaces_its_caller_job() -> None:
    scenario = Scenario(
        """
        first: {runs-on: any, steps: [{run: x}]}
        call: {needs: first, runs-on: any, steps: [{run: x}]}
        last: {needs: call, runs-on: any, steps: [{run: x}]}
        """
    )
    scenario.machine.top.planned["call"] = [replace(scenario.machine.top.planned["call"][0], call=CALL)]
    scenario.driver.called = "x: {runs-on: any, steps: [{run: x}]}\ny: {needs: x, runs-on: any, steps: [{run: x}]}"
    assert scenario.finish("first") == ["call / x"]
    assert scenario.finish("call / x") == ["call / y"]
    assert scenario.finish("call / y") == ["last"]
    scenario.finish("last")
    assert scenario.machine.top.results["call"].outputs == {"called": "x,y"}
    assert scenario.get_statuses() == dict.fromkeys(["first", "call", "last", "call / x", "call / y"], "success")


def test_recursive_calls_hit_the_depth_limit() -> None:
    scenario = Scenario(
        "first: {runs-on: any, steps: [{run: x}]}\ncall: {needs: first, runs-on: any, steps: [{run: x}]}"
    )
    top = scenario.machine.top

    def call_recursively(job: MatrixJob) -> WorkflowInstance:
        workflow = make_workflow("call: {runs-on: any, steps: [{run: x}]}", job)
        workflow.planned["call"] = [replace(workflow.planned["call"][0], call=CALL)]
        return workflow

    top.planned["call"] = [replace(top.planned["call"][0], call=CALL)]
    scenario.driver.call = call_recursively
    scenario.finish("first")
    assert scenario.machine.is_finished
    assert scenario.machine.get_status() == "failure"
    assert max(len(job.list_callers()) for job in scenario.machine.iter_jobs()) == 9


GROUPED = """
a: {runs-on: any, steps: [{run: x}]}
b: {runs-on: any, steps: [{run: x}]}
c: {runs-on: any, steps: [{run: x}]}
free: {runs-on: any, steps: [{run: x}]}
"""


def test_concurrency_group_runs_one_job_and_queues_the_newest() -> None:
    scenario = Scenario(GROUPED, groups={"a": Concurrency("g"), "b": Concurrency("G"), "c": Concurrency("g")})
    assert scenario.running == ["a", "free"]
    assert scenario.driver.events == ["b cancelled"]
    assert scenario.finish("a") == ["free", "c"]


def test_concurrency_queue_keeps_all_jobs() -> None:
    scenario = Scenario(GROUPED, groups=dict.fromkeys("abc", Concurrency("g", pending_max=100)))
    assert scenario.finish("a") == ["free", "b"]
    assert scenario.finish("b") == ["free", "c"]


def test_cancel_in_progress_cancels_earlier_jobs() -> None:
    groups = {"a": Concurrency("g"), "b": Concurrency("g"), "c": Concurrency("g", cancel_in_progress=True)}
    scenario = Scenario(GROUPED, groups=groups)
    assert scenario.running == ["c", "free"]  # None of them had started yet.
    assert scenario.driver.events == ["a cancelled", "b cancelled"]


@pytest.mark.parametrize("cancel_in_progress", [False, True])
def test_combinations_held_back_by_max_parallel_do_not_supersede_each_other(cancel_in_progress: bool) -> None:
    scenario = Scenario(
        "m: {runs-on: any, strategy: {max-parallel: 1, matrix: {n: [1, 2, 3]}}, steps: [{run: x}]}",
        groups={"m": Concurrency("g", cancel_in_progress)},
    )
    assert [scenario.running, *(scenario.finish(f"m ({n})") for n in (1, 2))] == [["m (1)"], ["m (2)"], ["m (3)"]]


def test_deadlock_cancels_the_job_with_the_least_id_while_other_jobs_run() -> None:
    def call(job: MatrixJob) -> WorkflowInstance:
        needed = "x" if job.id == "y" else "y"
        return make_workflow(f"job: {{concurrency: {needed}, runs-on: any, steps: [{{run: x}}]}}", job)

    workflow = make_workflow(
        """
        y: {concurrency: y, uses: ./.github/workflows/it.yml}
        x: {concurrency: x, uses: ./.github/workflows/it.yml}
        slow: {runs-on: any, steps: [{run: x}]}
        """
    )
    driver = FakeDriver()
    driver.call = call
    machine = RunMachine(workflow, driver, 5)
    machine.start()
    assert list(driver.running) == ["y / job", "slow"]
    reasons = {job.id: job.outcome.reason for job in machine.iter_jobs()}
    assert reasons["x / job"] == "deadlock: concurrency group y is held by y, which is waiting for x"


def test_called_workflow_waits_for_its_concurrency_group() -> None:
    def grouped(job: MatrixJob) -> WorkflowInstance:
        workflow = make_workflow("x: {runs-on: any, steps: [{run: x}]}", job)
        plan = replace(workflow.submission.plan, concurrency=Concurrency("deploy"))
        return WorkflowInstance(
            replace(workflow.submission, plan=plan), RunValues(), prefix=workflow.prefix, caller=job
        )

    workflow = make_workflow("a: {runs-on: any, steps: [{run: x}]}\nb: {runs-on: any, steps: [{run: x}]}")
    for key in "ab":
        workflow.planned[key] = [replace(workflow.planned[key][0], call=CALL)]
    driver = FakeDriver()
    driver.call = grouped
    machine = RunMachine(workflow, driver, 5)
    machine.start()
    assert list(driver.running) == ["a / x"]
    machine.finish_job(driver.running.pop("a / x"), JobOutcome("success"))
    assert list(driver.running) == ["b / x"]
    machine.finish_job(driver.running.pop("b / x"), JobOutcome("success"))
    assert (machine.is_finished, machine.get_status()) == (True, "success")


def test_always_jobs_survive_run_cancellation() -> None:
    scenario = Scenario(
        """
        a: {runs-on: any, steps: [{run: x}]}
        b: {runs-on: any, if: always(), steps: [{run: x}]}
        queued: {runs-on: any, steps: [{run: x}]}
        later: {needs: a, runs-on: any, steps: [{run: x}]}
        clean: {needs: a, if: always(), runs-on: any, steps: [{run: x}]}
        """,
        jobs_max=2,
    )
    scenario.machine.cancel("enough")
    assert scenario.driver.events == ["interrupt a: enough", "queued cancelled"]
    assert scenario.finish("a", "cancelled") == ["b", "clean"]
    scenario.finish("b")
    scenario.finish("clean")
    assert scenario.machine.is_finished
    assert scenario.machine.get_status() == "cancelled"
    assert scenario.get_statuses()["later"] == "skipped"


def test_jobs_with_a_previous_result_are_not_rerun() -> None:
    workflow = make_workflow("a: {runs-on: any, steps: [{run: x}]}\nb: {needs: a, runs-on: any, steps: [{run: x}]}")
    driver = FakeDriver()
    previous = {"a": JobOutcome("success", "", {"x": "kept"})}
    machine = RunMachine(workflow, driver, 2, lambda job: previous.get(job.id))
    machine.start()
    assert list(driver.running) == ["b"]
    assert workflow.results["a"].outputs == {"x": "kept"}


def test_only_selected_matrix_combinations_run() -> None:
    jobs = """
        m: {runs-on: any, strategy: {matrix: {n: [1, 2, 3]}}, steps: [{run: x}]}
        b: {needs: m, runs-on: any, steps: [{run: x}]}
    """
    driver = FakeDriver()
    RunMachine(make_workflow(jobs), driver, 5, is_selected=lambda job: job.matrix.get("n", 2) == 2).start()
    assert list(driver.running) == ["m (2)"]
    idle_driver = FakeDriver()
    RunMachine(make_workflow(jobs), idle_driver, 5, is_selected=lambda job: "n" not in job.matrix).start()
    assert idle_driver.events == ["m (1) skipped", "m (2) skipped", "m (3) skipped", "b skipped"]


def test_selecting_a_job_includes_its_needs() -> None:
    workflow = make_workflow(
        """
        a: {runs-on: any, steps: [{run: x}]}
        b: {needs: a, runs-on: any, steps: [{run: x}]}
        c: {needs: b, runs-on: any, steps: [{run: x}]}
        d: {runs-on: any, steps: [{run: x}]}
        """
    )
    assert [job.id for job in select_jobs(workflow.submission, ["b"]).plan.jobs] == ["a", "b"]


def test_long_dependency_chain_does_not_recurse() -> None:
    count = 500
    jobs = (f"j{n}: {{needs: [{f'j{n - 1}' if n else ''}], runs-on: any, steps: [{{run: x}}]}}" for n in range(count))
    scenario = Scenario("\n".join(jobs))
    scenario.finish("j0", "failure")
    assert scenario.machine.is_finished
    assert scenario.driver.events[-1] == f"j{count - 1} skipped"


def test_parallel_jobs_share_the_reservation_of_the_run() -> None:
    scenario = Scenario(
        """
        large: {runs-on: [cpu-8, disk-1tb], steps: [{run: x}]}
        half1: {runs-on: cpu-4, steps: [{run: x}]}
        half2: {runs-on: cpu-4, steps: [{run: x}]}
        half3: {runs-on: cpu-4, steps: [{run: x}]}
        gpu: {runs-on: gpu, steps: [{run: x}]}
        explicit: {runs-on: disk-1tb, steps: [{run: x}]}
        """
    )
    assert scenario.running == ["large", "gpu", "explicit"]
    assert scenario.finish("large") == ["gpu", "explicit", "half1", "half2"]
    assert scenario.finish("half1") == ["gpu", "explicit", "half2", "half3"]
