"""Tests for planning: batches, critical paths and estimates of valid workflows, and the errors of invalid ones."""

import json
from collections.abc import Mapping

import pytest

from coterie.engine.model import InputSpec, StepSpec, WorkflowSpec, compute_plan_hash
from coterie.engine.planning.plan import Estimate, ExecutionPlan, WidestBatch, make_plan
from coterie.engine.planning.plan_checks import CYCLE_NAMES_MAX, CYCLES_MAX
from coterie.engine.planning.spec_document import spec_from_json, spec_to_json
from coterie.engine.planning.spec_values import InvalidSpec
from coterie_protocols.errors import InvalidWorkflow


def make_spec(needs: Mapping[str, str], **options: object) -> WorkflowSpec:
    """Return a workflow of shell steps. `needs` maps each step ID to its space-separated dependencies."""
    steps = tuple(StepSpec(id_, "shell", tuple(needed.split())) for id_, needed in needs.items())
    return WorkflowSpec("w", steps=steps, **options)


DIAMOND = make_spec({"fetch": "", "left": "fetch", "right": "fetch", "join": "left right", "alone": ""})


def get_problems(spec: WorkflowSpec, **options: object) -> list[str]:
    with pytest.raises(InvalidWorkflow) as caught:
        make_plan(spec, **options)
    assert caught.value.exit_code == 65
    return caught.value.message.splitlines()


def test_batches_hold_steps_by_their_longest_chain_of_needs() -> None:
    plan = make_plan(DIAMOND)
    assert plan.batches == (("fetch", "alone"), ("left", "right"), ("join",))
    assert (plan.steps, plan.edges, plan.widest) == (5, 4, WidestBatch(0, 2))
    assert plan.critical_path == ("fetch", "left", "join")


def test_steps_may_be_written_before_what_they_need() -> None:
    plan = make_plan(make_spec({"c": "b", "b": "a", "a": ""}))
    assert plan.batches == (("a",), ("b",), ("c",))


def test_duplicate_dependency_counts_once() -> None:
    plan = make_plan(make_spec({"a": "", "b": "a a"}))
    assert (plan.batches, plan.edges) == ((("a",), ("b",)), 1)


def test_workflow_without_steps_has_an_empty_plan() -> None:
    plan = make_plan(WorkflowSpec("w"), estimates={})
    assert (plan.batches, plan.critical_path, plan.widest) == ((), (), WidestBatch(0, 0))
    assert plan.estimated_s(1) == Estimate(1, 0.0, 0.0, 0.0)


def test_critical_path_uses_time_estimates() -> None:
    estimates = {"fetch": 1.0, "left": 2.0, "right": 5.0, "join": 1.0, "alone": 30.0}
    plan = make_plan(DIAMOND, estimates=estimates)
    assert plan.critical_path == ("alone",)
    assert make_plan(DIAMOND, estimates={**estimates, "alone": 1.0}).critical_path == ("fetch", "right", "join")


def test_estimate_depends_on_worker_count() -> None:
    plan = make_plan(DIAMOND, estimates={"fetch": 1.0, "left": 2.0, "right": 5.0, "join": 1.0})
    assert plan.estimated_s(1) == Estimate(1, sequential_s=9.0, critical_s=7.0, elapsed_s=9.0)
    assert plan.estimated_s(2) == Estimate(2, sequential_s=9.0, critical_s=7.0, elapsed_s=7.0)
    assert make_plan(DIAMOND).estimated_s(2) is None
    with pytest.raises(ValueError, match="workers must be at least 1"):
        plan.estimated_s(0)


def test_plan_hash_is_derived_from_the_document() -> None:
    plan = make_plan(DIAMOND)
    assert plan.plan_hash == compute_plan_hash(spec_to_json(DIAMOND))
    assert plan.plan_hash != make_plan(make_spec({"a": ""})).plan_hash


def test_plan_as_json() -> None:
    document = make_plan(DIAMOND, estimates={"fetch": 1.5}).to_json(workers=4)
    assert json.loads(json.dumps(document)) == {
        "schema": "coterie.execution-plan/1",
        "workflow": "w",
        "name": "w",
        "plan_hash": make_plan(DIAMOND).plan_hash,
        "steps": 5,
        "edges": 4,
        "batches": [["fetch", "alone"], ["left", "right"], ["join"]],
        "widest": {"batch": 0, "steps": 2},
        "critical_path": ["fetch", "left", "join"],
        "needs": {"left": ["fetch"], "right": ["fetch"], "join": ["left", "right"]},
        "estimate": {"workers": 4, "sequential_s": 1.5, "critical_s": 1.5, "elapsed_s": 1.5},
    }
    assert "estimate" not in make_plan(DIAMOND).to_json()


