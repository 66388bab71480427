"""Tests for evaluating templates in GitHub's expression language and checking their references."""

from collections.abc import Mapping
from dataclasses import replace

import pytest

from coterie.engine.model import InputSpec, Json, StepSpec, WorkflowSpec
from coterie.engine.planning.spec_document import spec_to_bytes
from coterie.engine.template_checks import find_reference_problems, may_contain_references
from coterie.engine.templates import (
    References,
    build_contexts,
    evaluate,
    evaluate_condition,
    evaluate_deep,
    find_condition_problem,
    find_condition_references,
    find_template_problems,
    find_template_references,
    has_template,
    is_fixed,
)
from coterie_protocols.workflow.expressions import ExpressionError
from support.step_harness import FakeRun, make_step_context

RUN = FakeRun(
    results={"a": {"rows": [{"n": 1}, {"n": 2}]}, "b": "text", "none": None},
    states={"late": "running", "gone": "skipped"},
    needs_by_step={"it": ("a", "b")},
)


def make_contexts(**changes: Json) -> Mapping[str, Json]:
    return build_contexts(make_step_context(RUN, **changes), {"a": RUN.results["a"], "b": "text"})


@pytest.mark.parametrize(
    ("template", "value"),
    [
        ("plain", "plain"),
        ("${{ steps.a.result.rows }}", [{"n": 1}, {"n": 2}]),
        ("${{ steps.a.result.rows[1].n }}", 2),
        ("${{ steps.a.result.rows.*.n }}", [1, 2]),
        ("${{ steps.a.state }} ${{ steps.b.result }}", "completed text"),
        ("rows: ${{ steps.a.result.rows }}", 'rows: [{"n": 1}, {"n": 2}]'),
        ("${{ needs.*.state }}", ["completed", "completed"]),
        ("${{ needs.b.result }}", "text"),
        ("${{ steps.gone.state }}", "skipped"),
        ("${{ steps.gone.result }}", None),
        ("${{ steps.late.state }}", None),
        ("${{ steps.unheard_of.state }}", None),
        ("${{ steps.A.state }}", None),
        ("${{ 1 }}", 1),
        ("${{ 1.5 }}", 1.5),
        ("${{ inputs.n }}", 5.0),
        ("${{ inputs.no || 7 }}", 7),
        ("${{ inputs.n > 4 }}", True),
        ("${{ vars.who }}!", "ada!"),
        ("${{ item.x }}/${{ index }}", "1/0"),
        ("${{ execution.id }} ${{ execution.workflow }} ${{ execution.submitter }}", "ex-1 flow ada"),
        ("${{ toJSON(inputs) }}", '{\n  "n": 5\n}'),
        ("${{ fromJSON('[1]') }}", [1]),
        ("null: ${{ null }}, true: ${{ true }}", "null: , true: true"),
    ],
)
def test_a_template_gives_a_value(template: str, value: Json) -> None:
    contexts_ = make_contexts(inputs={"n": 5.0}, variables={"who": "ada"}, item={"x": 1}, index=0)
    actual = evaluate(template, contexts_)
    assert actual == value
    assert type(actual) is type(value)


def test_templates_are_found_at_any_depth_and_keys_stay() -> None:
    value = {"${{ k }}": ["${{ steps.b.result }}", {"x": "${{ 1 }}"}, 2], "t": ("${{ 3 }}",)}
    assert evaluate_deep(value, make_contexts()) == {"${{ k }}": ["text", {"x": 1}, 2], "t": [3]}
    assert has_template(value)
    assert not has_template({"${{ k }}": [1, None, {"a": "$ {{"}]})
    assert is_fixed([1, "x"])


def test_conditions_may_leave_the_braces_out() -> None:
    assert evaluate_condition("steps.b.result == 'TEXT'", make_contexts()) is True
    assert evaluate_condition("${{ steps.b.result == 'other' }}", make_contexts()) is False
    assert evaluate_condition("", make_contexts()) is True
    with pytest.raises(ExpressionError):
        evaluate_condition("github.ref", make_contexts())


def test_step_outside_the_plan_uses_the_given_dependencies() -> None:
    actual = build_contexts(make_step_context(RUN, "a-undo"), {"a": 1})
    assert evaluate("${{ needs.a.result }}", actual) == 1


@pytest.mark.parametrize(
    "template", ["${{ env.HOME }}", "${{ secrets.x }}", "${{ success() }}", "${{ a", "${{ }}", "${{ 1 + 2 }}"]
)
def test_invalid_template_raises(template: str) -> None:
    with pytest.raises(ExpressionError):
        evaluate(template, make_contexts())
    assert [problem.path for problem in find_template_problems({"a": [0, template]})] == [("a", 1)]


def test_references_name_what_a_value_depends_on() -> None:
    value = {
        "a": "${{ steps.one.result }} ${{ needs['two'].state }}",
        "b": ["${{ inputs.url || vars.URL }}", "${{ format('{0}', steps.three) }}"],
        "c": "${{ broken",
    }
    assert find_template_references(value) == References(
        frozenset({"one", "three"}), frozenset({"two"}), frozenset({"url"}), frozenset({"URL"})
    )
    assert find_condition_references("steps.one.state == 'failed'").steps == {"one"}
    assert find_template_references("none") == References()
    assert find_condition_references("") == References()


