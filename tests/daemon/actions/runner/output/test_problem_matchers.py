"""Tests that problem matchers follow the rules of GitHub's IssueMatcher."""

import json
import os
from pathlib import Path
from typing import Any

import pytest

from coterie.actions.runner.output import problem_matchers
from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.output.matcher_file import BadMatcher, estimate_expanded_chars, read_matchers
from coterie.actions.runner.output.problem_matchers import ProblemMatchers
from coterie.actions.runner.output.step_records import StepOutput
from coterie.actions.runner.output.workflow_commands import CommandReader
from coterie.actions.runner.steps.step_use import StepEffects
from coterie_protocols.scheduling.tasks.step_records import Annotation

GCC: dict[str, object] = {
    "regexp": r"^(.+?):(\d+):(\d+):\s+(warning|error|note):\s+(.*)$",
    "file": 1,
    "line": 2,
    "column": 3,
    "severity": 4,
    "message": 5,
}
ESLINT: list[dict[str, object]] = [
    {"regexp": r"^([^\s].*)$", "file": 1},
    {"regexp": r"^\s+(\d+):(\d+)\s+(error|warning|info)\s+(.*)\s\s+(.*)$", "line": 1, "column": 2, "severity": 3},
]
ESLINT[1] |= {"message": 4, "code": 5, "loop": True}


class StepHarness:
    """A step with a command reader and a small workspace."""

    def __init__(self, directory: Path) -> None:
        self.workspace = directory
        (directory / "src").mkdir()
        for name in ("src/a.c", "b.js"):
            (directory / name).touch()
        self.lines: list[str] = []
        self.matchers = ProblemMatchers()
        self.start()

    def start(self) -> None:
        self.output = StepOutput(self.lines.append)
        self.reader = CommandReader(self.output, StepEffects(), Masker(), self.matchers, self.workspace, {})

    def add_matcher(self, *patterns: object, owner: str = "x", **fields: object) -> None:
        document = {"problemMatcher": [{"owner": owner, "pattern": patterns, **fields}]}
        (self.workspace / "matcher.json").write_text(json.dumps(document))
        self.emit("::add-matcher::matcher.json")

    def emit(self, *lines: str) -> list[Annotation]:
        before = len(self.output.annotations.items)
        for line in lines:
            self.reader.handle_line(line)
        return self.output.annotations.items[before:]


@pytest.fixture
def step(tmp_path: Path) -> StepHarness:
    return StepHarness(tmp_path)


def test_single_line_pattern(step: StepHarness) -> None:
    step.add_matcher(GCC)
    line = "src/a.c:3:7: warning: unused variable 'x'"
    assert step.emit("hello", f"\x1b[1m{line}\x1b[0m", "src/a.c:1:2: note: no such severity") == [
        Annotation("warning", "unused variable 'x'", file="src/a.c", line=3, column=7)
    ]
    assert step.lines == ["hello", f"##[warning]{line}", "src/a.c:1:2: note: no such severity"]


def test_multiline_pattern_with_a_loop(step: StepHarness) -> None:
    step.add_matcher(*ESLINT)
    annotations = step.emit(
        "b.js",
        "  1:11  error    'A' is defined but never used  no-unused-vars",
        "  2:5   warning  Missing semicolon  semi",
        "",
        "  3:5   error  Not after a blank line  semi",
    )
    assert annotations == [
        Annotation("error", "'A' is defined but never used", "no-unused-vars", "b.js", 1, None, 11),
        Annotation("warning", "Missing semicolon", "semi", "b.js", 2, None, 5),
    ]


def test_partial_match_does_not_carry_over_to_the_next_step(step: StepHarness) -> None:
    step.add_matcher(*ESLINT)
    step.emit("b.js")
    step.start()
    assert step.emit("  1:11  error    unused  x") == []
    assert len(step.emit("b.js", "  1:11  error    unused  x")) == 1


def test_files_outside_the_workspace_are_omitted(step: StepHarness, tmp_path: Path) -> None:
    step.add_matcher(GCC)
    lines = [f"{path}:1:1: error: x" for path in ("/etc/passwd", "no.c", "../b.js", f"{tmp_path}/b.js", "a" * 5000)]
    assert [annotation.file for annotation in step.emit(*lines)] == ["", "", "", "b.js", ""]


def test_a_loop_of_symlinks_is_not_a_file(step: StepHarness) -> None:
    (step.workspace / "loop").symlink_to("loop")
    step.add_matcher(GCC)
    assert [annotation.file for annotation in step.emit("loop:1:1: error: x")] == [""]


def test_paths_are_relative_to_a_nested_repository(step: StepHarness) -> None:
    for file in ("part/.git/config", "part/src/c.c"):
        (step.workspace / file).parent.mkdir(parents=True)
        (step.workspace / file).touch()
    step.add_matcher(GCC)
    assert [annotation.file for annotation in step.emit("part/src/c.c:1:1: error: x", "src/a.c:1:1: error: x")] == [
        "src/c.c",
        "src/a.c",
    ]


def test_from_path_sets_the_base_directory(step: StepHarness) -> None:
    pattern = {"regexp": r"^(\S+): (.+) \[(.+)\]$", "file": 1, "message": 2, "fromPath": 3}
    step.add_matcher(pattern)
    assert [annotation.file for annotation in step.emit("a.c: broken [src/a.csproj]")] == ["src/a.c"]
    step.add_matcher(pattern | {"fromPath": None}, fromPath="src/x", severity="notice")
    assert step.emit("a.c: broken [y]") == [Annotation("notice", "broken", file="src/a.c")]


