"""Reads an image from an OCI or Docker archive, without extracting the archive.

Sources: opencontainers/image-spec, image-layout.md; moby/docker-image-spec.
"""

import gzip
import hashlib
import json
import lzma
import os
import tarfile
import zlib
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import IO, Any, Final

import zstandard

from coterie_protocols.errors import UserError

ENTRIES_MAX: Final = 10_000
DOCUMENT_BYTES_MAX: Final = 4 * 1024**2
INDEX_DEPTH_MAX: Final = 3
ARCHITECTURES: Final = {"x64": "amd64", "arm64": "arm64", "arm": "arm", "x86": "386"}
"""OCI's name for each architecture."""
_CHUNK_BYTES: Final = 2**20
_GZIP_MAGIC: Final = b"\x1f\x8b"
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_FORMAT_ERRORS: Final = (tarfile.TarError, gzip.BadGzipFile, zlib.error, lzma.LZMAError, zstandard.ZstdError, EOFError)
_CONTENT_ERRORS: Final = (LookupError, TypeError, ValueError, AttributeError, RecursionError)
_HINT: Final = "create the archive with `docker save` or `podman save`, not with `export`"


@dataclass(frozen=True, slots=True)
class ArchivedImage:
    """`layers` has the name of each layer in the archive, and the digest of its uncompressed content."""

    architecture: str
    digest: str
    env: dict[str, str]
    layers: list[tuple[str, str]]


class ImageArchive:
    def __init__(self, archive: tarfile.TarFile) -> None:
        self._archive = archive
        self._entries = {os.path.normpath(entry.name): entry for entry in islice(archive, ENTRIES_MAX)}

    def select(self, architecture: str | None, preferred: str) -> ArchivedImage:
        """Return the image for `architecture`. Without one, return the only image, or that for `preferred`."""
        images = list({image.digest: image for image in self._iter_images()}.values())
        available = ", ".join(sorted(image.architecture for image in images)) or "none"
        if architecture or len(images) != 1:
            images = [image for image in images if image.architecture == (architecture or preferred)]
        if len(images) != 1:
            raise UserError(
                f"expected one Linux image for {architecture or preferred}, but the source has: {available}",
                "save a single image, or select an architecture with --architecture",
            )
        return images[0]

    def copy_layer(self, name: str, digest: str, dest: Path) -> None:
        """Write a layer to `dest` with gzip. Raise UserError if it does not match its digest."""
        hasher = hashlib.sha256()
        # Without a name and a time, the same layer always has the same CID, and machines fetch it only once.
        with (
            _decompress(self._open(name)) as content,
            dest.open("wb") as file,
            gzip.GzipFile("", "wb", 1, file, mtime=0) as output,
        ):
            while chunk := content.read(_CHUNK_BYTES):
                hasher.update(chunk)
                output.write(chunk)
        if f"sha256:{hasher.hexdigest()}" != digest:
            raise UserError("a layer of the image does not match its digest", "save the image again")

    def _iter_images(self) -> Iterator[ArchivedImage]:
        if "manifest.json" in self._entries:
            found = [(item["Config"], item["Layers"]) for item in json.loads(self._read("manifest.json"))]
        else:
            found = list(islice(self._walk_index("index.json", INDEX_DEPTH_MAX), ENTRIES_MAX))
        for config_name, layers in found:
            config = json.loads(data := self._read(config_name))
            name = next((name for name, oci in ARCHITECTURES.items() if oci == config.get("architecture")), None)
            if name and config.get("os") == "linux":
                variables = (config.get("config") or {}).get("Env") or ()
                env = {key: value for key, _, value in (variable.partition("=") for variable in variables)}
                digests = list(zip(layers, config["rootfs"]["diff_ids"], strict=True))
                yield ArchivedImage(name, f"sha256:{hashlib.sha256(data).hexdigest()}", env, digests)

    def _walk_index(self, name: str, depth: int) -> Iterator[tuple[str, list[str]]]:
        document = json.loads(self._read(name))
        if "config" in document:
            yield _locate(document["config"]), list(map(_locate, document["layers"]))
        for child in dict.fromkeys(map(_locate, document.get("manifests", ()) if depth else ())):
            if child in self._entries:  # an index may list platforms that were not saved
                yield from self._walk_index(child, depth - 1)

    def _open(self, name: str) -> IO[bytes]:
        entry = self._entries.get(os.path.normpath(name))
        if entry is None or (file := self._archive.extractfile(entry)) is None:
            raise ValueError(f"it has no file {name}")
        return file

    def _read(self, name: str) -> bytes:
        if len(data := self._open(name).read(DOCUMENT_BYTES_MAX + 1)) > DOCUMENT_BYTES_MAX:
            raise ValueError(f"{name} is too large")
        return data


def _decompress(layer: IO[bytes]) -> IO[bytes] | gzip.GzipFile:
    magic = layer.read(len(_ZSTD_MAGIC))
    layer.seek(0)
    if magic == _ZSTD_MAGIC:
        return zstandard.ZstdDecompressor().stream_reader(layer, read_across_frames=True)
    return gzip.GzipFile(fileobj=layer) if magic.startswith(_GZIP_MAGIC) else layer


def _locate(descriptor: Any) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


@contextmanager
def open_archive(path: Path) -> Generator[ImageArchive]:
    """Yield an archive. A malformed one raises UserError, also when that shows only during the block."""
    try:
        with tarfile.open(path) as archive:
            yield ImageArchive(archive)
    except _FORMAT_ERRORS:
        hint = "save the image again with `docker save` or `podman save`, and compress it only with gzip, bzip2 or xz"
        raise UserError(f"{path.name} is empty, truncated or not a tar archive", hint) from None
    except _CONTENT_ERRORS as error:
        raise UserError(f"{path.name} is not an OCI or Docker archive: {str(error)[:200]}", _HINT) from None
