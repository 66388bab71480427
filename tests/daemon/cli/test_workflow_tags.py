"""Tests for `coterie workflow tags`, which shows the route of each file, without a daemon."""

from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from support.cli_runner import CliResult, run_command

Tags = Callable[..., CliResult]
JOBS = "on: push\njobs: {a: {runs-on: any, steps: [{run: x}]}}\n"


@pytest.fixture
def tags(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Tags:
    monkeypatch.chdir(tmp_path)
    return partial(run_command, capsys, "workflow", "tags")


def write(directory: Path, **files: str) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (directory / f"{name}.yml").write_text(text, newline="")


def test_lists_workflows_with_their_routes(tags: Tags, tmp_path: Path) -> None:
    write(
        tmp_path / "app" / ".github" / "workflows",
        scrape="\ufeff# P2P: p2p-only\r\n" + JOBS.replace("\n", "\r\n"),
        test=JOBS,
        broken="jobs:\n\ta: b\n",
        typed="# P2P: p2p-onyl\n" + JOBS,
    )
    result = tags("app", "--json")
    assert result.code == 65
    files = {Path(file["file"]).stem: file for file in result.json()["files"]}
    assert {name: file["route"] for name, file in files.items() if not file["problems"]} == {
        "scrape": "p2p",
        "test": "github",
        "typed": "github",
    }
    assert files["scrape"]["tags"] == [{"name": "p2p-only", "line": 1, "place": "comment", "job": ""}]
    assert files["broken"]["problems"][0]["line"] == 2
    table = tags("app")
    assert "p2p-only (line 1)" in table.out
    assert "did you mean 'p2p-only'?" in table.err
    assert "a tab" in table.err


def test_a_file_that_cannot_be_read_does_not_hide_the_others(tags: Tags, tmp_path: Path) -> None:
    write(tmp_path, good="# P2P: p2p-eligible\n" + JOBS)
    (tmp_path / "folder.yml").mkdir()
    files = tags("--json").json()["files"]
    assert [(file["file"], file["route"], len(file["problems"])) for file in files] == [
        ("folder.yml", "github", 1),
        ("good.yml", "either", 0),
    ]


def test_directory_without_workflows_is_an_error(tags: Tags) -> None:
    result = tags()
    assert result.code == 2
    assert "no workflow files" in result.err
