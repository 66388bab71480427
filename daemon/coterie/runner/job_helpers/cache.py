"""Creates cache archives, and extracts them after checking that all members are within the cache's paths.

It runs `tar` as GitHub does, so that the archives are compatible. Source: actions/toolkit,
packages/cache/src/internal/{tar,cacheUtils}.ts.
"""

import os
import re
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from tempfile import TemporaryFile
from typing import IO, Final

from coterie.runner.files.file_patterns import BadFilePattern, FilePatterns
from coterie.runner.job_helpers import remove_on_failure
from coterie.sandbox.workspace import HOSTED_HOME
from coterie_protocols.errors import UserError

_COMPRESSORS: Final = {"zstd": ("zstd -T0", "zstd -d"), "gzip": ("gzip", "gzip -d")}
_ARCHIVED_HOME: Final = "../home/"
"""The name of HOME in archives: its path relative to a workspace without fixed paths.

Jobs with fixed paths use the same name, so that machines with different isolation levels can share caches.
"""


def _get_home() -> str:
    """Return HOME with a trailing slash if the job has fixed paths, and otherwise an empty string."""
    return f"{HOSTED_HOME}/" if os.getcwd().startswith(f"{HOSTED_HOME}/work/") else ""


def _to_member_name(path: str, workspace: str) -> str:
    is_in_home = _get_home() and path.startswith(_get_home()) and not f"{path}/".startswith(f"{workspace}/")
    return path if is_in_home else os.path.relpath(path, workspace)


def _rename_members(old: str, new: str) -> tuple[str, ...]:
    """Return the tar option that replaces a prefix of member names, but not of symlink targets."""
    return (f"--transform=s,^{re.escape(old)},{new},S",) if old and new else ()


def pack(patterns: str, out: str, compression: str) -> dict[str, int]:
    """Archive the matching paths in `out`, relative to the workspace, and return the number of `paths`."""
    workspace = os.getcwd()
    try:
        search = FilePatterns(patterns, workspace, os.environ["HOME"], descendants=False)
    except BadFilePattern as error:
        raise UserError(str(error)) from None
    paths = [_to_member_name(match.path, workspace) for match in search.find()]
    if not paths:
        return {"paths": 0}
    with remove_on_failure(out), tempfile.NamedTemporaryFile() as manifest:
        manifest.write(b"\0".join(map(os.fsencode, paths)))
        manifest.flush()
        manifest_options = ("--null", "--verbatim-files-from", f"--files-from={manifest.name}")
        run_tar(
            ("--posix", *_rename_members(_get_home(), _ARCHIVED_HOME), "-cf", out, *manifest_options),
            compression,
            packing=True,
        )
    return {"paths": len(paths)}


_LINE: Final = re.compile(rb"(.)\S+ +\S+ +\S+ +\S+ +\S+ +((?:\\.|[^ \\])+)(?: (?:->|link to) (.*))?", re.DOTALL)
"""A line of `tar --list --verbose`: type, owner, size, date, time and name. Spaces in names are escaped."""
_ESCAPED: Final = re.compile(rb"\\([0-7]{3}|.)", re.DOTALL)
_ESCAPE_LETTERS: Final = {b"a": b"\a", b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}


def unpack(archive: str, compression: str, patterns: str) -> dict[str, int]:
    """Extract the archive, overwriting existing files, and delete it. Raise UserError on failure.

    Nothing is written if any member is outside the paths that `patterns` match.
    """
    try:
        check_members(archive, compression, patterns)
        run_tar((*_rename_members(_ARCHIVED_HOME, _get_home()), "-xf", archive), compression, packing=False)
    finally:
        os.unlink(archive)
    return {}


@dataclass(frozen=True, slots=True)
class _TarMember:
    kind: str
    name: str
    target: str


def check_members(archive: str, compression: str, patterns: str) -> None:
    """Raise UserError if a member is outside the paths that `patterns` match, or under a symlink in the archive."""
    workspace = os.getcwd()
    try:
        allowed = FilePatterns(patterns, workspace, os.environ["HOME"], descendants=False)
    except BadFilePattern as error:
        raise UserError(str(error)) from None

    @cache
    def is_allowed(path: str) -> bool:
        """Return whether the path or one of its ancestors matches."""
        return (path != "/" and is_allowed(os.path.dirname(path))) or allowed.matches(path)

    links: set[str] = set()
    directories: set[str] = set()
    for member in _iter_members(archive, compression):
        path = _resolve_member_path(workspace, member.name)
        if not is_allowed(path) or (
            member.kind == "h" and not is_allowed(_resolve_member_path(workspace, member.target))
        ):
            raise UserError(f"cache member {member.name!r} is outside the cache's paths")
        directories.add(os.path.dirname(path))
        if member.kind == "l":
            links.add(path)
    for directory in directories:
        while directory != "/":
            if directory in links:
                raise UserError(f"cache member {directory!r} is a symlink with other members under it")
            directory = os.path.dirname(directory)


def _resolve_member_path(workspace: str, name: str) -> str:
    if ".." in name.lstrip("./").split("/"):  # after a symlink, `..` could lead anywhere
        raise UserError(f"cache member {name!r} escapes its directory")
    if name.startswith(_ARCHIVED_HOME) and _get_home():
        name = _get_home() + name.removeprefix(_ARCHIVED_HOME)
    return os.path.normpath(os.path.join(workspace, name))


def _iter_members(archive: str, compression: str) -> Iterator[_TarMember]:
    for line in list_tar(archive, compression):
        match = _LINE.fullmatch(line)
        if match is None:
            raise UserError(f"unexpected member in the cache archive: {os.fsdecode(line)!r}")
        yield _TarMember(match[1].decode("latin-1"), _unescape(match[2]), _unescape(match[3] or b""))


def _unescape(text: bytes) -> str:
    return os.fsdecode(_ESCAPED.sub(lambda match: _decode_escape(match[1]), text))


def _decode_escape(escaped: bytes) -> bytes:
    return bytes([int(escaped, 8) & 0xFF]) if len(escaped) == 3 else _ESCAPE_LETTERS.get(escaped, escaped)


def run_tar(arguments: Sequence[str], compression: str, packing: bool) -> None:
    """Run tar in the workspace, preserving absolute paths. Raise UserError on failure."""
    _execute_tar(arguments, _COMPRESSORS[compression][0 if packing else 1], None)


def list_tar(archive: str, compression: str) -> Iterator[bytes]:
    """Yield the listing line of each member, with spaces in names escaped. Raise UserError on failure."""
    format_options = ("--quoting-style=escape", "--quote-chars= ", "--numeric-owner")
    with TemporaryFile() as listing:
        _execute_tar(("-tvf", archive, *format_options), _COMPRESSORS[compression][1], listing)
        listing.seek(0)
        for line in listing:
            yield line.removesuffix(b"\n")


def _execute_tar(arguments: Sequence[str], program: str, out: IO[bytes] | None) -> None:
    command = ["tar", "-P", f"--use-compress-program={program}", *arguments]
    env = {**os.environ, "LC_ALL": "C.UTF-8"} if out else None  # the listing is localized
    try:
        process = subprocess.run(command, stdout=out, stderr=subprocess.PIPE, env=env, check=False)
    except FileNotFoundError:
        raise UserError("tar is not installed") from None
    if process.returncode != 0:
        errors = process.stderr.decode("utf-8", "replace").strip().splitlines()
        raise UserError(f"Tar failed with error: {errors[-1] if errors else f'exit code {process.returncode}'}")
