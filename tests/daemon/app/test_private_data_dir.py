"""Tests that the data directory is private, whichever command creates it."""

import stat
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.app.local.execute import lock_work_dir
from coterie.sandbox.isolation import rootless_overlay
from coterie.system.disk import make_private_dir


def get_mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def lock_and_release(directory: Path) -> None:
    with lock_work_dir(directory):
        pass


@pytest.mark.parametrize("create", [make_private_dir, lock_and_release, rootless_overlay.update_skeleton])
def test_a_subdirectory_gets_private_parents(create, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rootless_overlay, "_write_skeleton", lambda *_: None)
    create(tmp_path / "coterie/a/b")
    assert get_mode(tmp_path / "coterie") == 0o700


@pytest.mark.parametrize(
    ("entry", "before", "after"),
    [("coterie/machine", 0o755, 0o700), ("empty", 0o755, 0o700), ("empty", 0o750, 0o750), ("www/html", 0o755, 0o755)],
)
def test_init_closes_only_a_public_directory_that_has_no_other_use(
    entry: str, before: int, after: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (tmp_path / entry).mkdir(parents=True)
    data_dir = tmp_path / Path(entry).parts[0]
    data_dir.chmod(before)
    init_coterie(data_dir, "office")
    assert get_mode(data_dir) == after


def test_another_account_can_reach_a_data_directory_that_it_is_given(tmp_path: Path) -> None:
    init_coterie(tmp_path / "srv/data", "office")
    assert get_mode(tmp_path / "srv") == 0o755
    assert get_mode(tmp_path / "srv/data") == 0o700
