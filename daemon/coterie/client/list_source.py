"""Fetches the results of a list over the control socket."""

from collections.abc import Iterable
from typing import Final

from coterie.client.calls.client import Client
from coterie.client.calls.connection import quote_segment
from coterie.lists.reading import Cursor

FETCH_S_MAX: Final = 7200.0
"""The daemon may have to fetch a large blob before it sends anything."""


class DaemonList:
    """Implements `ListSource` for the dispatcher `job`."""

    def __init__(self, calls: Client, run: str, job: str) -> None:
        self._calls = calls
        self._route = f"/v1/lists/{quote_segment(run)}/{quote_segment(job)}"

    def fetch_page(self, cursor: Cursor, *, follows: bool) -> bytes:
        return self._calls.get_bytes(f"{self._route}/results", FETCH_S_MAX, {**cursor, "follow": follows})

    def iter_blob(self, cid: str) -> Iterable[bytes]:
        return self._calls.get_stream(f"{self._route}/blobs/{quote_segment(cid)}", FETCH_S_MAX, {})
