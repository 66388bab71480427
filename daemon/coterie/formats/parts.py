"""The blobs of an input, a result or an archive."""

from typing import Final, NamedTuple

from coterie_protocols.names import Cid

PART_TYPES: Final = {"blob": str, "size": int}
"""The types of a part's fields in JSON."""


class Part(NamedTuple):
    """A blob with a whole file, or with a part of one that exceeds the limit of a blob."""

    blob: Cid
    size: int
