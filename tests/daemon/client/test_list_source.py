"""Fetching a page of results."""

import tracemalloc
from unittest.mock import Mock

from coterie.client.list_source import DaemonList

CHUNK_BYTES = 64 * 1024
CHUNKS = 256


def test_a_page_is_in_memory_only_once() -> None:
    calls = Mock()
    calls.get_stream.return_value = (bytes(CHUNK_BYTES) for _ in range(CHUNKS))
    tracemalloc.start()
    try:
        page = DaemonList(calls, "run", "job").fetch_page({}, follows=False)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(page) == CHUNKS * CHUNK_BYTES
    assert peak < 1.5 * len(page)
