"""Tests for tables, which are complete in a pipe and fitted to the width of a terminal."""

import sys
from collections.abc import Callable

import pytest

from coterie.cli.render.output import colorize, print_fields, print_table
from coterie.cli.render.terminal_text import flatten_line, truncate_middle, visible_width, wrap_words

HEADINGS = ["run", "workflow", "event", "done", "took"]
ROWS = [
    [
        "abcdefghijkl",
        "nightly build of everything that there is.yml",
        "workflow_dispatch",
        "2 of 5 jobs",
        "59 min 59 s",
    ],
    ["bcdefghijklm", "夜間ビルド・全プラットフォーム・リリース候補 🚀🚀.yml", "push", "1 job", "1 s"],
]

Screen = Callable[[int], None]


@pytest.fixture
def screen(monkeypatch: pytest.MonkeyPatch) -> Screen:
    """Return a function that makes stdout a terminal with the given number of columns."""

    def set_width(columns: int) -> None:
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        monkeypatch.setenv("TERM", "xterm")
        monkeypatch.delenv("NO_COLOR", raising=False)
        monkeypatch.setenv("COLUMNS", str(columns))

    return set_width


@pytest.mark.parametrize("columns", [40, 60, 80, 100, 200])
def test_no_line_is_wider_than_the_terminal(screen: Screen, capsys: pytest.CaptureFixture[str], columns: int) -> None:
    screen(columns)
    print_table(HEADINGS, ROWS, spare=["done"])
    lines = capsys.readouterr().out.splitlines()
    assert max(map(visible_width, lines)) <= columns
    assert any("abcdefghijkl" in line.split() for line in lines)  # IDs stay intact so that they can be copied


def test_drops_optional_columns_before_truncating(screen: Screen, capsys: pytest.CaptureFixture[str]) -> None:
    screen(40)
    row = ["abcdefghijkl", "ci.yml", "workflow_dispatch", "2 jobs", "1 s"]
    print_table(HEADINGS, [row], spare=["done", "event"])
    assert capsys.readouterr().out.splitlines()[1] == "abcdefghijkl  ci.yml    1 s"


def test_row_wraps_when_nothing_more_can_be_truncated(screen: Screen, capsys: pytest.CaptureFixture[str]) -> None:
    screen(29)
    print_table(["run", "name", "took"], [["abcdefghijkl", "a name of 16 ch.", "1 min 2 s"]])
    assert capsys.readouterr().out.splitlines()[3:] == ["abcdefghijkl", "    a name of 16 ch.", "    1 min 2 s"]


def test_piped_output_is_not_truncated(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "40")
    print_table(HEADINGS, ROWS, spare=["done"])
    out = capsys.readouterr().out
    assert all(cell in out for row in ROWS for cell in row)
    assert len(out.splitlines()) == 3
    assert "\x1b" not in out


def test_long_reason_wraps(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "40")
    monkeypatch.setenv("NO_COLOR", "1")
    rows = [["a", "one two three four five six seven eight"]]
    print_table(["job", "why"], rows)
    assert capsys.readouterr().out == "JOB  WHY\na    one two three four five six seven eight\n"
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    print_table(["job", "why"], rows)
    assert capsys.readouterr().out == "JOB  WHY\na    one two three four five six seven\n     eight\n"
    print_table(["a job with a name", "why"], rows)
    lines = capsys.readouterr().out.splitlines()
    assert [line.rstrip() for line in lines[1:]] == ["a", "    one two three four five six seven", "    eight"]


def test_long_id_moves_to_its_own_line(screen: Screen, capsys: pytest.CaptureFixture[str]) -> None:
    screen(80)
    cid = "bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi"
    print_table(["author", "seq", "last event"], [["a-machine-with-a-name", "7", cid]])
    assert capsys.readouterr().out.splitlines()[1:] == ["a-machine-with-a-name  7", f"    {cid}"]


def test_empty_reason_adds_no_line(screen: Screen, capsys: pytest.CaptureFixture[str]) -> None:
    screen(40)
    long = "a name that takes almost all the width"
    print_table(["job", "status", "why"], [[long, "success", ""], [long, "failure", "it broke in the middle of it"]])
    assert capsys.readouterr().out.splitlines()[-3:] == [
        "a name that tak…t all the width  success",
        "a name that tak…t all the width  failure",
        "    it broke in the middle of it",
    ]


def test_control_sequences_in_names_are_removed(screen: Screen, capsys: pytest.CaptureFixture[str]) -> None:
    screen(80)
    name = "\x1b[2J\x1b[31mred\x1b]0;mine\x07\r\nnext\tline\u202e!\x9b"
    print_table(["name", "status"], [[name, colorize(name, "green")]])
    print_fields({"name": colorize(name, "bold")})
    out = capsys.readouterr().out
    assert out.splitlines()[1].startswith("red next line!  \x1b[32mred next line!\x1b[0m")
    assert not any(sign in out for sign in ("\x1b[2J", "\x1b[31m", "\x1b]", "\r", "\x07", "\x9b"))


@pytest.mark.parametrize(
    ("text", "width", "shown"),
    [
        ("short", 8, "short"),
        ("test (ubuntu-latest, 3.12)", 15, "test (u…, 3.12)"),
        ("夜間ビルド", 7, "夜…ド"),
        ("夜間ビルド", 10, "夜間ビルド"),
    ],
)
def test_a_long_name_keeps_both_ends(text: str, width: int, shown: str) -> None:
    assert truncate_middle(text, width) == shown
    assert visible_width(shown) <= width


def test_wraps_between_words_and_between_cjk_characters() -> None:
    assert wrap_words("one  two three", 8) == ["one  two", "three"]
    assert wrap_words("see bafybeigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi", 20)[1].endswith("fbzdi")
    assert wrap_words("夜間ビルド", 6) == ["夜間ビ", "ルド"]


def test_a_plain_name_is_not_changed() -> None:
    assert flatten_line("build (ubuntu-latest, 3.12) – ✓ 夜間") == "build (ubuntu-latest, 3.12) – ✓ 夜間"


@pytest.mark.parametrize(
    ("variables", "colored"),
    [
        ({}, True),
        ({"CLICOLOR": "0"}, False),
        ({"CLICOLOR": "0", "CLICOLOR_FORCE": "1"}, True),
        ({"TERM": "dumb", "CLICOLOR_FORCE": "0"}, False),
        ({"NO_COLOR": "1", "CLICOLOR_FORCE": "1"}, False),
    ],
)
def test_environment_variables_control_color(
    screen: Screen, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], colored: bool
) -> None:
    screen(80)
    for name in ("CLICOLOR", "CLICOLOR_FORCE"):
        monkeypatch.delenv(name, raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert colorize("word", "red").startswith("\x1b") == colored
