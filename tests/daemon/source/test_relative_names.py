"""The fast functions for paths agree with the standard library."""

import os
from pathlib import PurePath

from hypothesis import given
from hypothesis import strategies as st

from coterie.source.relative_names import RelativeNames
from coterie.source.relative_paths import is_in_git

PARTS = st.sampled_from(["", ".", "..", "a", "b", "a.", "..a", ".git", ".GIT", "a.git", *os.getcwd().split("/")])
PATHS = st.lists(PARTS, min_size=1, max_size=5).map("/".join).filter(bool)


@given(PATHS, st.lists(PATHS, min_size=1))
def test_names_are_those_of_relpath(start: str, paths: list[str]) -> None:
    names = RelativeNames(start)
    assert [names.relate(path) for path in paths] == [os.path.relpath(path, start) for path in paths]


@given(PATHS)
def test_a_path_is_in_git_if_one_of_its_parts_is(path: str) -> None:
    assert is_in_git(path) == (".git" in map(str.lower, PurePath(path).parts))
