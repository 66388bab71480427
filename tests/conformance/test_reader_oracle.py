"""Any workflow file is accepted or refused as by GitHub's own reader, with the same errors at the same places.

The files are grown from our own account of the rules, with some things in them that do not belong there. What that
account knows and GitHub's schema does not, or the other way round, comes out as a difference.
"""

import json
import re
from typing import Any, Final

from hypothesis import Phase, assume, given, settings
from hypothesis import strategies as st

from conformance.adapter import parse
from conformance.oracle import Oracle, oracle
from coterie_protocols.workflow.file_shapes import EVENTS, JOB, WORKFLOW
from coterie_protocols.workflow.shapes import Shape

__all__ = ["oracle"]

CONTEXTS: Final = ("github.ref", "inputs.a", "vars.a", "needs.a.result", "matrix.a", "strategy.fail-fast", "secrets.a")
MORE: Final = ("env.A", "steps.s.outputs.o", "job.status", "runner.os", "jobs.a", "hashFiles('a')", "success()", "'a'")
WORDS: Final = ("a", "b", "", "main", "0 0 * * *", "a/b@c", "./a", "github.ref == 'a'")
CONDITIONS: Final = ("always()", "github.ref == 'a'", "${{ needs.a.result }}", "${{ github.ref }} == 'a'", "", True)
HINTS: Final = re.compile(r"; did you mean .*|: it (?:is not known here|must be) .*|\. Located at .*", re.DOTALL)
SCALARS: Final = st.sampled_from([*WORDS, 1, 0.5, True, False, None, *(f"${{{{ {one} }}}}" for one in CONTEXTS + MORE)])
TEXTS: Final = st.sampled_from([*WORDS, *WORDS, *(f"${{{{ {one} }}}}" for one in CONTEXTS)])
JUNK: Final[st.SearchStrategy[Any]] = st.one_of(SCALARS, st.just([]), st.just({}), st.just(["a"]), st.just({"a": "b"}))
KEYS: Final = st.sampled_from(["a", "b", "c", "name", "uses", "${{ insert }}"])
DEPTH_MAX: Final = 9
SAID_LATER: Final = "does not contain any values"
"""GitHub reads an empty matrix vector without a word, and fails the job by it. We say so at once."""
LEFT_OUT: Final = frozenset({"background", "wait", "wait-all", "cancel", "parallel", "permissions"})
"""Keys that GitHub's reader refuses without a switch, and such as do no harm here whatever they hold."""


@st.composite
def fitting(draw: st.DrawFn, shape: Shape, depth: int = 0) -> Any:
    """A value that fits a shape, nearly always."""
    if depth > DEPTH_MAX or (draw(st.integers(0, 60)) == 0 and not shape.condition):
        return draw(JUNK)
    forms = ["map"] * (2 * bool(shape.variants)) + ["list"] * (shape.items is not None)
    form = draw(st.sampled_from(forms + ["scalar"] * bool(shape.text or shape.scalars or not forms)))
    if form == "list" and shape.items is not None:
        return draw(st.lists(fitting(shape.items, depth + 1), max_size=2))
    return draw(_map(shape, depth)) if form == "map" else draw(_scalar(shape))


def _scalar(shape: Shape) -> st.SearchStrategy[Any]:
    if shape.condition:
        return st.sampled_from(CONDITIONS)
    if shape.choices:
        return st.sampled_from(sorted(shape.choices))
    if bool in shape.scalars or int in shape.scalars:
        return st.booleans() if bool in shape.scalars else st.integers(1, 9)
    return st.none() if type(None) in shape.scalars and not shape.text else TEXTS


@st.composite
def _map(draw: st.DrawFn, shape: Shape, depth: int) -> dict[str, Any]:
    kind = draw(st.sampled_from([kind for kind, needed in enumerate(shape.variants) if not needed & LEFT_OUT]))
    optional = sorted(key for key, (bits, _) in shape.fields.items() if bits >> kind & 1 and key not in LEFT_OUT)
    chosen = [key for key in optional if key in shape.variants[kind] or draw(st.integers(0, 3)) == 0]
    made = {key: draw(fitting(shape.fields[key][1], depth + 1)) for key in chosen}
    if shape.others is not None:
        made.update(draw(st.dictionaries(KEYS, fitting(shape.others, depth + 1), min_size=1, max_size=2)))
    return made


CALL: Final = fitting(EVENTS["workflow_call"])


@st.composite
def workflows(draw: st.DrawFn) -> str:
    """The text of a workflow file with a job or two."""
    made = draw(_map(WORKFLOW, 0))
    made["on"] = draw(st.sampled_from(["push", ["push"]]) | st.fixed_dictionaries({"workflow_call": CALL}))
    made["jobs"] = {name: draw(fitting(JOB)) for name in draw(st.sampled_from([["a"], ["a", "b"]]))}
    return json.dumps(made, indent=1)


def plain(errors: list[str]) -> set[str]:
    """The errors without the hints that ours have, and without what GitHub's servers see and its editor does not."""
    return {HINTS.sub("", error) for error in errors if "Expected format {org}/{repo}" not in error}


@settings(max_examples=30, phases=[Phase.explicit, Phase.reuse, Phase.generate])
@given(workflows())
def test_a_file_is_read_as_github_reads_it(oracle: Oracle, text: str) -> None:
    theirs = oracle.query(text=text)
    assume(not any("Unexpected type" in error for error in theirs["errors"]))  # the editor gives up, the servers do not
    got: Any = parse("ci.yml", text, None)
    found, expected = plain(got.get("errors", [])), plain(theirs["errors"])
    found = {error for error in found if not error.endswith(SAID_LATER)}
    assert expected <= found
    assert bool(found) == bool(expected), found
