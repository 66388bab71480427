import re
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.workflow.events.filter_pattern import (
    PATTERN_CHARS_MAX,
    BadFilterPattern,
    find_ignoring_pattern,
    find_including_pattern,
    matches,
    validate_pattern,
)


@pytest.mark.parametrize(
    ("pattern", "name", "matching"),
    [
        ("releases/**", "releases/1/2", True),
        ("releases/*", "releases/1/2", False),
        ("**/README.md", "README.md", True),
        ("a**/b", "a/b", True),
        ("a**/b", "ab", False),
        ("docs/**/x", "docs/x", True),
        ("v[0-9]+", "v", False),
        ("v[0-9]+", "v042", True),
        ("ab?c", "ac", True),
        ("ab?c", "abbc", False),
        ("ab+c", "abbbc", True),
        ("+1", "+1", True),
        ("a\\*", "a*", True),
        ("a\\*", "ab", False),
        ("a.c", "abc", False),
        ("[A-Ca]x", "Bx", True),
        ("[A-Ca]x", "bx", False),
        ("[a-]x", "-x", True),
        ("", "", True),
    ],
)
def test_special_characters(pattern: str, name: str, matching: bool) -> None:
    assert matches(pattern, name) is matching


@pytest.mark.parametrize(
    ("pattern", "why"),
    [
        ("a[b", "'[' has no closing ']'"),
        ("a[]b", "'[]' is empty"),
        ("a\\", "it ends with an unescaped '\\'"),
        ("![z-a]", "'z-a' is not a valid range; ranges must be within a-z, A-Z or 0-9"),
        ("[0-z]", "'0-z' is not a valid range; ranges must be within a-z, A-Z or 0-9"),
        ("a" * (PATTERN_CHARS_MAX + 1), f"it is longer than {PATTERN_CHARS_MAX} characters"),
    ],
)
def test_invalid_pattern_is_rejected_with_the_reason(pattern: str, why: str) -> None:
    assert validate_pattern(pattern) == f"invalid pattern '{pattern}': {why}"
    with pytest.raises(BadFilterPattern):
        matches(pattern.removeprefix("!"), "a")


def test_last_matching_pattern_wins() -> None:
    patterns = ["releases/**", "!releases/**-alpha", "releases/9-alpha"]
    assert find_including_pattern(patterns, "releases/1") == "releases/**"
    assert find_including_pattern(patterns, "releases/1-alpha") is None
    assert find_including_pattern(patterns, "releases/9-alpha") == "releases/9-alpha"
    assert find_including_pattern(["!main"], "other") is None
    assert find_ignoring_pattern(["main", "dev/**"], "dev/x") == "dev/**"


@given(st.text(alphabet="ab/*", max_size=8))
def test_stars_match_like_a_regular_expression(pattern: str) -> None:
    # `**/` can match nothing at the start of a directory, which the regular expression must handle separately.
    text = re.sub(r"(?<![^/])\*\*/", "<>", pattern).replace("**", "{}").replace("*", "[^/]*")
    expression = re.compile(text.replace("<>", "(.*/)?").replace("{}", ".*"), re.DOTALL)
    for length in range(5):
        for letters in product("ab/", repeat=length):
            name = "".join(letters)
            assert matches(pattern, name) is bool(expression.fullmatch(name)), name


@given(st.lists(st.sampled_from(["a", "/", "a?", "[ab]?", "/?", "b+", "[ab]+", "*a"]), max_size=6))
def test_quantifiers_match_like_a_regular_expression(parts: list[str]) -> None:
    pattern = "".join(parts)
    expression = re.compile(pattern.replace("*", "[^/]*"))
    for name in ("".join(letters) for length in range(5) for letters in product("ab/", repeat=length)):
        assert matches(pattern, name) is bool(expression.fullmatch(name)), name


def test_matching_time_is_bounded() -> None:
    assert not matches("**a" * 300, "a" * 299 + "b" * 4000)  # a regular expression would backtrack exponentially
