"""Creates cache archives, and extracts them while checking that all members are within the cache's paths.

It runs `tar` as GitHub does, so that the archives are compatible. Source: actions/toolkit,
packages/cache/src/internal/{tar,cacheUtils}.ts.
"""

import os
import re
import tempfile
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Final

from coterie.actions.runner.files.file_patterns import BadFilePattern, FilePatterns
from coterie.actions.runner.job_helpers import remove_on_failure
from coterie.actions.runner.job_helpers.files.real_paths import RealPaths, get_parent, join
from coterie.actions.runner.job_helpers.files.tar_program import (
    TarMember,
    create_archive,
    list_members,
    start_extraction,
)
from coterie.sandbox.hosted_paths import HOSTED_HOME
from coterie.sandbox.untrusted_files import remove_tree
from coterie_protocols.errors import UserError

ARCHIVED_HOME: Final = "../home/"
"""The name of HOME in archives: its path relative to a workspace without fixed paths.

Jobs with fixed paths use the same name, so that machines with different isolation levels can share caches.
"""
_HOMES: Final = {f"{HOSTED_HOME}/work/": f"{HOSTED_HOME}/", "/__w/": "/github/home/"}
"""HOME by the directory that holds the workspace, in a sandbox with fixed paths and in a job container."""
_LEADING_DOTS: Final = re.compile(r"\A(?:\.{0,2}(?:/|\Z))*")


def _get_home() -> str:
    """Return HOME with a trailing slash if the job has fixed paths, and otherwise an empty string."""
    return next((home for work_dir, home in _HOMES.items() if os.getcwd().startswith(work_dir)), "")


def _to_member_name(path: str, workspace: str) -> str:
    is_in_home = _get_home() and path.startswith(_get_home()) and not f"{path}/".startswith(f"{workspace}/")
    return path if is_in_home else os.path.relpath(path, workspace)


def _rename_members(old: str, new: str) -> tuple[str, ...]:
    """Return the tar option that replaces a prefix of member names, but not of symlink targets."""
    return (f"--transform=s,^{re.escape(old)},{new},S",) if old and new else ()


def _parse_patterns(patterns: str) -> FilePatterns:
    try:
        return FilePatterns(patterns, os.getcwd(), os.environ["HOME"], descendants=False)
    except BadFilePattern as error:
        raise UserError(str(error)) from None


def pack(patterns: str, out: str, compression: str) -> dict[str, int]:
    """Archive the matching paths in `out`, relative to the workspace, and return the number of `paths`."""
    workspace = os.getcwd()
    paths = [_to_member_name(match.path, workspace) for match in _parse_patterns(patterns).find()]
    if not paths:
        return {"paths": 0}
    with remove_on_failure(out), tempfile.NamedTemporaryFile() as manifest:
        manifest.write(b"\0".join(map(os.fsencode, paths)))
        manifest.flush()
        manifest_options = ("--null", "--verbatim-files-from", f"--files-from={manifest.name}")
        create_archive(out, compression, ("--posix", *_rename_members(_get_home(), ARCHIVED_HOME), *manifest_options))
    return {"paths": len(paths)}


def unpack(
    archive: str, compression: str, patterns: str, observe: Callable[[TarMember], None] = lambda _: None
) -> dict[str, int]:
    """Extract the archive, overwriting existing files, and delete it. Raise UserError on failure.

    One tar process lists the members while another extracts those that have passed the checks. Until all members have
    passed, only new paths are written, and they are removed on failure. A rejected archive therefore leaves no files.
    `observe` is called with each member, and can reject it too.
    """
    checker, new_paths = _MemberChecker(_parse_patterns(patterns)), set[str]()
    try:
        with (
            start_extraction(archive, compression, _rename_members(ARCHIVED_HOME, _get_home())) as extraction,
            closing(list_members(archive, compression)) as members,
        ):
            overwrites = False
            for member in members:
                observe(member)
                path, _ = checker.check(member)
                if not overwrites and (root := checker.find_new_root(path)):
                    new_paths.add(root)
                    extraction.release(member.offset)
                else:
                    overwrites = True
            _remove_links(checker.real_paths.replaced_links)
    except BaseException:  # includes cancellation
        for path in new_paths:
            _remove(Path(path))
        raise
    finally:
        os.unlink(archive)
    return {}


