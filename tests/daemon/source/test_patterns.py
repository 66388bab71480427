"""Patterns mean what they mean to Git, also where there is no repository."""

import os
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from coterie.source.outgoing import Outgoing
from coterie_protocols.errors import UserError
from support.git_repository import WorkTree

FILES = ("a.py", "a.key", "b", "d/a.py", "d/b/a.key", "d/d/b", "e/a.key", "e/d/a.py", "[x] y", "#a", "new\nline/a.key")
PARTS = st.sampled_from(["*", "**", "d", "e", "b", "a.*", "*.key", "?", "[a-d]", "[!d]*", r"\[x] y", "[[]x*", r"\#a"])
LINES = st.builds(
    "{}{}{}".format,
    st.sampled_from(["", "", "/", "!", "!/", "#"]),
    st.lists(PARTS, min_size=1, max_size=3).map("/".join),
    st.sampled_from(["", "", "/", " ", "\r"]),
)


@pytest.fixture(scope="module")
def trees(tmp_path_factory) -> tuple[Path, Path]:
    top = tmp_path_factory.mktemp("patterns")
    WorkTree.create(top / "clone").write(dict.fromkeys(FILES, ""))
    WorkTree(top / "plain").write(dict.fromkeys(FILES, ""))
    return top / "clone", top / "plain"


@settings(max_examples=200)
@given(st.lists(LINES, max_size=4), st.lists(LINES, max_size=2))
@example(["*", "!*/", "!*.py"], [])
@example(["d/**", "!d/a.py", "[z-a]", "b\\"], ["!d/"])
def test_ignore_rules_apply_outside_git_as_inside(trees, top_rules: list[str], nested_rules: list[str]) -> None:
    for tree in trees:
        (tree / ".gitignore").write_text("\n".join(top_rules) + "\n")
        (tree / "d" / ".gitignore").write_text("\n".join(nested_rules) + "\n")
    clone, plain = trees
    assert Outgoing(plain).sources.keys() == Outgoing(clone).sources.keys()


@pytest.mark.parametrize(
    ("directory", "patterns", "excluded"),
    [
        (".", ["d/**/*.key"], {"d/b/a.key"}),
        (".", ["e/**/*.key"], {"e/a.key"}),
        (".", ["d/*.key"], set()),
        (".", ["**/d/a.py"], {"d/a.py", "e/d/a.py"}),
        (".", ["b/"], {"d/b/a.key"}),
        (".", ["/b"], {"b"}),
        (".", ["{root}/b"], {"b"}),
        (".", ["*.key", "!e/*"], {"a.key", "d/b/a.key", "new\nline/a.key"}),
        (".", ["[x] y", "#a"], {"[x] y", "#a"}),
        ("e", ["./d", "../b"], {"e/d/a.py", "b"}),
        ("e", ["."], {"e/a.key", "e/d/a.py"}),
        ("new\nline", ["./*.key"], {"new\nline/a.key"}),
    ],
)
def test_exclusions_are_relative_to_the_current_directory(trees, monkeypatch, directory, patterns, excluded) -> None:
    _, root = trees
    monkeypatch.chdir(root / directory)
    outgoing = Outgoing(root, [pattern.format(root=root) for pattern in patterns])
    assert outgoing.select_excluded_files(FILES) == excluded


@pytest.mark.parametrize(("pattern", "problem"), [("a\\", "not a valid pattern"), ("/usr", "cannot tell which")])
def test_an_unclear_exclusion_is_refused(tmp_path, monkeypatch, pattern: str, problem: str) -> None:
    monkeypatch.chdir(tmp_path)
    os.mkdir("usr")
    with pytest.raises(UserError, match=problem):
        Outgoing(tmp_path, [pattern])
