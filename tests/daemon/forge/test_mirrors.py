"""Tests for the local mirrors of synced repositories."""

import os
from pathlib import Path

from coterie.forge.sync.mirrors import Mirrors

DAY_S = 86_400


def test_unused_mirrors_are_pruned(tmp_path: Path) -> None:
    used, unused, leftover = (tmp_path / "github.com" / "acme" / name for name in ("app.git", "old.git", "killed.gone"))
    for directory, days in ((used, 9), (unused, 11), (leftover, 0)):
        (directory / "objects").mkdir(parents=True)
        (directory / "HEAD").write_text("ref: refs/heads/main\n")
        os.utime(directory, (100 * DAY_S, (100 - days) * DAY_S))
    Mirrors(tmp_path).prune_unused(90 * DAY_S)
    assert [path.name for path in (tmp_path / "github.com" / "acme").iterdir()] == ["app.git"]
    Mirrors(tmp_path / "none").prune_unused(90 * DAY_S)
