"""Fetching a page of results."""

import tracemalloc

from coterie.client.calls.client import Client
from coterie.client.list_source import DaemonList

CHUNK_BYTES = 64 * 1024
CHUNKS = 256


def test_a_page_is_in_memory_only_once(tmp_path, monkeypatch) -> None:
    calls = Client(tmp_path / "socket")
    monkeypatch.setattr(Client, "get_stream", lambda *_: (bytes(CHUNK_BYTES) for _ in range(CHUNKS)))
    tracemalloc.start()
    try:
        page = DaemonList(calls, "run", "job").fetch_page({}, follows=False)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(page) == CHUNKS * CHUNK_BYTES
    assert peak < 1.5 * len(page)
