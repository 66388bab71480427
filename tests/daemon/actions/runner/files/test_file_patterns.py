"""Tests file patterns on a sample tree and against GitHub's @actions/glob package."""

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from subprocess import PIPE, Popen

import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st

from coterie.actions.runner.files.file_patterns import BadFilePattern, FilePatterns
from support.node_packages import install_node_packages

FILES = (
    *("a.txt", "b.txt", "ab", "[x]", "-", "a/b/c.txt", "a/b/a.txt", "a/.dot/c", "a/c", "b/a/b/c", "b/^", "b/!"),
    *(".hid/a.txt", "~x", "c/a b", "c/é", "c/A1"),
)


@pytest.fixture(scope="module")
def tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("patterns").resolve() / "here"
    for name in FILES:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)
    (root / "empty").mkdir()
    (root / "link").symlink_to("a/b")
    (root / "circle").symlink_to(".")
    (root / "broken").symlink_to("nowhere")
    (root.parent / "home").mkdir()
    (root.parent / "home" / "kept").write_text("")
    return root


def find_paths(
    tree: Path, text: str, *, descendants: bool = True, follow: bool = True, hidden: bool = True
) -> list[str]:
    patterns = FilePatterns(text, str(tree), str(tree.parent / "home"), descendants)
    return [match.path for match in patterns.find(follow=follow, hidden=hidden)]


def test_search_paths_end_before_the_first_wildcard(tree: Path) -> None:
    patterns = FilePatterns("a/b/*.txt\na/b/c/**\n!a\nc/[d]/e?\n/x/", "/w", "/h")
    assert patterns.search_paths == ("/w/a/b", "/w/c/d", "/x")


def test_tilde_expands_to_the_home_directory(tree: Path) -> None:
    assert find_paths(tree, "~/k*") == [f"{tree.parent}/home/kept"]
    assert find_paths(tree, "~x") == [f"{tree}/~x"]


def test_search_stays_within_the_given_directory(tree: Path) -> None:
    patterns = FilePatterns("/**/a.txt", "/", "/")
    inside = [match.path for match in patterns.find(follow=False, within=f"{tree}/a")]
    assert inside == [f"{tree}/a/b/a.txt"]


@pytest.mark.parametrize("text", ["../a", "a/../b", "a/./b", "./..", "!", "[.][.]/x"])
def test_rejects_dot_segments_and_empty_patterns(text: str) -> None:
    with pytest.raises(BadFilePattern):
        FilePatterns(text, "/w", "/h")


ORACLE = """
import {create} from '@actions/glob'
import {createInterface} from 'readline'
process.chdir(process.argv[2])
for await (const line of createInterface({input: process.stdin})) {
  const {text, options} = JSON.parse(line)
  let answer
  try {
    const globber = await create(text, options)
    answer = {search: globber.getSearchPaths(), found: await globber.glob()}
  } catch (error) {
    answer = {error: String(error)}
  }
  console.log('answer ' + JSON.stringify(answer))
}
"""


class Oracle:
    """A process that runs @actions/glob and takes one query per line."""

    def __init__(self, tree: Path) -> None:
        directory = install_node_packages("@actions/glob@0.7.0")
        script = directory / "glob_oracle.mjs"
        script.write_text(ORACLE)
        env = {**os.environ, "HOME": str(tree.parent / "home")}
        self.process = Popen(["node", str(script), str(tree)], stdin=PIPE, stdout=PIPE, text=True, env=env)

    def query(self, text: str, options: dict[str, bool]) -> dict[str, list[str]]:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        print(json.dumps({"text": text, "options": options}), file=self.process.stdin, flush=True)
        for line in self.process.stdout:  # Skip debug output.
            if line.startswith("answer "):
                response: dict[str, list[str]] = json.loads(line.removeprefix("answer "))
                return response
        raise AssertionError("node exited unexpectedly")


@pytest.fixture(scope="module")
def oracle(tree: Path) -> Iterator[Oracle]:
    oracle = Oracle(tree)
    with oracle.process:
        yield oracle
        assert oracle.process.stdin is not None
        oracle.process.stdin.close()


