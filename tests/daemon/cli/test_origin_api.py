"""The API that the jobs of a submitted working tree use."""

import subprocess
from pathlib import Path

import pytest

from coterie.cli.workflow.git_facts import read_git_facts

SERVER = "https://git.example.org"


@pytest.mark.parametrize(
    ("origin", "api", "expected"),
    [
        (SERVER, f"{SERVER}/api/v1/", f"{SERVER}/api/v1"),
        (SERVER, "http://127.0.0.1:4000/api/v1", ""),
        ("https://other.example.org", f"{SERVER}/api/v1", ""),
        ("https://github.com", "/api/v1", ""),
    ],
)
def test_the_environment_selects_giteas_api_only_on_the_host_of_origin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, origin: str, api: str, expected: str
) -> None:
    monkeypatch.setenv("GITHUB_API_URL", api)
    for command in (("init", "--quiet"), ("remote", "add", "origin", f"{origin}/acme/app")):
        subprocess.run(("git", *command), cwd=tmp_path, check=True)
    assert read_git_facts(tmp_path).api_url == expected
