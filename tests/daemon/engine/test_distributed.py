"""Tests for distributing an engine workflow as the jobs of a run while preserving its semantics."""

import json
from collections.abc import Mapping
from dataclasses import replace
from itertools import product
from typing import Any, get_args

import pytest

from coterie import Run
from coterie.actions.runner.jobs.contexts import build_needs_context
from coterie.actions.runner.steps.conditions import build_needs_functions, decide_step
from coterie.engine.distributed.checks import NotDistributableError, Placement
from coterie.engine.distributed.conditions import CONDITION_NEEDS_MAX, build_job_condition
from coterie.engine.distributed.document import (
    EVENT,
    DistributedPlan,
    add_outputs_step,
    plan_distribution,
)
from coterie.engine.distributed.job import NeededJob, build_initial_rows, extract_step_workflow
from coterie.engine.distributed.job_builder import JOB_TIMEOUT_MINUTES, RELEASE_LABELS
from coterie.engine.distributed.payload import find_required_steps, read_payload
from coterie.engine.files.reader import read_workflow_text
from coterie.engine.journal.port import StepRow
from coterie.engine.machine.execution_machine import ExecutionMachine
from coterie.engine.machine.execution_table import Ready
from coterie.engine.machine.step_graph import StepGraph
from coterie.engine.model import InputSpec, Merge, StepSpec, WorkflowSpec
from coterie.engine.planning.spec_values import InvalidSpec
from coterie_protocols.clock.ops import TASKS_MAX
from coterie_protocols.effects import NeedResult
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.model import Plan, PlannedJob
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.task_specs import build_task_specs

ETL = """coterie: 1
name: The "ETL" of ${{ missing }}
inputs:
  count: {type: integer, default: 3}
variables: {odd: "quote ' and ${{ this"}
steps:
  fetch:
    type: process
    function: etl:fetch
    kwargs: {count: "${{ inputs.count }}"}
    retry: {max_attempts: 3, base_delay: 100ms}
    timeout: 30s
  size:
    type: conditional
    needs: fetch
    branches:
      - {name: it's many, if: "steps.fetch.result[1]", then: [square]}
      - {name: few, then: [nothing]}
  square: {type: map, needs: fetch, items: "${{ steps.fetch.result }}", step: {type: process, function: "etl:square"}}
  nothing: {type: shell, run: "echo '${{ vars.odd }}' $HOME"}
  report:
    type: process
    function: etl:report
    needs: [square, nothing]
    args: [{$result: fetch}]
outputs: {total: "${{ steps.report.result }}"}
"""


def etl() -> WorkflowSpec:
    return read_workflow_text(ETL, "etl.yml")


def plan_as_daemon(distribution: DistributedPlan) -> Plan:
    """Plan the generated workflow as a daemon would."""
    plan = plan_workflow("etl.yml", distribution.text, event=EVENT)
    assert plan.warnings == ()
    return plan


def plan_jobs(spec: WorkflowSpec, placement: Placement = "job", *, source: bool = False) -> dict[str, PlannedJob]:
    return {job.id: job for job in plan_as_daemon(plan_distribution(spec, {}, placement=placement, source=source)).jobs}


def flow(*steps: StepSpec, **changed: Any) -> WorkflowSpec:
    return WorkflowSpec("flow", steps=steps, **changed)


def value(id_: str, *needs: str, **changed: Any) -> StepSpec:
    return StepSpec(id_, "process", needs, config={"expression": "1"}, **changed)


# --- placement job ---


def test_each_step_is_a_job_that_waits_for_what_it_reads() -> None:
    jobs = plan_jobs(etl(), source=True)
    assert {id_.partition(" ")[0]: job.needs for id_, job in jobs.items()} == {
        "fetch": (),
        "size": ("fetch",),
        "square--items": ("fetch", "size"),
        "square--dispatch": ("square--items",),
        "square--batch": ("square--items", "fetch", "size"),
        "square": ("square--items", "square--dispatch"),
        "nothing": ("size",),
        "report": ("square", "nothing", "fetch"),
        "outputs": ("report",),
    }
    jobs = {id_: job for id_, job in jobs.items() if not id_.startswith("square")}
    for id_, job in jobs.items():
        checkout, _, step = job.steps
        assert checkout.uses == "actions/checkout@v4"
        assert step.env == {"COTERIE_STEP": id_}
        assert set(job.outputs) == {"state", "arm", "result", "value", "error", "artifact", "returns", "warnings"}
        assert (job.labels, job.timeout_minutes) == (("self-hosted", *RELEASE_LABELS), JOB_TIMEOUT_MINUTES)
    assert len({job.steps[-1].run for job in jobs.values()}) == 1


