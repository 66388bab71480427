"""Runs GitHub's expression test cases, and those of `act` that do not contradict them."""

import math
from typing import Any

import pytest

from conformance.adapter import evaluate
from conformance.shared_data import list_data_files, load_json, needs_shared_data
from coterie_protocols.workflow.expressions import ExpressionError
from coterie_protocols.workflow.model import Json

pytestmark = needs_shared_data

GITHUB_CASE_COUNT = 1015
SPECIAL_NUMBERS = {"NaN#": math.nan, "Infinity#": math.inf, "-Infinity#": -math.inf}


def kind(value: object) -> str:
    kinds = {
        "NoneType": "Null",
        "bool": "Boolean",
        "int": "Number",
        "float": "Number",
        "str": "String",
        "dict": "Object",
    }
    return kinds.get(type(value).__name__, "Array")


def as_json_stringify(value: Json) -> Json:
    """Convert a value like JavaScript's JSON.stringify: NaN and infinities become null, and -0 becomes 0."""
    if isinstance(value, float):
        return value + 0 if math.isfinite(value) else None
    if isinstance(value, dict):
        return {key: as_json_stringify(item) for key, item in value.items()}
    if isinstance(value, list):
        return [as_json_stringify(item) for item in value]
    return value


def describe_mismatch(case: dict[str, Any]) -> str | None:
    """Describe how the result of a case differs from GitHub's, or return None if it matches."""
    expected = case.get("err")
    try:
        actual = evaluate(case["expr"], case.get("contexts") or {})
    except ExpressionError as error:
        if expected is None:
            return f"raised {error}"
        text = expected["value"].split(". Located")[0]
        return None if error.kind == expected["kind"] and text in str(error) else f"raised {error.kind}: {error}"
    if expected is not None:
        return f"returned {actual!r} instead of an error"
    same = kind(actual) == case["result"]["kind"]
    return (
        None
        if same and as_json_stringify(actual) == as_json_stringify(case["result"]["value"])
        else f"returned {actual!r}"
    )


def load_cases(name: str) -> list[dict[str, Any]]:
    groups: Any = load_json(name)
    return [case for group in groups.values() for case in group if not case.get("options", {}).get("skip")]


@pytest.mark.parametrize("name", list_data_files("expressions/*.json"))
def test_github_cases_produce_the_expected_value_or_error(name: str) -> None:
    failures = {case["expr"]: describe_mismatch(case) for case in load_cases(name)}
    assert {expr: text for expr, text in failures.items() if text} == {}


def test_all_github_cases_are_loaded() -> None:
    assert sum(len(load_cases(name)) for name in list_data_files("expressions/*.json")) == GITHUB_CASE_COUNT


def test_act_cases_pass_unless_github_contradicts_them() -> None:
    data: Any = load_json("act_exprparser.json")
    cases = [case for case in data["cases"] if "hashFiles(" not in case["expr"]]
    failures = [case["expr"] for case in cases if not matches_expected(case)]
    # GitHub's runner formats numbers with .NET, not JavaScript.
    assert failures == ["format('{0} {1} {2} {3}', 1.0, 1.1, 1234567890.0, 12345678901234567890.0)"]


def matches_expected(case: dict[str, Any]) -> bool:
    outcome = {"value": case["expected"], **({"error": case["error"]} if case["error"] else {})}
    if not case["agrees_with_github"]:
        outcome = case["github"]
    try:
        actual = evaluate(case["expr"], case["contexts"] or {})
    except ExpressionError:
        return "error" in outcome
    value = outcome.get("value")
    expected = SPECIAL_NUMBERS.get(value, value) if isinstance(value, str) else value
    return "error" not in outcome and as_json_stringify(actual) == as_json_stringify(expected)