@pytest.mark.parametrize("template", ["${{ steps.*.result }}", "${{ toJSON(steps) }}", "${{ steps[inputs.x].result }}"])
def test_template_must_specify_a_step(template: str) -> None:
    assert "does not specify a step" in find_template_problems(template)[0].message


def test_all_dependencies_can_be_referenced_together() -> None:
    assert find_template_problems("${{ toJSON(needs) }} ${{ needs.*.result }}") == []


def test_invalid_conditions_are_reported() -> None:
    assert find_condition_problem("inputs.x == 1") is None
    assert find_condition_problem("") is None
    assert "Unrecognized function" in (find_condition_problem("failure()") or "")
    assert "not closed" in (find_condition_problem("${{ a") or "")


def step(id_: str, needs: tuple[str, ...] = (), value: Json = None, **changes: Json) -> StepSpec:
    plain = StepSpec(id_, "output", needs=needs, config={"values": {"x": value}})
    return replace(plain, **changes)


def find_problems(*steps: StepSpec, **head: Json) -> list[str]:
    return [problem.message for problem in find_reference_problems(replace(WorkflowSpec("w", steps=steps), **head))]


def early(step: str, named: str) -> str:
    return f"step '{step}' references step '{named}' in a template, but does not depend on it: add it to its needs"


A = step("a")
B = step("b", ("a",))


@pytest.mark.parametrize(
    "last",
    [
        step("c", ("b",), "${{ steps.a.result }} ${{ needs.b.result }}"),
        step("c", ("a",), if_="steps.a.state == 'failed'"),
        step("c", ("b",), type="conditional", config={"branches": [{"name": "x", "if": "steps.a.result"}]}),
        step("c", ("b",), type="process", config={"expression": "steps.a.result"}),
        step(
            "c", ("b",), compensate=step("c-undo", ("c",), "${{ steps.c.result }} ${{ needs.c.state }} ${{ steps.a }}")
        ),
        step("c", ("b",), "${{ inputs.anything }}"),
    ],
)
def test_accepts_references_to_finished_steps(last: StepSpec) -> None:
    assert find_problems(A, B, last) == []


@pytest.mark.parametrize(
    ("last", "message"),
    [
        (step("c", (), "${{ steps.a.result }}"), early("c", "a")),
        (step("c", ("b",), "${{ needs.a.result }}"), early("c", "a")),
        (step("c", (), if_="steps.b.state"), early("c", "b")),
        (step("c", (), "${{ steps.c.result }}"), "step 'c' references itself in a template, before it has a result"),
        (
            step("fetch", (), "${{ steps.fetsh.result }}"),
            "step 'fetch' references unknown step 'fetsh' in a template; did you mean 'fetch'?",
        ),
        (step("c", (), type="process", config={"expression": "steps.a.result"}), early("c", "a")),
        (step("c", type="conditional", config={"branches": [{"name": "x", "if": "steps.a"}]}), early("c", "a")),
        (step("c", (), compensate=step("c-undo", ("c",), "${{ steps.a }}")), early("c-undo", "a")),
        (
            step("c", (), "${{ vars.sise }}"),
            "step 'c' references the variable 'sise', which does not exist; did you mean 'size'?",
        ),
    ],
)
def test_rejects_invalid_references(last: StepSpec, message: str) -> None:
    assert find_problems(A, B, last, variables={"size": 1}) == [message]


def test_inputs_must_be_declared_where_any_is() -> None:
    named = step("c", (), "${{ inputs.URL }} ${{ inputs.ulr }}")
    assert find_problems(named) == []
    declared = (InputSpec("url"),)
    assert find_problems(named, inputs=declared) == [
        "step 'c' references the input 'ulr', which does not exist; did you mean 'url'?"
    ]


def test_outputs_may_reference_any_step() -> None:
    outputs = {"good": "${{ steps.a.result }}", "bad": "${{ steps.z.result }}", "odd": "${{ needs.a.result }}"}
    assert find_problems(A, B, outputs=outputs) == [
        "the output 'bad' references unknown step 'z' in a template",
        "the output 'odd' references needs.a, but outputs have no needs: write steps.a",
    ]


def test_skips_workflows_without_templates() -> None:
    def asks(*steps: StepSpec) -> bool:
        return may_contain_references(spec_to_bytes(WorkflowSpec("w", steps=steps)))

    assert not asks(A, B)
    assert asks(A, step("c", value="${{ 1 }}"))
    assert asks(step("c", if_="true"))
    assert asks(step("c", type="conditional", config={"branches": [{"name": "x", "if": "steps.a"}]}))
    assert asks(step("c", type="process", config={"expression": "steps.a.result"}))


def test_handles_a_long_chain() -> None:
    steps = [step("s0"), *(step(f"s{n}", (f"s{n - 1}",)) for n in range(1, 3000))]
    assert find_problems(*steps, step("last", ("s2999",), "${{ steps.s0.result }}")) == []


def test_terminates_on_cycles() -> None:
    assert find_problems(step("a", ("b",)), step("b", ("a",)), step("c", ("a",), "${{ steps.b.result }}")) == []
