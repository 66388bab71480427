"""Replaces the Git LFS pointers in a checkout with their content.

Source: git-lfs, docs/spec.md; git-update-index(1).
"""

import os
import re
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.git.git_program import Git, explain_hidden_origin, list_submodules
from coterie.source.extraction import unpack_source
from coterie.source.history import LFS_PATHSPEC
from coterie_protocols.errors import UserError

_POINTER_BYTES_MAX: Final = 1024
_POINTER: Final = re.compile(rb"version https?://\S+\s+(?:ext-.*\s+)*oid sha256:")
_FILTERS: Final = """[filter "lfs"]
clean = git-lfs clean -- %f
smudge = git-lfs smudge -- %f
process = git-lfs filter-process
required = true
"""


def provide_filters(git: Git, system_settings: Iterable[tuple[str, str]]) -> None:
    """Give a repository that uses Git LFS the filters that GitHub's images have, unless it has some.

    Without them, `git lfs pull` leaves the pointers. They apply only at this path, because containers that lack git-lfs
    see the repository at another.
    """
    setting = "filter.lfs.clean"
    if (
        setting in dict(system_settings)
        or not shutil.which("git-lfs")
        or not _may_use_lfs(git)
        or git.query("config", setting)
    ):
        return
    (file := git.directory / ".git" / "lfs-filters").write_text(_FILTERS)
    pattern = re.sub(r"[*?[\\]", r"\\\g<0>", str(git.directory.resolve()))
    git.run("config", "--global", f"includeIf.gitdir:{pattern}/.path", str(file))


def _may_use_lfs(git: Git) -> bool:
    """Any submodule counts, because a step can check it out later."""
    if os.path.lexists(git.directory / ".gitmodules"):
        return True
    return bool(git.query("grep", "--files-with-matches", "filter=lfs", "--", ":(glob)**/.gitattributes"))


def check_out_large_files(root: Git, with_submodules: bool, archive: Path | None, is_staged: bool) -> None:
    """Take the content from `archive`, if the submitted work tree is checked out, and download what it lacks.

    The archive comes first, because no remote has the content of uncommitted or unpushed files.
    """
    files = [(git, _list_large_files(git)) for git in (root, *(list_submodules(root) if with_submodules else ()))]
    if archive is not None:
        names = {path.relative_to(root.directory).as_posix() for _, paths in files for path in paths}
        unpack_source(archive, root.directory, only=names)
    for git, paths in files:
        git.run("lfs", "install", "--local")
        if archive is not None and paths:
            _refresh_index(git, paths)
        if pointers := [*filter(_is_pointer, paths)]:
            _download(git, pointers)
        if is_staged and paths:
            _make_index_portable(git, paths)


def _make_index_portable(git: Git, paths: Iterable[Path]) -> None:
    """Let git see that copies of the files are unchanged without running git-lfs, which a container may lack."""
    git.run("config", "core.checkStat", "minimal")
    git.run("config", "core.trustCtime", "false")
    for path in paths:
        status = path.stat()
        os.utime(path, (status.st_atime, status.st_mtime - 1))  # git reads a file from the same second as the index
    git.run("update-index", "-q", "--refresh")


def _download(git: Git, pointers: list[Path]) -> None:
    try:
        if git.query("config", "--bool", "core.sparseCheckout") == "true":
            _smudge(git, pointers)  # `git lfs pull` can also write the files that the checkout excludes
        else:
            git.download("lfs", "pull")
    except UserError:
        if reason := explain_hidden_origin(git.query("ls-remote", "--get-url", "origin")):
            raise UserError(f"cannot download Git LFS files: {reason}") from None
        raise


def _smudge(git: Git, pointers: list[Path]) -> None:
    """Check the files out again through the Git LFS filter, except those with uncommitted changes."""
    changed = git.run("ls-files", "--modified", "--others", "-z", LFS_PATHSPEC).split("\0")
    if names := {path.relative_to(git.directory).as_posix() for path in pointers}.difference(changed):
        for name in names:
            (git.directory / name).unlink()  # git would not rewrite a file that matches the index
        pathspecs, env = "".join(f":(literal){name}\0" for name in names), {"GIT_LFS_SKIP_SMUDGE": "0"}
        git.download("checkout", "--pathspec-from-file=-", "--pathspec-file-nul", stdin=pathspecs, env=env)


def _list_large_files(git: Git) -> set[Path]:
    """Return the Git LFS files that exist in the work tree, including untracked ones."""
    names = git.run("ls-files", "--cached", "--others", "-z", LFS_PATHSPEC).split("\0")[:-1]
    return {path for name in names if (path := git.directory / name).is_file() and not path.is_symlink()}


def _refresh_index(git: Git, paths: Iterable[Path]) -> None:
    """Make git compare the files by content, which also adds them to the Git LFS object store.

    The index has the size of each pointer, and git reports a file of another size as modified without reading it.
    Writing an entry again discards that size.
    """
    names = {path.relative_to(git.directory).as_posix() for path in paths}
    entries = git.run("ls-files", "--stage", "-z", LFS_PATHSPEC).split("\0")
    lines = "".join(f"{entry}\0" for entry in entries if entry.partition("\t")[2] in names)
    git.run("update-index", "-z", "--index-info", stdin=lines)
    git.run("update-index", "-q", "--refresh")


def _is_pointer(path: Path) -> bool:
    with path.open("rb") as file:
        return _POINTER.match(file.read(_POINTER_BYTES_MAX)) is not None
