"""Compares errors and their positions for generated workflow files with GitHub's parser.

The files are generated from Coterie's schema, with some invalid values mixed in. Any difference between that schema and
GitHub's shows up as a mismatch.
"""

import json
import re
from typing import Any, Final

import pytest
from hypothesis import Phase, assume, example, given, settings
from hypothesis import strategies as st

from conformance.adapter import parse
from conformance.oracle import Oracle, oracle
from coterie_protocols.workflow.syntax.file_shapes import EVENTS, JOB, WORKFLOW
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted
from coterie_protocols.workflow.syntax.shapes import Shape

__all__ = ["oracle"]

CONTEXTS: Final = ("github.ref", "inputs.a", "vars.a", "needs.a.result", "matrix.a", "strategy.fail-fast", "secrets.a")
EXTRA_EXPRESSIONS: Final = (
    "env.A",
    "steps.s.outputs.o",
    "job.status",
    "runner.os",
    "jobs.a",
    "hashFiles('a')",
    "success()",
    "'a'",
)
WORDS: Final = ("a", "b", "", "main", "0 0 * * *", "a/b@c", "./a", "github.ref == 'a'")
CONDITIONS: Final = ("always()", "github.ref == 'a'", "${{ needs.a.result }}", "${{ github.ref }} == 'a'", "", True)
HINTS: Final = re.compile(r"; did you mean .*|: it must be .*|\. Located at .*| \(\S+ -> .*\)$", re.DOTALL)
SCALARS: Final = st.sampled_from(
    [*WORDS, 1, 0.5, True, False, None, *(f"${{{{ {one} }}}}" for one in CONTEXTS + EXTRA_EXPRESSIONS)]
)
STRINGS: Final = st.sampled_from([*WORDS, *WORDS, *(f"${{{{ {one} }}}}" for one in CONTEXTS)])
JUNK: Final[st.SearchStrategy[Any]] = st.one_of(SCALARS, st.just([]), st.just({}), st.just(["a"]), st.just({"a": "b"}))
KEYS: Final = st.sampled_from(["a", "b", "c", "name", "uses", "${{ insert }}"])
DEPTH_MAX: Final = 9
EMPTY_VECTOR_ERROR: Final = "does not contain any values"
"""GitHub parses an empty matrix vector without error and fails the job later. Coterie reports it while parsing."""
MISQUOTED_ERROR: Final = "Invalid runs-on group name"
"""GitHub closes the quotation of the name at the end of the message."""
UNKNOWN_KEY_WARNING: Final = ": it is not recognized and has no effect"
"""GitHub rejects an unknown key. Coterie warns about its first occurrence; see docs/differences/features.md."""
EXCLUDED_KEYS: Final = frozenset({"background", "wait", "wait-all", "cancel", "parallel", "permissions", "cache-mode"})
"""Keys that GitHub's parser rejects without a feature flag, and keys whose values Coterie ignores."""


@st.composite
def schema_values(draw: st.DrawFn, shape: Shape, depth: int = 0) -> Any:
    """Generate a value that almost always conforms to the schema."""
    if depth > DEPTH_MAX or (draw(st.integers(0, 60)) == 0 and not shape.condition):
        return draw(JUNK)
    forms = ["map"] * (2 * bool(shape.variants)) + ["list"] * (shape.items is not None)
    form = draw(st.sampled_from(forms + ["scalar"] * bool(shape.text or shape.scalars or not forms)))
    if form == "list" and shape.items is not None:
        return draw(st.lists(schema_values(shape.items, depth + 1), max_size=2))
    return draw(_map(shape, depth)) if form == "map" else draw(_scalar(shape))


def _scalar(shape: Shape) -> st.SearchStrategy[Any]:
    if shape.condition:
        return st.sampled_from(CONDITIONS)
    if shape.choices:
        return st.sampled_from(sorted(shape.choices))
    if bool in shape.scalars or int in shape.scalars:
        return st.booleans() if bool in shape.scalars else st.integers(1, 9)
    return st.none() if type(None) in shape.scalars and not shape.text else STRINGS


@st.composite
def _map(draw: st.DrawFn, shape: Shape, depth: int) -> dict[str, Any]:
    kind = draw(st.sampled_from([kind for kind, needed in enumerate(shape.variants) if not needed & EXCLUDED_KEYS]))
    optional = sorted(key for key, (bits, _) in shape.fields.items() if bits >> kind & 1 and key not in EXCLUDED_KEYS)
    chosen = [key for key in optional if key in shape.variants[kind] or draw(st.integers(0, 3)) == 0]
    mapping = {key: draw(schema_values(shape.fields[key][1], depth + 1)) for key in chosen}
    if shape.others is not None:
        mapping.update(draw(st.dictionaries(KEYS, schema_values(shape.others, depth + 1), min_size=1, max_size=2)))
    return mapping


CALL: Final = schema_values(EVENTS["workflow_call"])


@st.composite
def workflows(draw: st.DrawFn) -> str:
    """Generate the text of a workflow file with one or two jobs."""
    mapping = draw(_map(WORKFLOW, 0))
    mapping["on"] = draw(st.sampled_from(["push", ["push"]]) | st.fixed_dictionaries({"workflow_call": CALL}))
    mapping["jobs"] = {name: draw(schema_values(JOB)) for name in draw(st.sampled_from([["a"], ["a", "b"]]))}
    return json.dumps(mapping, indent=1)


def normalize_errors(errors: list[str]) -> set[str]:
    """Strip Coterie's hints, and drop errors that GitHub's servers report but its editor does not."""
    kept = (HINTS.sub("", error) for error in errors if "Expected format {org}/{repo}" not in error)
    return {error.replace("'", "") if MISQUOTED_ERROR in error else error for error in kept}


def list_unknown_key_messages(text: str) -> tuple[str, ...]:
    """Return Coterie's warnings about unknown keys, in the words of GitHub's errors."""
    messages = (problem.message for problem in parse_workflow_untrusted(text)[1].problems)
    return tuple(each.removesuffix(UNKNOWN_KEY_WARNING) for each in messages if each.endswith(UNKNOWN_KEY_WARNING))


@pytest.mark.system
@settings(max_examples=30, phases=[Phase.explicit, Phase.reuse, Phase.generate])
@given(workflows())
@example("on: push\njobs: {a: {needs: a, runs-on: {group: a/b}}}")
@example("on: push\ndefaults: {a: b}\njobs: {a: {runs-on: a, defaults: {a: b}}}")
@example("on: push\ndefaults: {a: b}\njobs: {a: {runs-on: a, name: '${{ secrets.a }}'}}")
def test_parse_errors_match_github(oracle: Oracle, text: str) -> None:
    response = oracle.query(text=text)
    assume(not any("Unexpected type" in error for error in response["errors"]))  # only the editor aborts here
    result: Any = parse("ci.yml", text, None)
    actual, expected = normalize_errors(result.get("errors", [])), normalize_errors(response["errors"])
    warned = list_unknown_key_messages(text)
    assert all(any(error.endswith(message) for error in expected) for message in warned)
    expected = {error for error in expected if error in actual or not error.endswith(warned)}
    actual = {error for error in actual if not error.endswith(EMPTY_VECTOR_ERROR)}
    assert expected <= actual
    if not warned:  # GitHub does not check the jobs of a file that has an unknown key
        assert bool(actual) == bool(expected), actual
