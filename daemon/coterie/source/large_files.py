"""Lists the large files of a command's source tree, which are blobs instead of entries of its tar file.

The list is an entry of that file, under a name that no file of a project can have. See SPEC.md section 7.13.
"""

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from coterie.formats.parts import Part
from coterie.source.extraction import LARGE_FILES_ENTRY, check_name, read_source_file
from coterie_protocols.errors import BadMessage

LIST_BYTES_MAX: Final = 64 * 1024**2


class LargeFile(NamedTuple):
    name: str
    parts: tuple[Part, ...]
    is_sparse: bool


def encode_large_files(files: Iterable[LargeFile]) -> bytes:
    return json.dumps([{**file._asdict(), "parts": [part._asdict() for part in file.parts]} for file in files]).encode()


def read_large_files(tar: Path) -> list[LargeFile]:
    """This blocks. Raise BadMessage or OSError."""
    from coterie_protocols.encoding import blob_cid_from_text_untrusted  # slow to import

    data = read_source_file(tar, LARGE_FILES_ENTRY, LIST_BYTES_MAX)
    files: list[LargeFile] = []
    try:
        for file in json.loads(data or b"[]"):
            check_name(file["name"])
            parts = (Part(blob_cid_from_text_untrusted(part["blob"]), int(part["size"])) for part in file["parts"])
            files.append(LargeFile(file["name"], tuple(parts), bool(file["is_sparse"])))
    except (KeyError, TypeError, ValueError, AttributeError, OverflowError, RecursionError):
        raise BadMessage("source tree: the list of its large files is malformed") from None
    return files