def test_user_text_is_never_evaluated_by_a_shell_or_expression() -> None:
    spec = etl()
    distribution = plan_distribution(spec, {"count": 7}, placement="job", source=False)
    for text in ("quote '", "$HOME", "${{ missing", "etl:fetch", "$result"):
        assert text not in distribution.text
    assert plan_as_daemon(distribution).name == 'The "ETL" of $ {{ missing }}'
    received, inputs, _ = read_payload(json.loads(json.dumps(distribution.payload)))
    assert replace(received, steps=received.steps[:-1], outputs=spec.outputs) == replace(
        spec, steps=tuple(replace(step, line=0, column=0) for step in spec.steps)
    )
    assert inputs == {"count": 7}


def test_a_name_may_be_anything() -> None:
    spec = flow(value("a", name="a: \"b\"\n\t# \x7f\x85 ☂ 😀 ${{ github.sha }} {x} 'y'"), name="- [x]\u2028& *y !!z %")
    job = plan_jobs(spec)["a"]
    assert job.name == "a: \"b\"  #    ☂ 😀 $ {{ github.sha }} {x} 'y'"


def test_options_of_a_job() -> None:
    spec = flow(value("a", tolerated=True), value("b", "a"), timeout_s=90.0)
    jobs = plan_jobs(spec)
    assert [job.continue_on_error for job in jobs.values()] == [True, False]
    assert {job.timeout_minutes for job in jobs.values()} == {1.5}
    assert build_task_specs(plan_as_daemon(plan_distribution(spec, {}, placement="job", source=False)), "job")[
        1
    ].conditional


def test_the_outputs_of_the_workflow_are_its_last_step() -> None:
    spec = flow(value("a"), value("Outputs", "a"), outputs={"x": "${{ steps.a.result }}"})
    last = add_outputs_step(spec).steps[-1]
    assert (last.id, last.needs, last.merge, dict(last.config)) == (
        "outputs-2",
        ("a",),
        "ended",
        {"values": spec.outputs},
    )
    assert add_outputs_step(flow(value("a"))) == flow(value("a"))


def test_finds_every_kind_of_step_reference() -> None:
    nested = {
        "type": "map",
        "config": {"items": [1], "step": {"type": "process", "config": {"expression": "steps.m.result"}}},
    }
    steps = {
        "template": StepSpec("s", "shell", ("n",), config={"run": "${{ steps.m.result }}"}),
        "if": value("s", "n", if_="steps.m.state == 'completed'"),
        "expression": StepSpec("s", "process", ("n",), config={"expression": "steps.m.result"}),
        "branch": StepSpec("s", "conditional", ("n",), config={"branches": [{"name": "x", "if": "steps.m.result"}]}),
        "argument": StepSpec("s", "process", ("n",), config={"function": "a:b", "kwargs": {"x": [{"$result": "m"}]}}),
        "map": StepSpec("s", "map", ("n",), config={"items": [1], "step": nested}),
    }
    for variant, step in steps.items():
        spec = flow(value("m"), value("n", "m"), step)
        assert (variant, find_required_steps(step, spec)) == (variant, ("n", "m"))


# --- placement run ---


def test_placement_run_is_one_job() -> None:
    spec = replace(etl(), max_parallel=3, fail_fast=True, timeout_s=60.0)
    distribution = plan_distribution(spec, {}, placement="run", source=True)
    (job,) = plan_as_daemon(distribution).jobs
    assert (job.id, job.needs, job.steps[-1].env, distribution.notes) == ("workflow", (), {}, ())
    received, _, _ = read_payload(distribution.payload)
    assert (received.outputs, received.max_parallel, received.timeout_s) == (spec.outputs, 3, 60.0)


# --- results ---


