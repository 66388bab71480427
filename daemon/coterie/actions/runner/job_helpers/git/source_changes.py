"""Records the files of a checkout, and later applies a user's changes to them."""

import errno
import os
from pathlib import Path

from coterie.source.extraction import check_name, unpack_source
from coterie.source.manifest import DELETED, build_manifest, decode_manifest_untrusted, encode_manifest
from coterie_protocols.errors import BadMessage, UserError


def record(directory: str, out: str) -> dict[str, str]:
    """Write the manifest of `directory` to the file `out`."""
    Path(out).write_bytes(encode_manifest(build_manifest(Path(directory))))
    return {}


def apply(directory: str, manifest: str, archive: str) -> dict[str, str]:
    """Delete and replace the files that `manifest` lists. Raise UserError on failure.

    No symlink is followed: without a sandbox, one that a step created could lead to any of the user's files.
    """
    root = Path(directory)
    try:
        changes = decode_manifest_untrusted(Path(manifest).read_bytes())
        for name in changes:
            check_name(name)
        written = {name for name, version in changes.items() if version != DELETED}
        for name in changes.keys() - written:
            _delete(root, name)
        for name in written:
            if (link := _find_symlink(root, name)) is not None:
                raise UserError(f"cannot write {name}: {link} is a symbolic link in the job")
        unpack_source(Path(archive), root, only=written)
    except BadMessage as error:
        raise UserError(str(error)) from None
    return {}


def _find_symlink(root: Path, name: str) -> Path | None:
    """Return a symlink among `root` and the directories between it and the file `name`."""
    return next((root / parent for parent in Path(name).parents if (root / parent).is_symlink()), None)


def _delete(root: Path, name: str) -> None:
    """Delete a file if it exists, and then the directories that this leaves empty, as Git does."""
    path = root / name
    if _find_symlink(root, name) is not None or not os.path.lexists(path):
        return
    path.unlink()
    for parent in Path(name).parents[:-1]:
        try:
            (root / parent).rmdir()
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:
                raise
            return
