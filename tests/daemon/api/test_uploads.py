"""An upload waits for its submission, however many others arrive meanwhile."""

import pytest
import trio

from coterie.api import uploads
from coterie.api.uploads import PENDING_S_MAX, Uploads
from coterie_protocols.errors import TryLater


async def upload(store: Uploads, content: bytes) -> str:
    async def stream():
        yield content

    return (await store.receive(stream()))[0]


async def test_simultaneous_uploads_all_reach_their_submissions(tmp_path) -> None:
    store = Uploads(tmp_path, 100)
    names = [await upload(store, b"%d" % number) for number in range(50)]
    for number, name in enumerate(names):
        with store.consume(name) as path:
            assert path.read_bytes() == b"%d" % number
    assert not list(tmp_path.iterdir())


async def test_only_abandoned_uploads_make_room(tmp_path, monkeypatch, autojump_clock) -> None:
    monkeypatch.setattr(uploads, "PENDING_MAX", 1)
    store = Uploads(tmp_path, 100)
    await upload(store, b"first")
    with pytest.raises(TryLater):
        await upload(store, b"early")
    await trio.sleep(PENDING_S_MAX + 1)
    await upload(store, b"late")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"late"]
