"""Tests running a whole workflow as one task."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie_protocols.clock.ops import TASKS_MAX
from coterie_protocols.effects import NeedResult
from coterie_protocols.workflow.planning.plan import plan_workflow
from support.runner_harness import RunnerHarness


@pytest.fixture
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


async def run_workflow(harness: RunnerHarness, workflow: str) -> tuple[str, dict[str, str], str]:
    result = await harness.run(harness.make_task(workflow, placement="run"))
    assert all(report.started_ms <= report.ended_ms for report in result.jobs)
    assert list(harness.work_dir.iterdir()) == []
    return result.status, {report.id: report.status for report in result.jobs}, result.reason


async def test_jobs_start_after_their_needs_and_get_their_outputs(harness: RunnerHarness) -> None:
    workflow = """
on: push
jobs:
  a:
    runs-on: any
    outputs: {x: "${{ steps.s.outputs.x }}"}
    steps: [{id: s, run: echo x=from-a >>$GITHUB_OUTPUT}]
  b:
    needs: a
    runs-on: any
    steps: [{run: "echo b has ${{ needs.a.outputs.x }}"}]
  c: {runs-on: any, needs: [a, b], steps: [{run: "echo c after ${{ needs.b.result }}"}]}
"""
    assert await run_workflow(harness, workflow) == ("success", {"a": "success", "b": "success", "c": "success"}, "")
    assert "b | b has from-a" in harness.log.lines
    assert "c | c after success" in harness.log.lines
    assert harness.reported_steps == ["a", "b", "c"]


async def test_failure_skips_dependents_unless_a_condition_allows_them(harness: RunnerHarness) -> None:
    workflow = """
on: push
jobs:
  a: {runs-on: any, steps: [{run: exit 3}]}
  b: {needs: a, runs-on: any, steps: [{run: "true"}]}
  c: {needs: b, runs-on: any, steps: [{run: "true"}]}
  d: {needs: b, runs-on: any, if: failure(), steps: [{run: "true"}]}
  e: {needs: [c], runs-on: any, if: always(), steps: [{run: "true"}]}
  f: {needs: e, runs-on: any, steps: [{run: "true"}]}
"""
    status, jobs, reason = await run_workflow(harness, workflow)
    assert status == "failure"
    assert jobs == {"a": "failure", "b": "skipped", "c": "skipped", "d": "success", "e": "success", "f": "skipped"}
    assert reason == "a: step 'Run exit 3': Process completed with exit code 3."


async def test_continue_on_error_job_counts_as_success_for_dependents(harness: RunnerHarness) -> None:
    workflow = """
on: push
jobs:
  a: {runs-on: any, continue-on-error: true, steps: [{run: exit 1}]}
  b: {needs: a, runs-on: any, steps: [{run: "test ${{ needs.a.result }} = success"}]}
"""
    assert await run_workflow(harness, workflow) == ("success", {"a": "failure", "b": "success"}, "")


async def test_a_matrix_fails_fast(harness: RunnerHarness) -> None:
    workflow = """
on: push
jobs:
  m:
    runs-on: any
    strategy: {matrix: {n: [1, 2, 3]}}
    steps: [{run: "[ ${{ matrix.n }} = 2 ] && exit 1; sleep 1000"}]
  after: {needs: m, runs-on: any, if: always(), steps: [{run: "echo ${{ needs.m.result }}"}]}
"""
    status, jobs, _ = await run_workflow(harness, workflow)
    assert (status, jobs) == (
        "failure",
        {"m (1)": "cancelled", "m (2)": "failure", "m (3)": "cancelled", "after": "success"},
    )
    assert "after | failure" in harness.log.lines


@pytest.mark.slow
async def test_matrix_without_fail_fast_merges_outputs(harness: RunnerHarness) -> None:
    workflow = """
on: push
jobs:
  m:
    runs-on: any
    strategy: {fail-fast: false, max-parallel: 1, matrix: {n: [1, 2, 3]}}
    outputs: {last: "${{ steps.s.outputs.last }}", one: "${{ steps.s.outputs.one }}"}
    steps:
      - id: s
        run: |
          echo last=${{ matrix.n }} >>$GITHUB_OUTPUT
          [ ${{ matrix.n }} != 1 ] || echo one=yes >>$GITHUB_OUTPUT
          [ ${{ matrix.n }} != 2 ]
  after:
    needs: m
    runs-on: any
    if: always()
    steps: [{run: "echo ${{ needs.m.outputs.last }} ${{ needs.m.outputs.one }}"}]
