"""Tests that tokens are read from the environment or from `gh`, and are never displayed."""

from pathlib import Path

import pytest

from coterie.forge.credentials.tokens import Token, find_token
from coterie.forge.hosts import parse_host

GH = """#!/bin/sh
[ "$*" = "auth token --hostname github.com" ] || { echo "no oauth token found for $4" >&2; exit 1; }
echo gho_of_the_program
"""


@pytest.fixture
def gh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "gh").write_text(GH)
    (tmp_path / "gh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")


@pytest.mark.parametrize(
    ("host", "environment", "value"),
    [
        ("github.com", {"GITHUB_TOKEN": "second", "GH_TOKEN": "first"}, "first"),
        ("github.com", {"GH_TOKEN": " ", "GITHUB_TOKEN": "second"}, "second"),
        ("github.com", {"GH_ENTERPRISE_TOKEN": "of another host"}, "gho_of_the_program"),
        ("git.example.org", {"GH_TOKEN": "of github.com", "GH_ENTERPRISE_TOKEN": "own"}, "own"),
        ("git.example.org", {"COTERIE_TOKEN_git_example_org": "narrow", "GH_ENTERPRISE_TOKEN": "wide"}, "narrow"),
        ("codeberg.org", {"GH_TOKEN": "of github.com", "FORGEJO_TOKEN": "own"}, "own"),
    ],
)
@pytest.mark.usefixtures("gh")
async def test_a_host_gets_its_own_token(host: str, environment: dict[str, str], value: str) -> None:
    token = await find_token(parse_host(host, {}), environment)
    assert token is not None
    assert token.value == value


@pytest.mark.usefixtures("gh")
async def test_no_host_gets_the_token_of_another() -> None:
    for host in ("git.example.org", "codeberg.org", "gitea.com"):
        assert await find_token(parse_host(host, {}), {"GH_TOKEN": "x", "GITHUB_TOKEN": "x"}) is None


def test_a_token_is_redacted() -> None:
    token = Token("ghp_0123456789abcdefghijABCDEFGHIJ", "GH_TOKEN")
    assert "0123456789" not in f"{token!r} {token}"
    assert token.redact(f"Bearer {token.value}!") == "Bearer ***!"
