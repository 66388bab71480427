"""Provides a checkout to a job container that lacks the programs to make one."""

import shutil
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.git.checkout import prepare_directory
from coterie.actions.runner.job_helpers.git.git_program import Git, read_git_version
from coterie.sandbox.untrusted_files import remove_tree

_GIT_VERSION_MIN: Final = (2, 32)
"""Older versions ignore the environment variables that lead to the job's gateway and select the configuration."""


def find_missing(programs: list[str]) -> dict[str, str]:
    """Return the first program that is `missing`, out of git and `programs`."""
    if shutil.which("git") and read_git_version() < _GIT_VERSION_MIN:
        return {"missing": "git {}.{} or later".format(*_GIT_VERSION_MIN)}
    return {"missing": next((name for name in ("git", *programs) if not shutil.which(name)), "")}


def copy(source: str, directory: str, clean: bool, safe: bool) -> dict[str, bool]:
    """Copy a checkout, so that the container's user owns it. As on GitHub, an image without git gets only the files."""
    dest, has_git = Path(directory), shutil.which("git") is not None
    prepare_directory(dest, clean)
    if not has_git:
        log_line("The workspace has no Git repository. To get one, install git before the checkout.")
    elif safe:
        Git(Path("/")).run("config", "--global", "--add", "safe.directory", directory)
    _copy_entries(Path(source), dest, has_git)
    return {"has_repository": has_git}


def _copy_entries(source: Path, dest: Path, includes_repository: bool) -> None:
    """Unlike `shutil.copytree`, this replaces links, and leaves the mode of `dest`, which another user may own."""
    for entry in source.iterdir():
        if entry.name == ".git" and not includes_repository:
            continue
        target, is_directory = dest / entry.name, entry.is_dir() and not entry.is_symlink()
        if target.is_symlink() or not target.is_dir():
            target.unlink(missing_ok=True)
        elif not is_directory:
            shutil.rmtree(target)
        if is_directory:
            target.mkdir(exist_ok=True)
            _copy_entries(entry, target, includes_repository)
        else:
            shutil.copy2(entry, target, follow_symlinks=False)


def remove(directory: str) -> dict[str, str]:
    """Remove the original of a copied checkout."""
    remove_tree(Path(directory))
    return {}