def test_reads_results_and_outputs_from_a_run() -> None:
    out = StepSpec("out", "output", ("a",), config={"values": {"x": 1}})
    spec = flow(value("a"), out, value("b"), outputs={"y": "${{ steps.a.result }}"})
    jobs: list[dict[str, Any]] = [
        {"id": "a", "outputs": {"state": "completed", "result": "[1]"}},
        {"id": "out", "outputs": {"state": "completed", "result": '{"x":1}'}},
        {"id": "b", "outputs": {"state": "failed", "result": "null"}},
        {"id": "c", "outputs": {}},
        {"id": "outputs", "outputs": {"state": "completed", "result": '{"y":[1]}'}},
    ]
    assert Run(None, {"run": "r", "jobs": jobs}).results == {"a": [1], "out": {"x": 1}, "outputs": {"y": [1]}}
    assert Run(None, {"run": "r", "jobs": jobs}, spec, "job").outputs == {"x": 1, "y": [1]}
    assert Run(None, {"run": "r", "jobs": jobs[:1]}, spec, "job").outputs == {}
    whole = {"id": "workflow", "outputs": {"state": "completed", "result": '{"y":[1]}'}}
    assert Run(None, {"run": "r", "jobs": [whole]}, spec, "run").outputs == {"y": [1]}
    assert (
        Run(None, {"run": "r", "jobs": [{"id": "workflow", "outputs": {"state": "failed"}}]}, spec, "run").outputs == {}
    )


# --- merge rules ---

OUTCOMES: Mapping[str, tuple[NeededJob, StepRow]] = {
    "completed": (NeededJob("success", {"state": "completed", "result": "1"}), StepRow(0, "completed", result=b"1")),
    "tolerated": (NeededJob("success", {"state": "failed"}), StepRow(0, "failed", tolerated=True)),
    "lost": (NeededJob("success", {}), StepRow(0, "failed", tolerated=True)),
    "skipped itself": (NeededJob("success", {"state": "skipped"}), StepRow(0, "skipped")),
    "skipped": (NeededJob("skipped", {}), StepRow(0, "skipped")),
    "failed": (NeededJob("failure", {"state": "failed"}), StepRow(0, "failed")),
    "cancelled": (NeededJob("cancelled", {}), StepRow(0, "cancelled")),
}


def starts(condition: str, needs: Mapping[str, NeededJob]) -> bool:
    """Return whether a peer would start a job with this `if` condition."""
    results = {id_: NeedResult(need.result, need.outputs) for id_, need in needs.items()}
    functions = build_needs_functions({id_: need.result for id_, need in needs.items()})
    return decide_step(condition, {"needs": build_needs_context(results)}, functions).holds


def runs(spec: WorkflowSpec, rows: list[StepRow]) -> bool:
    """Return whether the engine would run the last step, given the rows of the other steps."""
    machine = ExecutionMachine.restore(StepGraph.from_spec(spec), rows, 0)
    machine.begin(0)
    return Ready(len(spec.steps) - 1) in machine.take_effects()


@pytest.mark.parametrize("merge", [merge for merge in get_args(Merge) if merge != "first"])
@pytest.mark.parametrize("count", [1, 2, 3])
@pytest.mark.parametrize("if_", ["", "true"])
def test_a_job_starts_where_the_engine_would_run_the_step(merge: Merge, count: int, if_: str) -> None:
    ids = [f"n-{number}" for number in range(count)]
    last = value("last", *ids, merge=merge)
    spec = flow(*(value(id_, if_=if_) for id_ in ids), last)
    possible = [end for end in OUTCOMES if if_ or end != "skipped itself"]
    for ends in product(possible, repeat=count):
        needs = {id_: OUTCOMES[end][0] for id_, end in zip(ids, ends, strict=True)}
        rows = [replace(OUTCOMES[end][1], position=position, ended_ms=1) for position, end in enumerate(ends)]
        expected = runs(spec, rows)
        assert (ends, starts(build_job_condition(last, spec), needs)) == (ends, expected)
        part = extract_step_workflow(spec, last)
        assert (ends, runs(part, build_initial_rows(part, "last", needs, 1, None))) == (ends, expected)


@pytest.mark.parametrize(("arm", "expected"), [("it's", True), ("other", False), ("", False), (None, False)])
def test_branch_must_have_been_chosen(arm: str | None, expected: bool) -> None:
    step = value("step", "chooser", arms={"chooser": "it's"})
    outputs = {"state": "completed"} if arm is None else {"state": "completed", "arm": arm}
    assert (
        starts(build_job_condition(step, flow(value("chooser"), step)), {"chooser": NeededJob("success", outputs)})
        is expected
    )


