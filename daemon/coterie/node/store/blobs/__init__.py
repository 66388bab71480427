"""Content-addressed blob storage, as plain files or compressed. Retention policy is decided elsewhere."""

from coterie.node.store.blobs.blob_store import BlobStore
from coterie.node.store.blobs.file_blobs import FileBlobs

__all__ = ["BlobStore", "FileBlobs"]
