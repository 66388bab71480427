"""Compares the value or error of generated expressions with GitHub's implementation."""

import json
import math
import re
from typing import Any, Final, cast

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from conformance.oracle import Oracle, oracle
from coterie_protocols.workflow.expressions import ExpressionError, evaluate, parse_expression
from coterie_protocols.workflow.model import Json

__all__ = ["oracle"]

CONTEXTS: Final[dict[str, Json]] = {
    "github": {
        "text": "Ab c",
        "empty": "",
        "zero": "0",
        "number": 3,
        "half": 0.5,
        "yes": True,
        "no": False,
        "nothing": None,
        "list": ["ab c", 3, True, None, "", [1, "x"], {"k": "v"}],
        "map": {"K": "v", "inner": {"k": 1, "list": [1, 2]}, "two words": "x"},
        "jobs": {"a": {"result": "success", "n": 1}, "b": {"result": "Failure", "n": 2}, "c": {}},
    }
}
LITERALS: Final = (
    *("true", "false", "null", "0", "1", "-1", "+2", "3.0", "0.5", "1e3", "0x1F", "NaN", "Infinity", "-0"),
    *(
        "''",
        "'0'",
        "'3'",
        "' 3 '",
        "'0x1F'",
        "'ab C'",
        "'it''s'",
        "'success'",
        "'true'",
        "'{0}'",
        "'{{0}}'",
        "'k'",
        "'\u0131'",
    ),
)
NAMES: Final = ("text", "number", "list", "map", "jobs", "K", "k", "inner", "result", "n", "nope", "nothing", "yes")


ATOMS = st.one_of(st.sampled_from(LITERALS), st.builds("github.{}".format, st.sampled_from(NAMES)))


def _extend_expressions(inner: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    values = st.builds("github.{}".format, st.sampled_from(sorted(cast(dict[str, Json], CONTEXTS["github"])))) | inner
    operator = st.sampled_from(["==", "!=", "<", "<=", ">", ">=", "&&", "||"])
    return st.one_of(
        st.builds("{} {} {}".format, inner, operator, inner),
        st.builds("!{}".format, inner),
        st.builds("({})".format, inner),
        st.builds("{}.{}".format, values, st.sampled_from(NAMES)),
        st.builds("{}.*".format, values),
        st.builds("{}[{}]".format, values, inner),
        st.builds("{}({}, {})".format, st.sampled_from(["contains", "startsWith", "endsWith", "join"]), inner, inner),
        st.builds("format('{{0}} {{{{1}}}} {{1}}', {}, {})".format, inner, inner),
        st.builds("format({}, {})".format, inner, inner),
        st.builds("{}({})".format, st.sampled_from(["toJSON", "fromJSON", "join", "ToJson"]), inner),
        # The runner evaluates the operands of `case` lazily; the editor library evaluates them eagerly.
        st.builds("case({}, {}, {})".format, st.sampled_from(["true", "!github.no", "github.text"]), ATOMS, ATOMS),
    )


EXPRESSIONS = st.recursive(ATOMS, _extend_expressions, max_leaves=8)


def evaluate_to_json(expression: str) -> Any:
    """Return the value, with non-finite numbers as null, or the error."""
    try:
        return _replace_non_finite(evaluate(parse_expression(expression, CONTEXTS, {}), CONTEXTS))
    except ExpressionError as error:
        return {"error": error.message}


def _replace_non_finite(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _replace_non_finite(item) for key, item in cast(dict[str, Any], value).items()}
    if isinstance(value, list):
        return [_replace_non_finite(item) for item in cast(list[object], value)]
    return None if isinstance(value, float) and not math.isfinite(value) else value


@pytest.mark.system
@settings(max_examples=150)
@given(EXPRESSIONS)
def test_expression_result_matches_github(oracle: Oracle, expression: str) -> None:
    # Unlike the editor library, the runner writes non-finite numbers to JSON verbatim.
    assume("tojson" not in expression.lower() or not re.search("NaN|Infinity", expression))
    expected = oracle.query(expression=expression, contexts=CONTEXTS)
    actual = evaluate_to_json(expression)
    if "error" not in expected:
        assert json.loads(json.dumps(actual)) == expected["value"]
        return
    assert isinstance(actual, dict)
    message = expected["error"].removeprefix("could not evaluate index for index access: ")
    assert str(cast(dict[str, Any], actual)["error"]).startswith(message)
