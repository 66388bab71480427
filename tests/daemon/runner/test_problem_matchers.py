"""Problem matchers, by the rules of GitHub's IssueMatcher."""

import json
import os
from pathlib import Path
from typing import Any

import pytest

from coterie.runner.output import problem_matchers
from coterie.runner.output.masks import Masker
from coterie.runner.output.matcher_file import BadMatcher, estimate_expanded_chars, read_matchers
from coterie.runner.output.problem_matchers import ProblemMatchers
from coterie.runner.output.step_records import StepOutput
from coterie.runner.output.workflow_commands import CommandReader
from coterie.runner.steps.step_use import StepEffects
from coterie_protocols.scheduling.step_records import Annotation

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


class Step:
    """A step whose workspace has a few files."""

    def __init__(self, folder: Path) -> None:
        self.workspace = folder
        (folder / "src").mkdir()
        for name in ("src/a.c", "b.js"):
            (folder / name).touch()
        self.lines: list[str] = []
        self.matchers = ProblemMatchers()
        self.begin()

    def begin(self) -> None:
        self.output = StepOutput(self.lines.append)
        self.reader = CommandReader(self.output, StepEffects(), Masker(), self.matchers, self.workspace, {})

    def add(self, *patterns: object, owner: str = "x", **more: object) -> None:
        document = {"problemMatcher": [{"owner": owner, "pattern": patterns, **more}]}
        (self.workspace / "matcher.json").write_text(json.dumps(document))
        self.say("::add-matcher::matcher.json")

    def say(self, *lines: str) -> list[Annotation]:
        before = len(self.output.annotations.items)
        for line in lines:
            self.reader.handle_line(line)
        return self.output.annotations.items[before:]


@pytest.fixture
def step(tmp_path: Path) -> Step:
    return Step(tmp_path)


def test_one_line(step: Step) -> None:
    step.add(GCC)
    line = "src/a.c:3:7: warning: unused variable 'x'"
    assert step.say("hello", f"\x1b[1m{line}\x1b[0m", "src/a.c:1:2: note: no such severity") == [
        Annotation("warning", "unused variable 'x'", file="src/a.c", line=3, column=7)
    ]
    assert step.lines == ["hello", f"##[warning]{line}", "src/a.c:1:2: note: no such severity"]


def test_several_lines_and_a_loop(step: Step) -> None:
    step.add(*ESLINT)
    found = step.say(
        "b.js",
        "  1:11  error    'A' is defined but never used  no-unused-vars",
        "  2:5   warning  Missing semicolon  semi",
        "",
        "  3:5   error  Not after a blank line  semi",
    )
    assert found == [
        Annotation("error", "'A' is defined but never used", "no-unused-vars", "b.js", 1, None, 11),
        Annotation("warning", "Missing semicolon", "semi", "b.js", 2, None, 5),
    ]


def test_what_one_step_began_the_next_does_not_complete(step: Step) -> None:
    step.add(*ESLINT)
    step.say("b.js")
    step.begin()
    assert step.say("  1:11  error    unused  x") == []
    assert len(step.say("b.js", "  1:11  error    unused  x")) == 1


def test_places_outside_the_workspace_are_left_out(step: Step, tmp_path: Path) -> None:
    step.add(GCC)
    lines = [f"{place}:1:1: error: x" for place in ("/etc/passwd", "no.c", "../b.js", f"{tmp_path}/b.js", "a" * 5000)]
    assert [found.file for found in step.say(*lines)] == ["", "", "", "b.js", ""]


def test_a_repository_in_a_folder_has_paths_of_its_own(step: Step) -> None:
    for file in ("part/.git/config", "part/src/c.c"):
        (step.workspace / file).parent.mkdir(parents=True)
        (step.workspace / file).touch()
    step.add(GCC)
    assert [found.file for found in step.say("part/src/c.c:1:1: error: x", "src/a.c:1:1: error: x")] == [
        "src/c.c",
        "src/a.c",
    ]


def test_from_path_is_where_a_file_is_named_from(step: Step) -> None:
    pattern = {"regexp": r"^(\S+): (.+) \[(.+)\]$", "file": 1, "message": 2, "fromPath": 3}
    step.add(pattern)
    assert [found.file for found in step.say("a.c: broken [src/a.csproj]")] == ["src/a.c"]
    step.add(pattern | {"fromPath": None}, fromPath="src/x", severity="notice")
    assert step.say("a.c: broken [y]") == [Annotation("notice", "broken", file="src/a.c")]


