"""Tests for planning deferred jobs and called workflows during a run."""

import pytest

from coterie_protocols.errors import InvalidWorkflow
from coterie_protocols.workflow.model import Json, PlannedJob, Submission
from coterie_protocols.workflow.planning.calls import find_called_workflows, resolve_call
from coterie_protocols.workflow.planning.deferred_jobs import (
    add_called_labels,
    evaluate_call_arguments,
    expand_job,
    plan_call,
)
from coterie_protocols.workflow.planning.plan import UnplannableWorkflow, plan_workflow
from coterie_protocols.workflow.planning.static_contexts import build_static_github_context
from coterie_protocols.workflow.run_metadata import RunMetadata

MAIN = """
on: push
jobs:
  find: {runs-on: x, steps: [{run: a}]}
  test:
    needs: find
    name: Test ${{ matrix.v }} of ${{ github.repository }}
    strategy: {matrix: {v: "${{ fromJSON(needs.find.outputs.versions) }}"}}
    runs-on: [x, "${{ vars.SIZE }}"]
    steps: [{run: a}]
  ship:
    needs: test
    uses: ./.github/workflows/ship.yml
    with: {target: "${{ needs.find.result }}", times: 3}
    secrets: inherit
"""
SHIP = """
on:
  workflow_call:
    inputs:
      target: {type: string, required: true}
      times: {type: number}
      sure: {type: boolean}
      who: {type: string, default: "${{ github.actor }}"}
jobs:
  ship: {runs-on: "${{ inputs.target }}", name: "${{ inputs.who }}: ${{ inputs.times }}", steps: [{run: a}]}
  more: {uses: ./.github/workflows/more.yml}
"""
MORE = "on: workflow_call\njobs: {a: {runs-on: x, steps: [{run: a}]}}"
FILES = {"./.github/workflows/ship.yml": SHIP, "./.github/workflows/more.yml": MORE}
GIT = RunMetadata(repository="o/r", actor="ann")


def submitted(main: str = MAIN, files: dict[str, str] = FILES) -> Submission:
    github = build_static_github_context("push", {}, GIT)
    plan = plan_workflow("ci.yml", main, event="push", github=github, files=files, variables={"SIZE": "Big"})
    return Submission(plan, "push", {}, {}, GIT, files={**files, "ci.yml": main}, variables={"": {"SIZE": "Big"}})


def job(submission: Submission, key: str) -> PlannedJob:
    return next(job for job in submission.plan.jobs if job.job == key)


def needs(versions: str) -> dict[str, Json]:
    return {"find": {"result": "success", "outputs": {"versions": versions}}}


def test_deferred_job_expands_once_its_needs_are_known() -> None:
    submission = submitted()
    assert job(submission, "test").deferred
    first, second = expand_job(submission, "test", needs("[1, 2]"))
    assert (first.id, first.name, first.labels, first.needs) == ("test (1)", "Test 1 of o/r", ("x", "big"), ("find",))
    assert (second.strategy.job_index, second.strategy.job_total, second.matrix) == (1, 2, {"v": 2})
    assert not first.deferred


@pytest.mark.parametrize(("versions", "message"), [("[]", "does not contain any values"), ("", "empty input")])
def test_reports_needs_that_yield_no_matrix(versions: str, message: str) -> None:
    with pytest.raises(UnplannableWorkflow, match=message):
        expand_job(submitted(), "test", needs(versions))


def test_a_called_workflow_is_planned_with_its_typed_inputs() -> None:
    submission = submitted()
    calling = job(submission, "ship")
    assert calling.call is not None
    assert calling.labels == ()
    arguments = evaluate_call_arguments(calling.call, {"needs": {"find": {"result": "fast"}}})
    called = plan_call(submission, calling, arguments)
    assert called.inputs == {"target": "fast", "times": 3, "sure": False, "who": "ann"}
    shipping = job(called, "ship")
    assert (shipping.name, shipping.labels) == ("ann: 3", ("fast",))
    deeper = plan_call(called, job(called, "more"), {})
    assert [one.id for one in deeper.plan.jobs] == ["a"]
    assert deeper.event == "push"


def test_caller_requires_the_labels_of_all_called_jobs() -> None:
    main = MAIN.replace("${{ needs.find.result }}", "Fast-${{ github.actor }}")
    submission = submitted(main)
    assert add_called_labels(submission, job(submission, "ship")).labels == ("fast-ann", "x")
    unknown = submitted()
    assert add_called_labels(unknown, job(unknown, "ship")).labels == ("x",)
    assert add_called_labels(unknown, job(unknown, "find")).labels == ("x",)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({}, "Input target is required, but not provided while calling."),
        ({"target": "a", "nope": 1}, "Invalid input, nope is not defined in the referenced workflow."),
        ({"target": "a", "times": "many"}, "the input 'times' of the called workflow must be a number"),
        ({"target": "a", "sure": "perhaps"}, "the input 'sure' of the called workflow must be a boolean"),
        ({"target": "a", "times": "3"}, "the input 'times' of the called workflow must be a number, not '3'"),
        ({"target": "a", "sure": "true"}, "the input 'sure' of the called workflow must be a boolean, not 'true'"),
        ({"target": [1]}, "the input 'target' of the called workflow must be a string"),
    ],
)
def test_reports_invalid_arguments(arguments: dict[str, Json], message: str) -> None:
    submission = submitted()
    with pytest.raises(InvalidWorkflow, match=message):
        plan_call(submission, job(submission, "ship"), arguments)


def test_lists_called_workflows() -> None:
    assert find_called_workflows(MAIN) == ("./.github/workflows/ship.yml",)
    assert find_called_workflows("jobs: [") == ()
    elsewhere = "o/r/.github/workflows/ship.yml@v1"
    assert find_called_workflows(SHIP, elsewhere) == ("o/r/.github/workflows/more.yml@v1",)
    assert resolve_call("$/a.yml", "") == "./a.yml"
    assert resolve_call("a/b/c.yml@d", elsewhere) == "a/b/c.yml@d"


def caller(uses: str) -> str:
    return f"on: [push, workflow_call]\njobs: {{a: {{uses: {uses}}}}}"


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({}, "ci.yml:2:18: Unable to find reusable workflow './b.yml'"),
        ({"./b.yml": "on: push\njobs: {a: {runs-on: x}}"}, "workflow_call key is not defined"),
        ({"./b.yml": caller("./b.yml")}, "Nested reusable workflow depth exceeded 9."),
        ({"./b.yml": "on: workflow_call\njobs: {a: {}}"}, "in the called workflow ./b.yml, line 2, column 11: There's"),
        ({str(number): "" for number in range(60)}, "calls 60 reusable workflows; the limit is 50"),
    ],
)
def test_reports_invalid_calls_before_the_run(files: dict[str, str], message: str) -> None:
    with pytest.raises(UnplannableWorkflow) as caught:
        plan_workflow("ci.yml", caller("./b.yml"), event="push", files=files)
    assert message in caught.value.message