def test_oversized_condition_is_evaluated_in_the_job() -> None:
    ids = [f"{'x' * 90}-{number}" for number in range(400)]
    few = value("few", *ids[:CONDITION_NEEDS_MAX])
    spec = flow(*(value(id_, if_="true") for id_ in ids), value("last", *ids), few, value("after", "last"))
    jobs = plan_jobs(spec)
    assert jobs["last"].if_ == "always()"
    assert jobs["few"].if_ is not None
    assert len(jobs["few"].if_) > 10_000
    assert jobs["after"].if_ == "always() && (needs.last.result == 'success' && needs.last.outputs.state != 'skipped')"
    part = extract_step_workflow(spec, spec.steps[-3])
    needs = dict.fromkeys(ids, NeededJob("success", {"state": "completed", "result": "1"}))
    assert runs(part, build_initial_rows(part, "last", needs, 1, None))
    assert not runs(part, build_initial_rows(part, "last", {**needs, ids[7]: NeededJob("failure", {})}, 1, None))


def test_an_ordinary_condition_can_be_read() -> None:
    spec = flow(
        value("a"), value("b", "a"), StepSpec("c", "process", config={"function": "x:y", "args": [{"$result": "a"}]})
    )
    assert {id_: job.if_ for id_, job in plan_jobs(spec).items()} == {
        "a": None,
        "b": "always() && needs.a.result == 'success'",
        "c": "always()",
    }


# --- extracting a step ---


def test_extracted_workflow_has_the_step_and_its_inputs() -> None:
    spec = etl()
    part = extract_step_workflow(spec, spec.steps[-1])
    assert [step.id for step in part.steps] == ["fetch", "square", "nothing", "report"]
    assert [step.type for step in part.steps] == ["process"] * 4
    assert part.steps[1].needs == ("fetch",)
    assert (part.outputs, part.variables) == ({}, spec.variables)


def test_earlier_attempts_of_other_peers_count_as_lost() -> None:
    part = flow(value("a"))
    assert build_initial_rows(part, "a", {}, 1, None) == []
    (row,) = build_initial_rows(part, "a", {}, 3, None)
    assert (row.state, row.attempt, row.lost) == ("running", 2, 1)
    machine = ExecutionMachine.restore(StepGraph.from_spec(part), [row], 0)
    machine.begin(0)
    machine.wake(0)
    machine.mark_started(0, 0)
    assert (machine.row(0).attempt, machine.row(0).lost) == (3, 2)
    (row,) = build_initial_rows(part, "a", {}, 900, None)
    assert row.attempt < 10


def test_missing_dependency_result_raises() -> None:
    with pytest.raises(UserError, match="result of a dependency of this step is missing"):
        build_initial_rows(flow(value("a"), value("b", "a")), "b", {}, 1, None)


# --- unsupported workflows ---

UNSUPPORTED: list[tuple[StepSpec, str]] = [
    (StepSpec("s", "input", config={"fields": [{"name": "ok"}]}), "waits for input"),
    (StepSpec("s", "wait", config={"signal": "go"}), "waits for a signal"),
    (StepSpec("s", "wait", config={"execution": "ex-1"}), "waits for an execution"),
    (StepSpec("s", "workflow", config={"id": "other"}), "runs another workflow"),
    (StepSpec("s", "map", config={"items": [1], "step": {"type": "wait", "config": {"signal": "go"}}}), "for a signal"),
    (StepSpec("s", "map", config={"items": [1], "step": {"type": "shell", "config": {"run": "x"}, "key": "k"}}), "'k'"),
    (value("s", "a", "b", merge="first"), "merge: first"),
    (value("s", compensate=StepSpec("s-undo", "shell", ("s",), config={"run": "x"})), "compensation"),
    (value("s", key="database"), "'database'"),
    (value("s", resources={"cpu": 1.0, "licence": 1.0}), "uses per-machine resources (licence)"),
    (value("__s"), "is not a valid job id"),
    (value("A"), "differ only by case"),
    (
        StepSpec("s", "conditional", config={"branches": [{"name": "x", "if": "true"}, {"name": "X"}]}),
        "x and X, which differ only by case",
    ),
]


@pytest.mark.parametrize(("step", "reported"), UNSUPPORTED, ids=[message for _, message in UNSUPPORTED])
def test_job_placement_rejects_unsupported_steps(step: StepSpec, reported: str) -> None:
    with pytest.raises(NotDistributableError) as caught:
        plan_distribution(flow(value("a"), value("b"), step), {}, placement="job", source=False)
    assert reported in caught.value.message
    assert "placement local" in caught.value.hint


