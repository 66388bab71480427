"""Tests artifact name patterns against minimatch."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.actions.runner.built_in import download_artifact
from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.built_in.download_artifact import select_names
from support.node_packages import install_node_packages, run_node

# Names that start with `.` or `!` are omitted: results differ for them if a pattern starts with an optional part.
NAMES = ["a", "b", "ab", "abc", "a-1", "a-2", "b-10", "build-linux", "build-mac", "A", "a b", "a.txt", "a{b"]
FRAGMENTS = [
    "a",
    "b",
    "-",
    "1",
    "*",
    "?",
    "[ab]",
    "[!a]",
    "{a,b}",
    "{1..3}",
    "@(a|b)",
    "+(a|b)",
    "?(a)",
    "*(a|b)",
    "!(a)",
    ".",
    "build",
]
PATTERNS = st.builds(
    str.__add__,
    st.sampled_from(["", "", "", "!", "#"]),
    st.lists(st.sampled_from(FRAGMENTS), min_size=1, max_size=4).map("".join),
)
SCRIPT = """
import {minimatch} from 'minimatch'
const {names, patterns} = JSON.parse(process.argv[2])
console.log(JSON.stringify(patterns.map(pattern => names.filter(name => minimatch(name, pattern)))))
"""


@pytest.mark.system
@settings(max_examples=12)
@given(patterns=st.lists(PATTERNS, min_size=20, max_size=60))
def test_matches_agree_with_minimatch(patterns: list[str]) -> None:
    directory = install_node_packages("@actions/glob@0.7.0")
    expected = json.loads(run_node(directory, SCRIPT, json.dumps({"names": NAMES, "patterns": patterns})))
    for pattern, names in zip(patterns, expected, strict=True):
        assert (pattern, select_names(NAMES, pattern)) == (pattern, names)


def test_slow_pattern_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(download_artifact, "MATCH_S_MAX", 0.01)
    with pytest.raises(ActionFailed, match="timed out"):
        select_names(["a" * 100 + "b!"], "*(*a)b?(x)")