def test_cycle_is_reported_as_a_path() -> None:
    assert get_problems(make_spec({"a": "b", "b": "c", "c": "a", "d": "c"})) == ["dependency cycle: a -> b -> c -> a"]


def test_shortest_cycle_of_each_component_is_reported() -> None:
    needs = {"x": "y", "y": "x", "a": "b", "b": "c", "c": "d", "d": "a c", "free": "", "after": "a free"}
    assert get_problems(make_spec(needs)) == [
        "dependency cycle: x -> y -> x",
        "dependency cycle: c -> d -> c",
    ]


def test_self_dependency_is_reported_with_other_cycles() -> None:
    assert get_problems(make_spec({"me": "me a", "a": "b", "b": "a"})) == [
        "step 'me' needs itself",
        "dependency cycle: a -> b -> a",
    ]


@pytest.mark.slow
def test_long_cycles_are_shortened_and_many_are_counted() -> None:
    long = {f"s{number}": f"s{(number + 1) % 1000}" for number in range(1000)}
    (message,) = get_problems(make_spec(long))
    assert message.startswith("dependency cycle: s0 -> s1 -> ")
    assert f" -> … {1000 - CYCLE_NAMES_MAX} more … -> " in message
    assert message.endswith(" -> s999 -> s0")
    many = {f"{side}{number}": f"{other}{number}" for number in range(30) for side, other in ("ab", "ba")}
    messages = get_problems(make_spec(many))
    assert len(messages) == CYCLES_MAX + 1
    assert messages[0] == "… and 10 more dependency cycles" or messages[-1].startswith("… and 10")


@pytest.mark.slow
def test_long_cycle_needs_no_recursion() -> None:
    ring = {f"s{number}": f"s{(number + 1) % 10_000}" for number in range(10_000)}
    assert len(get_problems(make_spec(ring))) == 1


def test_unknown_dependency_suggests_the_closest_name() -> None:
    assert get_problems(make_spec({"fetch": "", "process": "fetsh zzz"})) == [
        "step 'process' needs 'fetsh', which does not exist; did you mean 'fetch'?",
        "step 'process' needs 'zzz', which does not exist",
    ]


def test_all_problems_are_reported_in_file_order() -> None:
    steps = (
        StepSpec("a", "shell", ("b",), line=3, column=5),
        StepSpec("b", "shell", ("a",), line=4, column=5),
        StepSpec("a", "shell", timeout_s=-1, line=5, column=5),
        StepSpec("c", "shel", ("d",), line=2, column=5),
    )
    assert get_problems(WorkflowSpec("w", steps=steps), known_types={"shell", "http"}, file="w.yml") == [
        "w.yml:2:5: step 'c' needs 'd', which does not exist",
        "w.yml:2:5: step 'c' has the unknown type 'shel'; did you mean 'shell'?; available types: http, shell",
        "w.yml:3:5: dependency cycle: a -> b -> a",
        "w.yml:5:5: duplicate step id 'a'; first defined on line 3",
        "w.yml:5:5: step 'a': timeout_s is -1; it must be a number of seconds from 0 to 1e+09",
    ]


def test_problems_know_their_step_and_place() -> None:
    with pytest.raises(InvalidSpec) as caught:
        make_plan(WorkflowSpec("w", steps=(StepSpec("a", "shell", ("a",), line=3, column=5),)))
    (problem,) = caught.value.problems
    assert (problem.step, problem.position.line, problem.position.column) == ("a", 3, 5)