def test_newest_matcher_wins_and_replaces_the_same_owner(step: StepHarness) -> None:
    step.add_matcher({"regexp": "^(.*)$", "message": 1}, owner="All")
    step.add_matcher({"regexp": "^x(.*)$", "message": 1}, owner="some")
    assert [annotation.message for annotation in step.emit("xy", "z")] == ["y", "z"]
    step.add_matcher({"regexp": "^w(.*)$", "message": 1}, owner="ALL")
    assert [annotation.message for annotation in step.emit("xy", "z", "wv")] == ["y", "v"]
    step.emit("::remove-matcher owner=SOME::")
    assert [annotation.message for annotation in step.emit("xy", "wv")] == ["v"]
    step.emit("::remove-matcher::matcher.json")
    assert step.emit("wv") == []
    assert [annotation.level for annotation in step.emit("::remove-matcher::", "::remove-matcher owner=a::b")] == [
        "warning"
    ] * 2


def test_matcher_with_catastrophic_backtracking_is_removed(step: StepHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(problem_matchers, "MATCH_S_MAX", 0.01)
    step.add_matcher({"regexp": "^((a|aa)+)$", "message": 1})
    slow_line = "a" * 80 + "!"
    annotations = step.emit(slow_line, slow_line, slow_line, slow_line, "aaa")
    assert [annotation.message.partition(".")[0] for annotation in annotations] == ["Removing issue matcher 'x'"]
    assert step.lines.count(slow_line) == 4


@pytest.mark.parametrize(
    ("matcher", "message"),
    [
        ({"pattern": [GCC]}, "Owner must not be empty"),
        ({"owner": "x", "severity": "bad", "pattern": [GCC]}, "unexpected default severity 'bad'"),
        ({"owner": "x"}, "does not contain any patterns"),
        ({"owner": "x", "pattern": [{"regexp": "("}]}, "is not a valid regular expression"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "message": 2}]}, "out of range"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "file": 1}]}, "must set 'message'"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "message": 1, "loop": True}]}, "Only the last pattern"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "message": 1}] * 2}, "'message' is set twice"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "message": 1}, {"regexp": "b", "loop": True}]}, "loop pattern"),
        ({"owner": "x", "pattern": "a"}, "does not contain any patterns"),
        ([], "must be a JSON object"),
    ],
)
def test_rejects_invalid_matchers(tmp_path: Path, matcher: Any, message: str) -> None:
    (tmp_path / "m.json").write_text(json.dumps({"problemMatcher": [matcher]}))
    with pytest.raises(BadMatcher, match=message.replace("(", r"\(")):
        read_matchers(tmp_path / "m.json")


def test_fifo_as_matcher_file_does_not_block(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "m.json")
    with pytest.raises(BadMatcher, match="cannot read"):
        read_matchers(tmp_path / "m.json")


def test_unreadable_matcher_file_fails_the_step(step: StepHarness) -> None:
    step.emit("::add-matcher::none.json")
    assert step.reader.failure is not None
    assert "cannot read" in step.reader.failure
    assert [annotation.message for annotation in step.emit("::add-matcher::")] == ["File path must be specified."]


@pytest.mark.parametrize(
    ("expression", "chars"),
    [("abc", 3), ("a{3}", 7), ("(ab){3}", 28), ("((a){9}){9}", 1100), ("(a)+(b)*", 16), ("a{0,5}b", 7)],
)
def test_size_estimate_expands_repetitions(expression: str, chars: int) -> None:
    assert estimate_expanded_chars(expression) == chars


@pytest.mark.parametrize(
    "expression",
    [
        "(a|b){1000000}",
        "(?:(?:a{99}){99}){99}",
        "(?:" * 12 + "a" + ")+" * 12,
        "a{0000000030000}",
        "(a{200})(?#){200}",
        "(?x)(a{200}) {200}",
        *(
            pytest.param(f"{start}{'a-b' * 100}{end}{{200}}", id=f"{start}...{end}")
            for start, end in (
                ("[", "]"),
                ("[", "[a]"),
                ("[]", "]"),
                ("[", r"\]a]"),
                ("[", "[:digit:]]"),
                ("(?V1)[[", "]a]"),
            )
        ),
        pytest.param("|".join(map(str, range(10_000))), id="long"),
    ],
)
def test_rejects_a_pattern_that_is_expensive_to_compile(tmp_path: Path, expression: str) -> None:
    path = tmp_path / "matcher.json"
    path.write_text(json.dumps({"problemMatcher": [{"owner": "x", "pattern": [{"regexp": expression, "message": 0}]}]}))
    with pytest.raises(BadMatcher, match="exceed 20000 characters"):
        read_matchers(path)


@pytest.mark.parametrize("expression", ["(?u)a", r"\p{nv=inf}"])
def test_an_error_of_the_regex_compiler_is_a_bad_matcher(tmp_path: Path, expression: str) -> None:
    path = tmp_path / "matcher.json"
    path.write_text(json.dumps({"problemMatcher": [{"owner": "x", "pattern": [{"regexp": expression, "message": 0}]}]}))
    with pytest.raises(BadMatcher, match="not a valid regular expression"):
        read_matchers(path)


def test_line_stops_matching_after_the_first_timeout(step: StepHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(problem_matchers, "MATCH_S_MAX", 0.01)
    for owner in ("a", "b", "c"):
        step.add_matcher({"regexp": "^((a|aa)+)$", "message": 1}, owner=owner)
    step.emit("a" * 80 + "!")
    assert sum(matcher.failures for matcher in step.matchers._matchers) == 1
