"""Finds the files that a job must be able to read to fetch from an origin that is a directory."""

import os
import re
from pathlib import Path
from typing import Final

from coterie.source.git.git_command import query_git
from coterie.source.git.repository_names import build_repository_facts, find_hosted_name, find_repository_names
from coterie_protocols.workflow.run_metadata import RunMetadata

_FETCHED_NAMES: Final = ("HEAD", "commondir", "objects", "refs", "packed-refs", "reftable", "shallow", "lfs/objects")
"""The entries of a Git directory that a fetch reads, apart from its configuration."""
_PLAIN_SETTING: Final = re.compile(
    r"core\.(repositoryformatversion|filemode|bare|logallrefupdates|sharedrepository|ignorecase|symlinks)=.*"
    r"|(extensions|receive|filter\.lfs)\.\w+=.*|lfs\.repositoryformatversion=.*|user\.(name|email)=.*"
    r"|(remote|branch)\.[^=]+\.(url=/.*|(fetch|merge|mirror|remote)=[^@]*)"
)
"""The settings that cannot hold a credential. A job gets the configuration only if it has no others."""


def may_have_local_origin(tree: Path, git: RunMetadata) -> bool:
    """Return False if the facts of a work tree rule out an origin that is a directory. This runs no Git command."""
    return bool(git.folder) and git.folder != build_repository_facts([os.path.realpath(tree)]).folder


def list_origin_paths(tree: Path) -> list[Path]:
    """Return the objects and refs of the origin of a work tree, or nothing if the origin is not a local repository."""
    names = find_repository_names(tree)
    if len(names) < 2 or find_hosted_name(names):
        return []
    origin = Path(names[0])
    dot_git = origin / ".git"
    query = (
        f"--git-dir={dot_git if os.path.exists(dot_git) else origin}",
        "rev-parse",
        "--git-dir",
        "--git-common-dir",
    )
    git_dirs = {(tree / line).resolve() for line in query_git(tree, *query).splitlines()}  # two for a linked worktree
    paths = [git_dir / name for git_dir in git_dirs for name in _FETCHED_NAMES]
    paths += (git_dir / "config" for git_dir in git_dirs if _is_plain_config(git_dir / "config"))
    paths += [dot_git] if git_dirs and dot_git.is_file() else []
    # A symbolic link could expose any directory.
    return sorted(path for path in paths if os.path.exists(path) and path.resolve() == path)


def _is_plain_config(path: Path) -> bool:
    settings = query_git(path.parent, "config", "--file", str(path), "--list").splitlines()
    return bool(settings) and all(map(_PLAIN_SETTING.fullmatch, settings))
