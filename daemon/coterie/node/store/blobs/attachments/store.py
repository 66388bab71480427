"""Stores attachments in a database of their own, so that earlier releases can still open the blob store."""

from collections.abc import Callable, Iterable
from pathlib import Path

from coterie.node.ports.blobs import Attachment
from coterie.node.store.blobs.blob_database import BlobDatabase
from coterie_protocols.encoding import Cid
from coterie_protocols.names import RunId


class AttachmentStore:
    """All methods are thread-safe, and raise StoreFailed."""

    def __init__(self, path: Path) -> None:
        self._database = BlobDatabase(path, "coterie.node.store.blobs.attachments")

    def list_all(self) -> list[Attachment]:
        return [
            Attachment(*row) for row in self._database.fetch_all("SELECT blob, series, attached_ms FROM attachment")
        ]

    def list_series(self, blob: Cid) -> list[RunId]:
        rows = self._database.fetch_all("SELECT series FROM attachment WHERE blob = ?", (blob,))
        return [series for (series,) in rows]

    def add(self, attachments: Iterable[Attachment]) -> set[Cid]:
        """Record attachments durably, and return the blobs that have gained one. Store the blobs first."""
        changed: set[Cid] = set()
        with self._database.transaction() as connection:
            for attachment in attachments:
                if connection.execute("INSERT OR IGNORE INTO attachment VALUES (?, ?, ?)", attachment).rowcount:
                    changed.add(attachment.blob)
        return changed

    def remove(self, attachments: Iterable[Attachment], is_needed: Callable[[Attachment], bool]) -> None:
        """Remove the attachments that are not needed.

        `is_needed` is called while `add` is locked out. If a blob is stored again in the meantime, either `is_needed`
        sees it, or its attachment is added after the removal.
        """
        with self._database.transaction() as connection:
            rows = [(attachment.blob, attachment.series) for attachment in attachments if not is_needed(attachment)]
            connection.executemany("DELETE FROM attachment WHERE blob = ? AND series = ?", rows)

    def close(self) -> None:
        self._database.close()