def locate_members(names: Iterable[str], patterns: str) -> list[str]:
    """Return the real paths to which members would be extracted. Raise UserError if `patterns` do not allow one."""
    checker = _MemberChecker(_parse_patterns(patterns))
    return [checker.check(TarMember(0, "-", name, ""))[1] for name in names]


def _remove_links(links: Iterable[str]) -> None:
    """If tar could not replace one of these links, it would carry on and write through it."""
    for link in links:
        try:
            os.unlink(link)
        except OSError as error:
            raise UserError(f"cannot replace the symlink {link!r}: {error.strerror}") from None


def _remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        remove_tree(path)
    else:
        path.unlink(missing_ok=True)


class _MemberChecker:
    """Checks the members of one archive, in order, against the paths that `allowed` matches.

    A member's name must be in such a path, and so must the real directory to which it is written.
    """

    def __init__(self, allowed: FilePatterns) -> None:
        self.real_paths = RealPaths()
        self._allowed = allowed
        self._workspace, self._home = os.getcwd(), _get_home()
        self._is_allowed_directory = cache(self._is_allowed)
        self._find_cached_root = cache(self._find_root)
        self._resolve_cached_parent = cache(self._resolve_parent)
        self._find_cached_boundary = cache(self._find_boundary)

    def check(self, member: TarMember) -> tuple[str, str]:
        """Return a member's absolute path and its real path. Raise UserError if it is not allowed."""
        path, real = self._check_name(member.name, member)
        if member.kind == "h":
            self._check_name(member.target, member)
        self.real_paths.add(real, is_link=member.kind in "lh")  # a hard link to a symlink is a symlink too
        return path, real

    def _check_name(self, name: str, member: TarMember) -> tuple[str, str]:
        if ".." in name and ".." in _LEADING_DOTS.sub("", name).split("/"):  # after a symlink, it could lead anywhere
            raise UserError(f"cache member {name!r} escapes its directory")
        if self._home and name.startswith(ARCHIVED_HOME):
            name = self._home + name.removeprefix(ARCHIVED_HOME)
        absolute = name if name.startswith("/") else f"{self._workspace}/{name}"
        parent, _, last = absolute.strip("/").rpartition("/")
        directory, real_directory = self._resolve_cached_parent(parent)
        if not real_directory or not self._is_allowed(path := join(directory, last)):
            raise UserError(f"cache member {member.name!r} is outside the cache's paths")
        return path, join(real_directory, last)

    def _resolve_parent(self, parent: str) -> tuple[str, str]:
        """Return a member's directory and its real path, which is empty if a link leads out of the cache's path."""
        directory = os.path.normpath(f"/{parent}")
        real = self.real_paths.resolve(directory)
        return directory, real if f"{real}/".startswith(self._find_cached_boundary(directory)) else ""

    def _find_boundary(self, directory: str) -> str:
        """Return the real path of the outermost match at or above `directory` with a trailing slash, if there is one.

        The job has chosen the links above a match, and a link that it names. Any other may come from an earlier cache.
        """
        if directory == "/" or not self._is_allowed_directory(directory):
            return ""
        if boundary := self._find_cached_boundary(get_parent(directory)):
            return boundary
        if directory in self._allowed.search_paths:
            return f"{self.real_paths.resolve(directory).rstrip('/')}/"
        return f"{join(self.real_paths.resolve(get_parent(directory)), os.path.basename(directory))}/"

    def _is_allowed(self, path: str) -> bool:
        """Return whether the path or one of its ancestors matches."""
        return (path != "/" and self._is_allowed_directory(get_parent(path))) or self._allowed.matches(path)

    def find_new_root(self, path: str) -> str:
        """Return the outermost allowed path at or above `path` that did not exist before, or an empty string."""
        return self._find_cached_root(get_parent(path)) or self._find_cached_root(path)

    def _find_root(self, path: str) -> str:
        if path == "/" or not self._is_allowed(path):
            return ""
        return self._find_cached_root(get_parent(path)) or ("" if os.path.lexists(path) else path)
