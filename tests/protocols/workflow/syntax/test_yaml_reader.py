"""Tests for reading untrusted YAML 1.2 with source positions."""

import math
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.workflow.model import Position
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping, Node, Scalar, Sequence, descend
from coterie_protocols.workflow.syntax.yaml_reader import ALIASED_NODES_MAX, read_yaml_untrusted
from coterie_protocols.workflow.syntax.yaml_text import FILE_BYTES_MAX


def plain(node: Node) -> Any:
    if isinstance(node, Scalar):
        return node.value
    if isinstance(node, Sequence):
        return [plain(item) for item in node.items]
    return {entry.key.text: plain(entry.value) for entry in node.entries}


def read(text: str) -> Node:
    node, problems = read_yaml_untrusted(text)
    assert node is not None
    assert problems == ()
    return node


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("on", "on"),
        ("yes", "yes"),
        ("No", "No"),
        ("true", True),
        ("FALSE", False),
        ("~", None),
        ("null", None),
        ("1_000", "1_000"),
        ("0o17", 15),
        ("0777", 777),
        ("0x1F", 31),
        ("0b1", "0b1"),
        ("1.10", 1.1),
        ("1e3", 1000.0),
        (".5", 0.5),
        ("+1", 1),
        ("1.2.3", "1.2.3"),
        ("12:30", "12:30"),
        ("2024-01-02", "2024-01-02"),
        (".inf", math.inf),
        ("-.INF", -math.inf),
        ("'1'", "1"),
        ('"true"', "true"),
        ("!!str 1", "1"),
        ("!!int 7", 7),
        ("!!float 7", 7.0),
        ("! 1", "1"),
    ],
)
def test_scalars_follow_the_core_schema(text: str, value: object) -> None:
    got = plain(read(f"x: {text}"))["x"]
    assert got == value
    assert type(got) is type(value)


def test_parses_nan() -> None:
    assert math.isnan(plain(read("x: .nan"))["x"])


def test_every_node_has_a_position() -> None:
    root = read("a:\n  - b: 'c'\n    d: [1, {e: f}]\n")
    assert descend(root, ["a"]).position == Position(2, 3)
    assert descend(root, ["a", 0, "b"]).position == Position(2, 8)
    assert descend(root, ["a", 0, "d", 1, "e"]).position == Position(3, 16)
    assert descend(root, ["a", 7, "x"]).position == Position(2, 3)


def test_an_anchor_may_be_defined_again() -> None:
    assert plain(read("a: &x 1\nb: *x\nc: &x 2\nd: *x\n")) == {"a": 1, "b": 1, "c": 2, "d": 2}


@pytest.mark.parametrize(
    ("source", "message", "position"),
    [
        ("", "the file is empty", Position(1, 1)),
        (" \n\n", "the file is empty", Position(1, 1)),
        ("# only\n", "contains only comments", Position(1, 1)),
        (b"ab\xff", "not valid UTF-8", Position(1, 3)),
        (b"\x7fELF\x02\x01", "U+007F", Position(1, 1)),
        ("a: 1\nb: \0", "U+0000", Position(2, 4)),
        ("a: \ud800", "U+D800", Position(1, 4)),
        ("a: 1\na: 2", "'a' is already defined", Position(2, 1)),
        ("a: !date 1", "Unexpected tag '!date'", Position(1, 4)),
        ("a: !!timestamp 2001-01-01", "Unexpected tag 'tag:yaml.org,2002:timestamp'", Position(1, 4)),
        ("a: !!set {}", "Unexpected tag", Position(1, 4)),
        ("a: !!int x", "The value 'x'", Position(1, 4)),
        ('a: !!int "1"', "The scalar style 'DoubleQuoted'", Position(1, 4)),
        ("a: &x [*x]", "is used inside its own anchor", Position(1, 8)),
        ("a: *x", "has no preceding anchor '&x'", Position(1, 4)),
        ("{a: 1}: 2", "A mapping was not expected", Position(1, 1)),
        ("? [a]\n: 1", "A sequence was not expected", Position(1, 3)),
        ("--- 1\n--- 2\n", "a second YAML document", Position(2, 1)),
        ("a: [1", "invalid YAML", Position(1, 6)),
        ("\ta: 1", "invalid YAML: found a tab;", Position(1, 1)),
        ("with: {key: a-${{ b }}, c: d}", "inside { }, a value that contains ${{ }} must be quoted", Position(1, 16)),
        ("needs: [a-${{ b }}]", "inside [ ], a value that contains ${{ }} must be quoted", Position(1, 12)),
        ("a:\n- b: 1\n c: 2", "indented consistently", Position(3, 2)),
        ("```yaml\na: 1\n```", "remove the ``` line", Position(1, 1)),
        ("a: 1\n```", "remove the ``` line", Position(2, 1)),
        ("a: 1\n<<<<<<< HEAD\nb: 1\n=======\nb: 2\n>>>>>>> other", "a git conflict marker", Position(2, 1)),
        ("a: 1\nb:\xa0c\nd: e", "U+00A0 (no-break space)", Position(2, 3)),
        ("a: b\n\u3000c: d\n- e", "U+3000 (ideographic space)", Position(2, 1)),
        ("a: `b`", "starts with ` must be quoted", Position(1, 4)),
        ("- src\n- **/*.js", "starts with * must be quoted", Position(2, 3)),
        ("- !docs/**", "starts with ! must be quoted", Position(1, 3)),
        ("a: 'b\nc: d", "the quoted string that starts here is not closed", Position(1, 4)),
        ('a: "b" && c', "text follows the closing quote", Position(1, 9)),
        ("a: {{ b }}", "an expression must start with ${{", Position(1, 5)),
        ("[" * 60, "Maximum object depth exceeded", Position(1, 52)),
        ("x" * (FILE_BYTES_MAX + 1), "the limit is 2097152", Position(1, 1)),
    ],
)
def test_problems_have_a_position(source: str | bytes, message: str, position: Position) -> None:
    _, problems = read_yaml_untrusted(source)
    assert message in problems[0].message
    assert problems[0].position == position


def test_aliases_cannot_grow_without_bound() -> None:
    levels = ["a0: &a0 [x, x, x, x, x, x, x, x, x, x]"]
    levels += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 8)]
    node, problems = read_yaml_untrusted("\n".join(levels))
    assert node is None
    assert str(ALIASED_NODES_MAX) in problems[0].message


@pytest.mark.parametrize("anchored", ["{}", "[[{}]]", "{{key: {}}}"])
def test_aliases_of_long_text_cannot_grow_without_bound(anchored: str) -> None:
    first = f"&a {anchored.format('x' * 100_000)}"
    assert read_yaml_untrusted(f"[{first}{', *a' * 10}]")[1] == ()
    node, problems = read_yaml_untrusted(f"[{first}{', *a' * 100}]")
    assert node is None
    assert "characters" in problems[0].message


def test_deep_or_wide_file_is_handled_quickly() -> None:
    for text in ("[" * 500_000, "- " * 400_000, "{a: " * 200_000, "&a " * 300_000):
        node, problems = read_yaml_untrusted(text)
        assert node is None
        assert len(problems) == 1


@given(st.one_of(st.text(), st.binary(), st.text(alphabet="ab:-[]{}&*!|>'\"#%@ \n\t?,~")))
def test_nothing_is_ever_raised(source: str | bytes) -> None:
    node, problems = read_yaml_untrusted(source)
    assert isinstance(node, Scalar | Sequence | Mapping) or problems
