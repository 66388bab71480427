from pathlib import Path

import pytest

from coterie.forge.repositories.watch_list import WatchEntry, WatchList
from coterie_protocols.errors import UserError

APP = WatchEntry("/srv/app", "acme/app", ("main", "v*"), {"refs/heads/main": "1" * 40})


def test_what_is_watched_is_known_after_a_restart(tmp_path: Path) -> None:
    path = tmp_path / "repositories.json"
    first = WatchList(path)
    assert list(first) == []
    first.put(APP)
    first.put(WatchEntry("/srv/other", "other"))
    assert first.remove("/srv/other")
    assert not first.remove("/srv/other")
    assert list(WatchList(path)) == [APP]


@pytest.mark.parametrize("damage", [b"", b"{}x", b'{"watched": 7}', b'{"watched": [{"directory": 1}]}'])
def test_a_damaged_list_is_told_and_not_overwritten(tmp_path: Path, damage: bytes) -> None:
    path = tmp_path / "repositories.json"
    path.write_bytes(damage)
    with pytest.raises(UserError, match="is damaged"):
        WatchList(path)
    assert path.read_bytes() == damage
