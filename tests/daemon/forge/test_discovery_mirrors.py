"""The copies of repositories that a machine looks after."""

import os
from pathlib import Path

from coterie.forge.sync.mirrors import Mirrors

DAY_S = 86_400


def test_copies_that_nobody_fetches_into_go(tmp_path: Path) -> None:
    used, unused, left = (tmp_path / "github.com" / "acme" / name for name in ("app.git", "old.git", "killed.gone"))
    for folder, days in ((used, 9), (unused, 11), (left, 0)):
        (folder / "objects").mkdir(parents=True)
        (folder / "HEAD").write_text("ref: refs/heads/main\n")
        os.utime(folder, (100 * DAY_S, (100 - days) * DAY_S))
    Mirrors(tmp_path).prune_unused(90 * DAY_S)
    assert [path.name for path in (tmp_path / "github.com" / "acme").iterdir()] == ["app.git"]
    Mirrors(tmp_path / "none").prune_unused(90 * DAY_S)
