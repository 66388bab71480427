"""Which repositories a pattern selects."""

import pytest

from coterie_protocols.scheduling.repository_patterns import matches_pattern


@pytest.mark.parametrize(
    ("pattern", "name", "matches"),
    [
        ("github.com/acme/*", "github.com/Acme/app", True),
        ("github.com/acme/web-*", "github.com/acme/web-shop", True),
        ("github.com/acme/web-*", "github.com/acme/app", False),
        ("github.com/acme/*", "github.com/acme-evil/app", False),
        ("github.com/acme/*", "git.example/acme/app", False),
        ("github.com/acme/*", "github.com/acme/group/app", False),
        ("github.com/*/*", "github.com/acme/app", False),
        ("github.com/acme/[a]?*", "github.com/acme/app", False),
        ("*", "app", False),
    ],
)
def test_a_pattern_selects_repositories_of_one_owner(pattern, name, matches):
    assert matches_pattern(pattern, name) == matches
