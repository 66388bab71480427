"""Environment files against the tests of GitHub's own runner, where they are at hand, and by hand."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from conformance.shared_data import CONFORMANCE_DIR, needs_shared_data
from coterie.runner.files.exchange import ExchangeDirectory, UnexpectedFile
from coterie.runner.steps.environment_files import (
    ENV_BLOCKED,
    BadFileCommand,
    EnvironmentFiles,
    parse_key_values,
    parse_paths,
    prepend_paths,
)


@pytest.fixture
def exchange(tmp_path: Path) -> Iterator[ExchangeDirectory]:
    folder = tmp_path / "files"
    folder.mkdir()
    with ExchangeDirectory(folder) as opened:
        yield opened


CONFORMANCE = CONFORMANCE_DIR / "runner_file_commands.json"


def cases() -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = json.loads(CONFORMANCE.read_text())["cases"] if CONFORMANCE.exists() else []
    return found


@needs_shared_data
def test_all_cases_are_there() -> None:
    assert len(cases()) == 44


@pytest.mark.parametrize("case", cases(), ids=lambda case: case["name"])
@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"], ids=["plain", "with-bom"])
def test_as_githubs_runner(case: dict[str, Any], mark: bytes, exchange: ExchangeDirectory) -> None:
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
    found = dict(parse_key_values(files.read_text(kind)))
    blocked = {name for name in found if kind == "env" and name in ENV_BLOCKED}
    assert len(blocked) == case.get("issues", 0)
    assert {name: value for name, value in found.items() if name not in blocked} == case["expected"]


@pytest.mark.parametrize("text", ["nothing", "=value", "<<EOF\nx\nEOF", "name<<\nx\n"])
def test_what_is_no_pair_is_refused(text: str) -> None:
    with pytest.raises(BadFileCommand, match="Invalid format"):
        dict(parse_key_values(text))


def test_a_pair_inside_a_block_is_text() -> None:
    assert list(parse_key_values("a<<EOF\nb=c\nEOF\n")) == [("a", "b=c")]
    assert list(parse_key_values("a=b<<c\n")) == [("a", "b<<c")]


def test_carriage_returns_are_kept() -> None:
    assert list(parse_key_values("a=b\r\n")) == [("a", "b\r")]


def test_paths_come_newest_first_and_once() -> None:
    assert parse_paths("/a\n\n/b\r\n") == ["/a", "/b"]
    assert prepend_paths(["/b", "/x"], ["/a", "/b"]) == ["/b", "/a", "/x"]


def test_a_file_that_is_too_large_or_no_file(exchange: ExchangeDirectory, tmp_path: Path) -> None:
    files = EnvironmentFiles(exchange, 1)
    place = {kind: Path(path) for kind, path in files.get_paths().items()}
    with place["step_summary"].open("wb") as file:
        file.truncate(1024 * 1024 + 1)
    with pytest.raises(BadFileCommand, match="GITHUB_STEP_SUMMARY is larger than 1048576 bytes"):
        files.read_text("step_summary")
    secret = tmp_path / "secret"
    secret.write_text("key=1")
    for kind in ("env", "output", "state"):
        place[kind].unlink()
    os.mkfifo(place["env"])
    place["output"].mkdir()
    place["state"].symlink_to(secret)
    assert [files.read_text(kind) for kind in ("env", "output", "state")] == ["", "", ""]
    files.remove()
    assert not place["path"].exists()
    assert secret.exists()


def test_the_folder_stays_the_one_that_the_runner_made(exchange: ExchangeDirectory, tmp_path: Path) -> None:
    """A step may put a link in its place, and the daemon may write where the step may not."""
    folder = Path(exchange.get_path("."))
    folder.rename(tmp_path / "moved")
    folder.symlink_to(tmp_path)
    exchange.create("script", b"x")
    assert not (tmp_path / "script").exists()
    assert (tmp_path / "moved" / "script").read_text() == "x"
    (tmp_path / "moved" / "next").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(UnexpectedFile):
        exchange.create("next", b"x")
    assert not (tmp_path / "elsewhere").exists()
