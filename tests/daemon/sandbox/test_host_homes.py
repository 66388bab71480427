"""Tests that the home directories of a virtual machine's host are hidden."""

from pathlib import Path

import pytest

from coterie.sandbox.isolation import isolation
from coterie.sandbox.isolation.host_homes import find_host_homes
from coterie.sandbox.isolation.isolation import IsolationSettings, build_confinement


def test_finds_windows_drives_with_homes_and_the_homes_of_a_mac(tmp_path: Path) -> None:
    for path in ("mnt/c/Users/me", "mnt/d/data", "mnt/data/Users", "mnt/wsl", "mnt/wslg/distro", "e/Users", "Users/me"):
        (tmp_path / path).mkdir(parents=True)
    assert find_host_homes(str(tmp_path)) == [str(tmp_path / path) for path in ("Users", "e", "mnt/c", "mnt/wslg")]


def test_the_search_path_of_windows_exposes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (programs := tmp_path / "mnt/c/Users/me/bin").mkdir(parents=True)
    (data := tmp_path / "mnt/c/data").mkdir()
    monkeypatch.setattr(isolation, "find_host_homes", lambda: find_host_homes(str(tmp_path)))
    confinement = build_confinement(IsolationSettings(shown=(data,)), tmp_path / "work", f"/usr/bin:{programs}")
    assert str(tmp_path / "mnt/c") in confinement.hidden
    assert [path for path in confinement.shown if path.startswith(str(tmp_path))] == [str(data)]