@pytest.mark.parametrize(
    ("step", "message"),
    [
        (StepSpec("1", "shell"), "invalid step id '1': it must be at most 100 letters, digits"),
        (StepSpec("a b", "shell"), "invalid step id 'a b'"),
        (StepSpec("a" * 101, "shell"), "invalid step id 'aaa"),
        (StepSpec("a", "!"), "step 'a' has the unknown type '!'; a type must be an identifier"),
        (StepSpec("a", "shell", merge="sum"), "step 'a': merge is 'sum'; it must be one of none-failed"),
        (StepSpec("a", "shell", queue_timeout_s=float("nan")), "step 'a': queue_timeout_s is nan; it must be"),
        (StepSpec("a", "shell", heartbeat_timeout_s="5"), "step 'a': heartbeat_timeout_s is '5'; it must be"),
        (StepSpec("a", "shell", priority=-1), "step 'a': priority is -1; it must be from 0 to"),
        (StepSpec("a", "shell", resources={"cpu": -1}), "step 'a': resources is {'cpu': -1}; each amount must be"),
        (
            StepSpec("a", "shell", compensate=StepSpec("u", "shell", compensate=StepSpec("v", "shell"))),
            "step 'u' is a compensation and cannot have a compensation itself",
        ),
        (StepSpec("a", "shell", compensate=StepSpec("u", "shell", timeout_s=-2)), "step 'u': timeout_s is -2"),
    ],
)
def test_invalid_step_field_is_reported(step: StepSpec, message: str) -> None:
    (problem,) = get_problems(WorkflowSpec("w", steps=(step,)))
    assert problem.startswith(message)


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (WorkflowSpec("a workflow"), "invalid workflow id 'a workflow'"),
        (WorkflowSpec("w", timeout_s=-1), "the workflow's timeout_s is -1"),
        (WorkflowSpec("w", priority=-1), "the workflow's priority is -1"),
        (WorkflowSpec("w", max_parallel=-1), "the workflow's max_parallel is -1"),
        (WorkflowSpec("w", inputs=(InputSpec("a"), InputSpec("a"))), "duplicate input 'a'"),
    ],
)
def test_invalid_workflow_field_is_reported(spec: WorkflowSpec, message: str) -> None:
    (problem,) = get_problems(spec)
    assert problem.startswith(message)


CHOOSE = StepSpec("choose", "conditional", config={"branches": [{"name": "big", "if": "x"}, {"name": "small"}]})


def test_branch_of_a_conditional_is_planned() -> None:
    plan = make_plan(WorkflowSpec("w", steps=(CHOOSE, StepSpec("do", "shell", ("choose",), arms={"choose": "big"}))))
    assert plan.batches == (("choose",), ("do",))


@pytest.mark.parametrize(
    ("step", "message"),
    [
        (
            StepSpec("do", "shell", ("choose",), arms={"choose": "bigg"}),
            "step 'do' waits for branch 'bigg' of 'choose', which has only 'big', 'small'; did you mean 'big'?",
        ),
        (StepSpec("do", "shell", (), arms={"choose": "big"}), "step 'do' waits for a branch of 'choose' but does not"),
        (
            StepSpec("do", "shell", ("plain",), arms={"plain": "big"}),
            "step 'do' waits for a branch of 'plain', which has type 'shell' instead of conditional",
        ),
        (
            StepSpec("do", "shell", (), arms={"chose": "big"}),
            "step 'do' waits for a branch of 'chose', which does not exist; did you mean 'choose'?",
        ),
    ],
)
def test_unreachable_branch_is_reported(step: StepSpec, message: str) -> None:
    (problem,) = get_problems(WorkflowSpec("w", steps=(CHOOSE, StepSpec("plain", "shell"), step)))
    assert problem.startswith(message)


def test_invalid_conditional_config_is_left_to_its_executor() -> None:
    for config in ({}, {"branches": 3}, {"branches": [1, {"if": "x"}]}):
        chooser = StepSpec("choose", "conditional", config=config)
        plan = make_plan(WorkflowSpec("w", steps=(chooser, StepSpec("do", "shell", ("choose",), arms={"choose": "a"}))))
        assert plan.steps == 2


def test_executor_checks_become_step_problems() -> None:
    def check(step: StepSpec) -> list[str]:
        return [] if step.config else ["run is missing"]

    steps = (
        StepSpec("a", "shell", config={"run": "x"}, compensate=StepSpec("undo", "shell")),
        StepSpec("b", "shell", line=2),
    )
    assert get_problems(WorkflowSpec("w", steps=steps), check_step=check) == [
        "step 'undo': run is missing",
        "2:0: step 'b': run is missing",
    ]


def test_deserialized_spec_has_the_same_problems() -> None:
    spec = WorkflowSpec(
        "w", steps=(CHOOSE, StepSpec("do", "shell", ("choose",), arms={"choose": "no"}, compensate=StepSpec("u", "x")))
    )
    read = spec_from_json(spec_to_json(spec))
    assert get_problems(read, known_types={"shell", "conditional"}) == get_problems(
        spec, known_types={"shell", "conditional"}
    )


def test_a_plan_of_a_wide_workflow_is_small() -> None:
    plan = make_plan(make_spec({f"s{number}": "" for number in range(300)}))
    assert isinstance(plan, ExecutionPlan)
    assert plan.widest == WidestBatch(0, 300)
