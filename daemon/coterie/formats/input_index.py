"""The index of the blobs that a command or a list starts with. See SPEC.md section 7.14.

A `submit` op has room for only 300 artifacts, so it names the index, and the index names the blobs.
"""

import io
import json
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

from coterie_protocols.errors import BadMessage
from coterie_protocols.names import Cid

INDEX_ARTIFACT: Final = "coterie.input-index"
SMALL_FILE_BYTES_MAX: Final = 1024**2
"""A larger input or result is not packed with others. Its blobs have exactly its content."""
INDEX_BYTES_MAX: Final = 128 * 1024**2
_MEMBER: Final = "index.json"


class InputIndex(NamedTuple):
    packs: Sequence[Cid] = ()
    """The packs of the items' small files, by their numbers."""
    parts: Sequence[Cid] = ()
    """The parts of the items' large files."""
    source: Sequence[Cid] = ()
    """The parts of the source tree's large files."""

    def list_item_blobs(self) -> list[Cid]:
        return [*self.packs, *self.parts]

    def list_blobs(self) -> list[Cid]:
        return [*self.packs, *self.parts, *self.source]

    def write(self, path: Path) -> None:
        with ZipFile(path, "w") as archive:
            archive.writestr(ZipInfo(_MEMBER), json.dumps(self._asdict()), ZIP_DEFLATED, compresslevel=1)

    @classmethod
    def decode_untrusted(cls, data: bytes) -> "InputIndex":
        """Raise BadMessage."""
        from coterie_protocols.encoding import blob_cid_from_text_untrusted  # slow to import

        try:
            with ZipFile(io.BytesIO(data)) as archive, archive.open(_MEMBER) as member:
                document = json.loads(member.read(INDEX_BYTES_MAX))
            return cls(*([blob_cid_from_text_untrusted(text) for text in document[name]] for name in cls._fields))
        except (BadZipFile, zlib.error, EOFError, KeyError, TypeError, ValueError, RuntimeError, OSError) as error:
            raise BadMessage(f"the index of the run's inputs is malformed: {error}") from None
