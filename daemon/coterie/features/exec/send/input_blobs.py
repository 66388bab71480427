"""Stores the blobs of a run's inputs in the daemon, and sends their index."""

from collections.abc import Iterator, Sequence
from itertools import chain
from pathlib import Path
from time import monotonic
from typing import IO, TYPE_CHECKING, Final

from coterie.client.calls.client import BLOB_TIMEOUT_S
from coterie.features.exec.send.uploads import INPUTS_ROUTE, Uploads
from coterie.formats.file_archive import read_range
from coterie.formats.input_index import INDEX_ARTIFACT, SMALL_FILE_BYTES_MAX, InputIndex
from coterie.formats.parts import Part
from coterie.source.file_cids import FileCids, prune_file_cids
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid

if TYPE_CHECKING:
    from coterie.features.exec.documents import MissingInputsDocument

CIDS_PER_REQUEST: Final = 10_000
RENEWAL_INTERVAL_S: Final = 120.0
"""Until the run exists, only their recent use protects its blobs from eviction."""


class InputBlobs:
    """The caller adds the blobs that it gets to `packs`, `parts` or `source`. Methods raise UserError or OSError."""

    def __init__(self, uploads: Uploads) -> None:
        self._uploads = uploads
        self._client = uploads.client
        self.packs: list[Cid] = []
        self.parts: list[Cid] = []
        self.source: list[Cid] = []
        self._stored: list[Cid] = []
        self._renewed_at = monotonic()

    @property
    def small_bytes_max(self) -> int:
        """A file of this size fits in a pack, even if it cannot be compressed."""
        return min(SMALL_FILE_BYTES_MAX, self._uploads.blob_bytes_max // 2)

    def store_pack(self, path: Path) -> Cid:
        with path.open("rb") as file:
            return self._store(file, [range(path.stat().st_size)], None, path)

    def store_large(
        self, file: IO[bytes], ranges: Sequence[range], cids: FileCids, path: Path | None = None
    ) -> tuple[Part, ...]:
        """Store the concatenated ranges of a file. If they are the whole file, its `path` saves a temporary copy.

        The caller must check afterward that the file has not changed.
        """
        divided = _divide(ranges, self._uploads.blob_bytes_max)
        parts: list[Part] = []
        for part in divided:
            cid = self._store(file, part, cids.get(part), path if len(divided) == 1 else None)
            cids.add(part, cid)
            parts.append(Part(cid, sum(map(len, part))))
        return tuple(parts)

    def _store(self, file: IO[bytes], ranges: Sequence[range], cid: Cid | None, path: Path | None) -> Cid:
        """A local daemon hashes the file anyway. For a remote one, hashing it here first can save the transfer."""
        if cid is None and self._client.remote:
            cid = _compute_cid(file, ranges)
        if cid is None or self._find_missing([cid]):
            cid = self._upload(path) if path else self._upload_ranges(file, ranges)
        self._stored.append(cid)
        if monotonic() > self._renewed_at + RENEWAL_INTERVAL_S:
            self._renew()
        return cid

    def _upload_ranges(self, file: IO[bytes], ranges: Sequence[range]) -> Cid:
        path = self._uploads.scratch / "part"
        try:
            with path.open("wb") as copy:
                copy.writelines(_read_ranges(file, ranges))
            return self._upload(path)
        finally:
            path.unlink(missing_ok=True)

    def _upload(self, path: Path) -> Cid:
        return Cid(self._client.put_blob(path, INPUTS_ROUTE)["cid"])

    def _find_missing(self, cids: Sequence[Cid]) -> list[str]:
        route = "/v1/exec/inputs/missing"
        response: MissingInputsDocument = self._client.post(route, {"cids": cids}, timeout_s=BLOB_TIMEOUT_S)
        return response["cids"]

    def _renew(self) -> None:
        for start in range(0, len(self._stored), CIDS_PER_REQUEST):
            if self._find_missing(self._stored[start : start + CIDS_PER_REQUEST]):
                raise UserError(
                    "the daemon has deleted some of the input files before all were sent",
                    "increase keep.disk, or use a volume; see: coterie disk",
                )
        self._renewed_at = monotonic()

    def send_index(self) -> None:
        """Call it after the last blob has been stored."""
        if not self._stored:
            return
        self._renew()
        index = InputIndex(self.packs, list(dict.fromkeys(self.parts)), list(dict.fromkeys(self.source)))
        index.write(self._uploads.archive)
        self._uploads.add_artifact(INDEX_ARTIFACT, self._uploads.archive)
        if self.parts or self.source:
            prune_file_cids()


def _divide(ranges: Sequence[range], bytes_max: int) -> list[list[range]]:
    """Return the ranges of each part. All parts but the last have `bytes_max` bytes."""
    parts: list[list[range]] = []
    free = 0
    for span in ranges:
        remaining = span
        while remaining:
            if not free:
                parts.append([])
                free = bytes_max
            taken = remaining[:free]
            parts[-1].append(taken)
            remaining = remaining[free:]
            free -= len(taken)
    return parts


def _read_ranges(file: IO[bytes], ranges: Sequence[range]) -> Iterator[bytes]:
    return chain.from_iterable(read_range(file, span.start, span.stop) for span in ranges)


def _compute_cid(file: IO[bytes], ranges: Sequence[range]) -> Cid:
    from coterie_protocols.formats.unixfs import UnixfsHasher  # slow to import

    hasher = UnixfsHasher()
    for chunk in _read_ranges(file, ranges):
        hasher.update(chunk)
    return hasher.cid()
