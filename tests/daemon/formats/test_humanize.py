"""Tests human-readable formatting."""

import pytest

from coterie.formats.humanize import truncate


@pytest.mark.parametrize(("text", "expected"), [("", ""), ("abc", "abc"), ("abcd", "abc…")])
def test_truncate_adds_an_ellipsis_only_to_longer_text(text: str, expected: str) -> None:
    assert truncate(text, 3) == expected
