from pathlib import Path

import pytest

from coterie.forge.repositories.watch_list import WatchEntry, WatchList
from coterie_protocols.errors import UserError

APP = WatchEntry("/srv/app", "acme/app", ("main", "v*"), {"refs/heads/main": "1" * 40})


def test_the_watch_list_is_persisted(tmp_path: Path) -> None:
    path = tmp_path / "repositories.json"
    first = WatchList(path)
    assert list(first) == []
    first.put(APP)
    first.put(WatchEntry("/srv/other", "other"))
    assert first.remove("/srv/other")
    assert not first.remove("/srv/other")
    assert list(WatchList(path)) == [APP]


@pytest.mark.parametrize("damage", [b"", b"{}x", b'{"watched": 7}', b'{"watched": [{"directory": 1}]}'])
def test_a_corrupt_list_is_reported_and_not_overwritten(tmp_path: Path, damage: bytes) -> None:
    path = tmp_path / "repositories.json"
    path.write_bytes(damage)
    with pytest.raises(UserError, match="is corrupt"):
        WatchList(path)
    assert path.read_bytes() == damage
