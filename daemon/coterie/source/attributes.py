"""Carries the modification times, modes and empty directories that a source tree's tar file lacks.

They travel separately, so that its CID depends only on the content. SPEC.md has the format.
"""

import json
import os
import stat
from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from coterie_protocols.errors import UserError

ATTRIBUTES_ARTIFACT: Final = "coterie.source-attributes"
ATTRIBUTES_FILE: Final = ".coterie-source-attributes.zip"
"""In the root of a schedule's tree, because a registration has no artifacts."""
VERSION: Final = 1
_MEMBER: Final = "attributes.json"
_STEP_NS: Final = 1000
_OWNER_READ_WRITE: Final = stat.S_IRUSR | stat.S_IWUSR


class Attributes(NamedTuple):
    mode: int
    """With the type of file, as in `st_mode`."""
    modified_ns: int


def write_attributes(path: Path, entries: Mapping[str, Attributes], now_ns: int) -> None:
    """`entries` has every file and directory of the tree by its name, which is `.` for the root.

    An unchanged tree gives the same bytes, which the machines already have. So the present is stored as the newest time
    that is not in the future.
    """
    from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo  # lazy: every checkout imports this module

    newest_ns = max((time_ns for _, time_ns in entries.values() if time_ns <= now_ns), default=0)
    document = {"version": VERSION, "now_ns": newest_ns, "entries": dict(sorted(entries.items()))}
    with ZipFile(path, "w") as archive:
        archive.writestr(ZipInfo(_MEMBER), json.dumps(document), ZIP_DEFLATED, compresslevel=1)


def restore_attributes(top: Path, artifact: str, unextracted: Container[str] = ()) -> None:
    """Apply the file `artifact`, or else the tree's own if any, to the tree `top`, and delete it. Raise UserError.

    The `unextracted` files did not come from the tar file, which has the usual modes.
    """
    path = Path(artifact or top / ATTRIBUTES_FILE)
    if not artifact and not path.exists():
        return
    from zipfile import BadZipFile, ZipFile

    try:
        with ZipFile(path) as archive:
            document = json.loads(archive.read(_MEMBER))
        path.unlink()
        if document["version"] > VERSION:
            raise UserError("the source tree was submitted by a newer release of Coterie", "upgrade this machine")
        _restore(top, document["entries"], document["now_ns"], unextracted)
    except (OSError, BadZipFile, KeyError, TypeError, ValueError, OverflowError) as error:
        raise UserError(f"cannot restore the times and modes of the source tree: {error}") from None


def _restore(top: Path, entries: Mapping[str, Attributes], submitted_ns: int, unextracted: Container[str]) -> None:
    """Create all directories first, because that changes the times of their parents."""
    for name, (mode, _) in entries.items():
        if ".." in name.split("/"):
            raise ValueError(f"{name!r} is outside it")
        if stat.S_ISDIR(mode):
            os.makedirs(f"{top}/{name}", exist_ok=True)
    os.utime(top)
    now_ns = top.stat().st_mtime_ns  # the file system's clock is coarser than the system's
    earlier = _move_before(now_ns, (time_ns for _, time_ns in entries.values() if time_ns <= submitted_ns))
    for name, (mode, modified_ns) in entries.items():
        path = f"{top}/{name}"
        if stat.S_ISDIR(mode) and name != ".":
            os.chmod(path, mode & 0o777 | stat.S_IRWXU)  # the job must be able to add its inputs, and to clean up
        elif stat.S_ISREG(mode) and (name in unextracted or mode & _OWNER_READ_WRITE != _OWNER_READ_WRITE):
            os.chmod(path, mode & 0o777 | stat.S_IRUSR)
        os.utime(path, ns=(now_ns, earlier.get(modified_ns, modified_ns)), follow_symlinks=False)


def _move_before(limit_ns: int, times_ns: Iterable[int]) -> dict[int, int]:
    """Return replacements for the times that are not before the limit, and keep the order of all.

    If this machine's clock is behind the submitter's, what a command writes must still be newer than what it was given.
    """
    moved: dict[int, int] = {}
    for time_ns in sorted(set(times_ns), reverse=True):
        if time_ns < limit_ns:
            break
        limit_ns -= _STEP_NS
        moved[time_ns] = limit_ns
    return moved