FRAGMENTS = [
    "a",
    "b",
    "c",
    ".txt",
    "*",
    "?",
    "[ab]",
    "[!a]",
    "[^b]",
    "[a-c]",
    "[]a]",
    "[",
    "]",
    "\\",
    "-",
    "[b-a]",
    "{a,b}",
    "+(a)",
]
NAMES = st.one_of(
    st.sampled_from(
        ["a", "b", "**", "*", ".*", ".hid", "link", "circle", "~", ".", "[[:alpha:]]", "[[:upper:]]?", "c"]
    ),
    st.lists(st.sampled_from(FRAGMENTS), min_size=1, max_size=3).map("".join),
)


def _build_line(sign: str, names: list[str], end: str) -> str:
    return sign + "/".join(names) + end


STAR_AND_ESCAPE = re.compile(r"(^|[/! ])\*+\\", re.MULTILINE)
"""A star followed by an escaped letter at the start of a name (`*\\a`) matches nothing on GitHub, but `a` here."""

LINES = st.builds(
    _build_line,
    st.sampled_from(["", "", "", "!", "!!", "! "]),
    st.lists(NAMES, min_size=1, max_size=4),
    st.sampled_from(["", "", "/"]),
)


@pytest.mark.system
@settings(max_examples=300, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(
    lines=st.lists(LINES, min_size=1, max_size=4),
    descendants=st.booleans(),
    follow=st.booleans(),
    hidden=st.booleans(),
)
def test_matches_agree_with_actions_glob(
    tree: Path, oracle: Oracle, lines: list[str], descendants: bool, follow: bool, hidden: bool
) -> None:
    text = "\n".join(lines)
    assume(not STAR_AND_ESCAPE.search(text))
    options = {"implicitDescendants": descendants, "followSymbolicLinks": follow, "excludeHiddenFiles": not hidden}
    expected = oracle.query(text, options)
    try:
        patterns = FilePatterns(text, str(tree), str(tree.parent / "home"), descendants)
    except BadFilePattern:
        assert "Invalid pattern" in str(expected.get("error")) or "empty" in str(expected.get("error")), expected
        return
    if "ENOTDIR" in str(expected.get("error")):
        return  # GitHub fails if a parent of the path is a file; Coterie treats that as no match.
    assert list(patterns.search_paths) == expected.get("search"), expected
    assert find_paths(tree, text, descendants=descendants, follow=follow, hidden=hidden) == expected["found"]


@pytest.mark.parametrize("pattern", ["*a" * 20 + "b", "**/a/" * 20 + "b", "**/*/" * 20 + "b"])
def test_many_stars_do_not_cause_catastrophic_backtracking(pattern: str) -> None:
    patterns = FilePatterns(pattern, "/w", "/home")
    assert not patterns.matches("/w/" + "a" * 200)
    assert not patterns.matches("/w/" + "a/" * 200 + "c")


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(st.text(st.sampled_from("ab*?"), min_size=1, max_size=8), st.text("ab", min_size=1, max_size=8))
def test_wildcards_agree_with_an_equivalent_regex(pattern: str, name: str) -> None:
    plain = pattern.replace("*", "[^/]*").replace("?", "[^/]")
    assume("**" not in pattern)
    assert FilePatterns(pattern, "/w", "/home").matches(f"/w/{name}") == bool(re.fullmatch(plain, name))


def test_inaccessible_search_path_is_not_treated_as_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(path: str) -> None:
        raise PermissionError(path)

    (tmp_path / "file").touch()
    assert not list(FilePatterns("missing\nfile/child", str(tmp_path), "/").find())
    patterns = FilePatterns("locked/file", str(tmp_path), "/")
    with monkeypatch.context() as patch:
        patch.setattr("os.lstat", deny)  # modes do not restrict root
        assert not list(patterns.find(within="/elsewhere"))
        with pytest.raises(PermissionError, match="locked/file"):
            list(patterns.find(follow=False))