"""
    status, jobs, _ = await run_workflow(harness, workflow)
    assert (status, jobs["m (1)"], jobs["m (2)"], jobs["m (3)"]) == ("failure", "success", "failure", "success")
    assert "after | 3 yes" in harness.log.lines


DYNAMIC = """
on: push
jobs:
  list:
    runs-on: any
    outputs: {n: "${{ steps.s.outputs.n }}"}
    steps: [{id: s, run: "echo 'n=[1, 2]' >>$GITHUB_OUTPUT"}]
  m:
    needs: list
    runs-on: any
    strategy: {matrix: {n: "${{ fromJSON(needs.list.outputs.n) }}"}}
    steps: [{run: "echo it is ${{ matrix.n }}"}]
"""
LISTED = {"list": NeedResult("success", {"n": "[1, 2]"})}


async def test_expands_a_matrix_from_a_job_output(harness: RunnerHarness) -> None:
    result = await harness.run(harness.make_task(DYNAMIC, placement="run", files={"test.yml": DYNAMIC}))
    assert {report.id: report.status for report in result.jobs} == dict.fromkeys(["list", "m (1)", "m (2)"], "success")
    assert "m (2) | it is 2" in harness.log.lines


async def test_deferred_task_expands_into_runnable_combinations(harness: RunnerHarness) -> None:
    waiting = next(job.id for job in plan_workflow("test.yml", DYNAMIC, event="push").jobs if job.job == "m")
    task = harness.make_task(DYNAMIC, waiting, needs=LISTED, files={"test.yml": DYNAMIC})
    result = await harness.run(task)
    assert (result.status, [combination.id for combination in result.combinations]) == ("success", ["m (1)", "m (2)"])
    combination = await harness.run(replace(task, task="m (2)"))
    assert (combination.status, combination.jobs, "it is 2" in harness.log.lines) == ("success", (), True)
    invalid = await harness.run(replace(task, needs={"list": NeedResult("success", {"n": "nonsense"})}))
    assert (invalid.status, invalid.combinations) == ("failure", ())


CALLER = """
on: push
jobs:
  call:
    uses: ./called.yml
    with: {who: "world"}
    secrets: {key: "${{ github.event_name }}-hush"}
  after: {needs: call, runs-on: any, steps: [{run: "echo after ${{ needs.call.outputs.said }}"}]}
"""
CALLED = """
on:
  workflow_call:
    inputs: {who: {type: string, required: true}}
    secrets: {key: {required: true}}
    outputs: {said: {value: "${{ jobs.greet.outputs.said }}"}}
jobs:
  greet:
    runs-on: any
    outputs: {said: "${{ steps.s.outputs.said }}"}
    steps:
      - id: s
        run: |
          [ "${{ secrets.key }}" = push-hush ]
          echo "hello ${{ inputs.who }}, ${{ secrets.key }}"
          echo "said=hello ${{ inputs.who }}" >>$GITHUB_OUTPUT
  last: {needs: greet, runs-on: any, steps: [{run: "echo ${{ needs.greet.result }}"}]}
"""
FILES = {"test.yml": CALLER, "./called.yml": CALLED}


async def test_runs_a_reusable_workflow(harness: RunnerHarness) -> None:
    result = await harness.run(harness.make_task(CALLER, placement="run", files=FILES))
    assert (result.status, result.reason) == ("success", "")
    assert {report.id for report in result.jobs} == {"call", "call / greet", "call / last", "after"}
    assert "call / greet | hello world, ***" in harness.log.lines
    assert "after | after hello world" in harness.log.lines


async def test_distributed_workflow_call_is_one_task(harness: RunnerHarness) -> None:
    result = await harness.run(harness.make_task(CALLER, "call", files=FILES))
    assert (result.status, dict(result.outputs)) == ("success", {"said": "hello world"})
    assert [report.id for report in result.jobs] == ["call / greet", "call / last"]


@pytest.mark.slow
async def test_truncated_job_report_keeps_failed_jobs(harness: RunnerHarness) -> None:
    skipped = "\n".join(f"  s{number}: {{if: false, runs-on: any, steps: [{{run: x}}]}}" for number in range(TASKS_MAX))
    workflow = f"on: push\njobs:\n{skipped}\n  bad: {{runs-on: any, steps: [{{run: exit 1}}]}}"
    result = await harness.run(harness.make_task(workflow, placement="run"))
    assert (result.status, len(result.jobs), result.jobs[0].id) == ("failure", TASKS_MAX, "bad")
