"""Patterns for names of artifacts, against minimatch itself."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.runner.built_in import download_artifact
from coterie.runner.built_in.action import ActionFailed
from coterie.runner.built_in.download_artifact import matches_name
from support.node_packages import install_node_packages, run_node

# Left out are names that begin with `.` or `!`: behind an optional part at the start of a pattern they differ.
NAMES = ["a", "b", "ab", "abc", "a-1", "a-2", "b-10", "build-linux", "build-mac", "A", "a b", "a.txt", "a{b"]
PIECES = [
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
    st.lists(st.sampled_from(PIECES), min_size=1, max_size=4).map("".join),
)
SCRIPT = """
import {minimatch} from 'minimatch'
const {names, patterns} = JSON.parse(process.argv[2])
console.log(JSON.stringify(patterns.map(pattern => names.filter(name => minimatch(name, pattern)))))
"""


@settings(max_examples=12)
@given(patterns=st.lists(PATTERNS, min_size=20, max_size=60))
def test_as_minimatch(patterns: list[str]) -> None:
    folder = install_node_packages("@actions/glob@0.7.0")
    theirs = json.loads(run_node(folder, SCRIPT, json.dumps({"names": NAMES, "patterns": patterns})))
    for pattern, names in zip(patterns, theirs, strict=True):
        assert (pattern, [name for name in NAMES if matches_name(name, pattern)]) == (pattern, names)


def test_a_pattern_that_would_take_for_ever_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(download_artifact, "MATCH_S_MAX", 0.01)
    with pytest.raises(ActionFailed, match="takes too long"):
        matches_name("a" * 100 + "b!", "*(*a)b?(x)")
