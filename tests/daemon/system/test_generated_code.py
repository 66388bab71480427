"""Tests the cache of the methods that `dataclasses` generates."""

import dataclasses
import os
from pathlib import Path

import pytest

from coterie.system import generated_code
from coterie.system.generated_code import CACHE_FILE, cache_generated_code


@pytest.fixture
def cache_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (tmp_path / "coterie").mkdir()
    return tmp_path / "coterie" / CACHE_FILE


@pytest.fixture
def compiled(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The sources that were not found in the cache."""
    sources: list[str] = []

    def record(source, *arguments):
        sources.append(source)
        return compile(source, *arguments)

    monkeypatch.setattr(generated_code, "compile", record, raising=False)
    return sources


def define_class(field: str = "x", default: int = 1) -> None:
    with cache_generated_code():
        point = dataclasses.make_dataclass("Point", [(field, int, default)], frozen=True, slots=True)
    assert (repr(point()), point(2) == point(2), len({point(), point(default)})) == (
        f"Point({field}={default})",
        True,
        1,
    )


def test_second_process_compiles_nothing(cache_file: Path, compiled: list[str]) -> None:
    define_class()
    assert compiled
    compiled.clear()
    inode = cache_file.stat().st_ino
    define_class(default=5)
    assert (compiled, cache_file.stat().st_ino) == ([], inode)
    define_class("renamed")
    assert compiled
    assert "exec" not in vars(dataclasses)


@pytest.mark.parametrize("damage", ["truncated", "flipped", "writable", "other user", "other Python"])
def test_untrustworthy_file_is_replaced(
    cache_file: Path, compiled: list[str], monkeypatch: pytest.MonkeyPatch, damage: str
) -> None:
    define_class()
    data, expected = cache_file.read_bytes(), compiled.copy()
    match damage:
        case "truncated":
            cache_file.write_bytes(data[: len(data) // 2])
        case "flipped":
            cache_file.write_bytes(data[:-9] + bytes([data[-9] ^ 1]) + data[-8:])
        case "writable":
            cache_file.chmod(0o666)
        case "other user":
            monkeypatch.setattr(os, "geteuid", lambda: cache_file.stat().st_uid + 1)
        case _:
            monkeypatch.setattr("sys.version", "3.99")
    compiled.clear()
    define_class()
    assert compiled == expected


def test_unused_entries_are_dropped_above_the_limit(cache_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generated_code, "ENTRIES_MAX", 1)
    define_class("a")
    size = cache_file.stat().st_size
    define_class("b")
    assert cache_file.stat().st_size < 1.2 * size


def test_missing_directory_is_not_created(cache_file: Path) -> None:
    cache_file.parent.rmdir()
    define_class()
    assert not cache_file.parent.exists()