def test_the_newest_matcher_comes_first_and_replaces_its_owners_last(step: Step) -> None:
    step.add({"regexp": "^(.*)$", "message": 1}, owner="All")
    step.add({"regexp": "^x(.*)$", "message": 1}, owner="some")
    assert [found.message for found in step.say("xy", "z")] == ["y", "z"]
    step.add({"regexp": "^w(.*)$", "message": 1}, owner="ALL")
    assert [found.message for found in step.say("xy", "z", "wv")] == ["y", "v"]
    step.say("::remove-matcher owner=SOME::")
    assert [found.message for found in step.say("xy", "wv")] == ["v"]
    step.say("::remove-matcher::matcher.json")
    assert step.say("wv") == []
    assert [found.level for found in step.say("::remove-matcher::", "::remove-matcher owner=a::b")] == ["warning"] * 2


def test_a_catastrophic_pattern_is_given_up(step: Step, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(problem_matchers, "MATCH_S_MAX", 0.01)
    step.add({"regexp": "^((a|aa)+)$", "message": 1})
    evil = "a" * 80 + "!"
    found = step.say(evil, evil, evil, evil, "aaa")
    assert [each.message.partition(".")[0] for each in found] == ["Removing issue matcher 'x'"]
    assert step.lines.count(evil) == 4


@pytest.mark.parametrize(
    ("matcher", "told"),
    [
        ({"pattern": [GCC]}, "Owner must not be empty"),
        ({"owner": "x", "severity": "bad", "pattern": [GCC]}, "unexpected default severity 'bad'"),
        ({"owner": "x"}, "does not contain any patterns"),
        ({"owner": "x", "pattern": [{"regexp": "("}]}, "cannot be read"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "message": 2}]}, "out of range"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "file": 1}]}, "must set 'message'"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "message": 1, "loop": True}]}, "Only the last pattern"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "message": 1}] * 2}, "'message' is set twice"),
        ({"owner": "x", "pattern": [{"regexp": "(a)", "message": 1}, {"regexp": "b", "loop": True}]}, "loop pattern"),
        ({"owner": "x", "pattern": "a"}, "does not contain any patterns"),
        ([], "must be a JSON object"),
    ],
)
def test_bad_matchers(tmp_path: Path, matcher: Any, told: str) -> None:
    (tmp_path / "m.json").write_text(json.dumps({"problemMatcher": [matcher]}))
    with pytest.raises(BadMatcher, match=told.replace("(", r"\(")):
        read_matchers(tmp_path / "m.json")


def test_a_pipe_in_the_place_of_the_file_holds_nobody_up(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "m.json")
    with pytest.raises(BadMatcher, match="cannot be read"):
        read_matchers(tmp_path / "m.json")


def test_a_bad_file_fails_the_step(step: Step) -> None:
    step.say("::add-matcher::none.json")
    assert step.reader.failure is not None
    assert "cannot be read" in step.reader.failure
    assert [found.message for found in step.say("::add-matcher::")] == ["File path must be specified."]


@pytest.mark.parametrize(
    ("expression", "chars"),
    [("abc", 3), ("a{3}", 3), ("(ab){3}", 12), ("((a){9}){9}", 261), (r"[a{9}]{2}", 12), (r"\({2}", 4), ("a{0,5}b", 2)],
)
def test_repeats_count_as_if_they_were_written_out(expression: str, chars: int) -> None:
    assert estimate_expanded_chars(expression) == chars


@pytest.mark.parametrize("expression", ["(a|b){1000000}", "(?:(?:a{99}){99}){99}", "|".join(map(str, range(10_000)))])
def test_a_pattern_that_takes_long_to_compile_is_refused(tmp_path: Path, expression: str) -> None:
    path = tmp_path / "matcher.json"
    path.write_text(json.dumps({"problemMatcher": [{"owner": "x", "pattern": [{"regexp": expression, "message": 0}]}]}))
    with pytest.raises(BadMatcher, match="more than 20000 characters"):
        read_matchers(path)


def test_one_line_waits_for_one_slow_matcher_not_for_all(step: Step, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(problem_matchers, "MATCH_S_MAX", 0.01)
    for owner in ("a", "b", "c"):
        step.add({"regexp": "^((a|aa)+)$", "message": 1}, owner=owner)
    step.say("a" * 80 + "!")
    assert sum(matcher.failures for matcher in step.matchers._matchers) == 1
