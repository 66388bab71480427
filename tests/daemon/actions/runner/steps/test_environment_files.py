"""Tests environment files with handwritten cases and, if available, the test cases of GitHub's runner."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from conformance.shared_data import CONFORMANCE_DIR, needs_shared_data
from coterie.actions.runner.files.exchange import ExchangeDirectory, UnexpectedFile
from coterie.actions.runner.steps.environment_files import (
    ENV_BLOCKED,
    BadFileCommand,
    EnvironmentFiles,
    parse_key_values,
    parse_paths,
    prepend_paths,
)


@pytest.fixture
def exchange(tmp_path: Path) -> Iterator[ExchangeDirectory]:
    directory = tmp_path / "files"
    directory.mkdir()
    with ExchangeDirectory(directory) as opened:
        yield opened


CONFORMANCE = CONFORMANCE_DIR / "runner_file_commands.json"


def load_cases() -> list[dict[str, Any]]:
    cases: list[dict[str, Any]] = json.loads(CONFORMANCE.read_text())["cases"] if CONFORMANCE.exists() else []
    return cases


@needs_shared_data
def test_all_conformance_cases_are_loaded() -> None:
    assert len(load_cases()) == 44


@needs_shared_data
@pytest.mark.parametrize("case", load_cases(), ids=lambda case: case["name"])
@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"], ids=["plain", "with-bom"])
def test_parsing_matches_the_github_runner(case: dict[str, Any], mark: bytes, exchange: ExchangeDirectory) -> None:
    kind = case["file"].removeprefix("GITHUB_").lower()
    files = EnvironmentFiles(exchange, 1)
    path = Path(files.get_paths()[kind])
    content = case["content"]
    if content is None:
        path.unlink()
    else:
        path.write_bytes(mark + content.encode())
    if "error" in case:
        with pytest.raises(BadFileCommand, match=case["error"]):
            dict(parse_key_values(files.read_text(kind)))
        return
    values = dict(parse_key_values(files.read_text(kind)))
    blocked = {name for name in values if kind == "env" and name in ENV_BLOCKED}
    assert len(blocked) == case.get("issues", 0)
    assert {name: value for name, value in values.items() if name not in blocked} == case["expected"]


@pytest.mark.parametrize("text", ["nothing", "=value", "<<EOF\nx\nEOF", "name<<\nx\n"])
def test_rejects_malformed_key_value_pairs(text: str) -> None:
    with pytest.raises(BadFileCommand, match="Invalid format"):
        dict(parse_key_values(text))


def test_pair_inside_a_heredoc_is_plain_text() -> None:
    assert list(parse_key_values("a<<EOF\nb=c\nEOF\n")) == [("a", "b=c")]
    assert list(parse_key_values("a=b<<c\n")) == [("a", "b<<c")]


def test_carriage_returns_are_kept() -> None:
    assert list(parse_key_values("a=b\r\n")) == [("a", "b\r")]


def test_paths_are_deduplicated_newest_first() -> None:
    assert parse_paths("/a\n\n/b\r\n") == ["/a", "/b"]
    assert prepend_paths(["/b", "/x"], ["/a", "/b"]) == ["/b", "/a", "/x"]


def test_oversized_file_is_rejected_and_special_files_are_ignored(exchange: ExchangeDirectory, tmp_path: Path) -> None:
    files = EnvironmentFiles(exchange, 1)
    paths = {kind: Path(path) for kind, path in files.get_paths().items()}
    with paths["step_summary"].open("wb") as file:
        file.truncate(1024 * 1024 + 1)
    with pytest.raises(BadFileCommand, match="GITHUB_STEP_SUMMARY is larger than 1048576 bytes"):
        files.read_text("step_summary")
    secret = tmp_path / "secret"
    secret.write_text("key=1")
    for kind in ("env", "output", "state"):
        paths[kind].unlink()
    os.mkfifo(paths["env"])
    paths["output"].mkdir()
    paths["state"].symlink_to(secret)
    assert [files.read_text(kind) for kind in ("env", "output", "state")] == ["", "", ""]
    files.remove()
    assert not paths["path"].exists()
    assert secret.exists()


def test_exchange_directory_does_not_follow_symlinks(exchange: ExchangeDirectory, tmp_path: Path) -> None:
    """A step can replace the directory with a symlink to a location that only the daemon can write to."""
    directory = Path(exchange.get_path("."))
    directory.rename(tmp_path / "moved")
    directory.symlink_to(tmp_path)
    exchange.create("script", b"x")
    assert not (tmp_path / "script").exists()
    assert (tmp_path / "moved" / "script").read_text() == "x"
    (tmp_path / "moved" / "next").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(UnexpectedFile):
        exchange.create("next", b"x")
    assert not (tmp_path / "elsewhere").exists()
