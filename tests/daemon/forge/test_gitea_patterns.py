"""The patterns of required checks have the same syntax as those of protected branches."""

import pytest

from coterie.forge.branch_rules import RequiredCheck


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [("CI / *", True), ("{CI}*", True), ("CI / {lint,test} (push)", True), ("CI / test", False), ("[!C]*", False)],
)
def test_the_pattern_of_a_required_check(pattern: str, expected: bool) -> None:
    assert RequiredCheck(pattern, ("main",), is_pattern=True).matches("CI / test (push)") == expected