def test_run_placement_supports_more_steps() -> None:
    able = [step for step, reported in UNSUPPORTED if reported.split()[0] not in ("waits", "for", "runs", "uses")]
    for step in able:
        plan_distribution(flow(value("a"), value("b"), step), {}, placement="run", source=False)
    inner: dict[str, Any] = {"schema": "coterie.workflow/1", "id": "inner", "steps": []}
    below = StepSpec("s", "workflow", config={"document": inner})
    plan_distribution(flow(below), {}, placement="run", source=False)
    for step, reported in UNSUPPORTED[:3]:
        with pytest.raises(NotDistributableError, match=reported):
            plan_distribution(flow(step), {}, placement="run", source=False)
    with pytest.raises(NotDistributableError, match="provide its document"):
        plan_distribution(flow(UNSUPPORTED[3][0]), {}, placement="run", source=False)


@pytest.mark.parametrize("placement", get_args(Placement))
def test_rejects_a_workflow_without_steps(placement: Placement) -> None:
    with pytest.raises(NotDistributableError, match="no steps"):
        plan_distribution(flow(), {}, placement=placement, source=False)


def test_rejects_too_many_steps() -> None:
    steps = [value(f"s{number}") for number in range(TASKS_MAX)]
    plan_distribution(flow(*steps), {}, placement="job", source=False)
    with pytest.raises(NotDistributableError, match=f"{TASKS_MAX} jobs"):
        plan_distribution(flow(*steps, outputs={"x": "1"}), {}, placement="job", source=False)


def test_reports_all_reasons_at_once() -> None:
    with pytest.raises(NotDistributableError) as caught:
        plan_distribution(
            flow(value("a", key="k"), StepSpec("b", "wait", config={"signal": "x"})), {}, placement="job", source=False
        )
    assert "step 'a'" in caught.value.message
    assert "step 'b'" in caught.value.message


def test_step_resources_become_labels() -> None:
    spec = flow(value("a", resources={"cpu": 0.5, "memory": 400.0 * 2**20}), value("b", resources={"cpu": 2, "gpu": 1}))
    jobs = json.loads(plan_distribution(spec, {}, placement="job", source=False).text)["jobs"]
    assert jobs["a"]["runs-on"] == ["self-hosted", "cpu-0.5", "memory-400mb", *RELEASE_LABELS]
    [job] = json.loads(plan_distribution(spec, {}, placement="run", source=False).text)["jobs"].values()
    assert job["runs-on"] == ["self-hosted", "cpu-2", "memory-400mb", "gpu", *RELEASE_LABELS]


def test_ignored_options_are_reported() -> None:
    many = [value(f"s{number}", priority=1.0) for number in range(7)]
    queued = value("q", queue_timeout_s=1.0, resources={"cpu": 1.0})
    spec = flow(*many, queued, max_parallel=2, fail_fast=True, timeout_s=60.0)
    distribution = plan_distribution(spec, {}, placement="job", source=False)
    reported = " ".join(distribution.notes)
    for text in ("max_parallel", "fail_fast", "60 s", "(affects s0, s1, s2, s3, s4, …)", "queue_timeout"):
        assert text in reported
    assert plan_distribution(spec, {}, placement="run", source=False).notes == ()
    assert plan_distribution(flow(value("a")), {}, placement="job", source=False).notes == ()


def test_invalid_workflow_is_rejected_before_submission() -> None:
    with pytest.raises(InvalidSpec, match="type 'unheard'"):
        plan_distribution(flow(StepSpec("a", "unheard")), {}, placement="job", source=False)
    with pytest.raises(InvalidSpec, match="does not depend on it"):
        plan_distribution(flow(value("a"), value("b", if_="steps.a.result")), {}, placement="job", source=False)
    with pytest.raises(UserError, match="'n' is required"):
        plan_distribution(flow(value("a"), inputs=(InputSpec("n", required=True),)), {}, placement="job", source=False)


@pytest.mark.parametrize(
    ("event", "reported"),
    [
        ([], "not contain an engine workflow"),
        ({}, "not contain an engine workflow"),
        ({"coterie": {"schema": "coterie.spread/9"}}, "the same version"),
        ({"coterie": {"schema": "coterie.spread/3", "options": {"maps": {"a": {}}}}}, "has batches"),
    ],
)
def test_rejects_unknown_payloads(event: object, reported: str) -> None:
    with pytest.raises(UserError) as caught:
        read_payload(event)
    assert reported in f"{caught.value.message} {caught.value.hint}"
