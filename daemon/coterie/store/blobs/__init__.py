"""Content-addressed blob storage, as plain files or compressed. Retention policy is decided elsewhere."""

from coterie.store.blobs.file_blobs import FileBlobs
from coterie.store.blobs.kept_blobs import KeptBlobs

__all__ = ["FileBlobs", "KeptBlobs"]
