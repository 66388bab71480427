"""Any expression comes to what GitHub's own code makes of it, error or value."""

import json
import math
import re
from typing import Any, Final, cast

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


def _grown(inner: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    values = st.builds("github.{}".format, st.sampled_from(sorted(cast(dict[str, Json], CONTEXTS["github"])))) | inner
    sign = st.sampled_from(["==", "!=", "<", "<=", ">", ">=", "&&", "||"])
    return st.one_of(
        st.builds("{} {} {}".format, inner, sign, inner),
        st.builds("!{}".format, inner),
        st.builds("({})".format, inner),
        st.builds("{}.{}".format, values, st.sampled_from(NAMES)),
        st.builds("{}.*".format, values),
        st.builds("{}[{}]".format, values, inner),
        st.builds("{}({}, {})".format, st.sampled_from(["contains", "startsWith", "endsWith", "join"]), inner, inner),
        st.builds("format('{{0}} {{{{1}}}} {{1}}', {}, {})".format, inner, inner),
        st.builds("format({}, {})".format, inner, inner),
        st.builds("{}({})".format, st.sampled_from(["toJSON", "fromJSON", "join", "ToJson"]), inner),
        # The runner evaluates the operands of `case` one after the other, the editor's library all at once.
        st.builds("case({}, {}, {})".format, st.sampled_from(["true", "!github.no", "github.text"]), ATOMS, ATOMS),
    )


EXPRESSIONS = st.recursive(ATOMS, _grown, max_leaves=8)


def ours(expression: str) -> Any:
    """The value, with what JSON cannot hold as null, or the error."""
    try:
        return _plain(evaluate(parse_expression(expression, CONTEXTS, {}), CONTEXTS))
    except ExpressionError as error:
        return {"error": error.message}


def _plain(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _plain(item) for key, item in cast(dict[str, Any], value).items()}
    if isinstance(value, list):
        return [_plain(item) for item in cast(list[object], value)]
    return None if isinstance(value, float) and not math.isfinite(value) else value


@settings(max_examples=150)
@given(EXPRESSIONS)
def test_an_expression_comes_to_what_github_makes_of_it(oracle: Oracle, expression: str) -> None:
    # The runner writes numbers into JSON as they are, which the editor's library does not.
    assume("tojson" not in expression.lower() or not re.search("NaN|Infinity", expression))
    theirs = oracle.query(expression=expression, contexts=CONTEXTS)
    got = ours(expression)
    if "error" not in theirs:
        assert json.loads(json.dumps(got)) == theirs["value"]
        return
    assert isinstance(got, dict)
    message = theirs["error"].removeprefix("could not evaluate index for index access: ")
    assert str(cast(dict[str, Any], got)["error"]).startswith(message)
