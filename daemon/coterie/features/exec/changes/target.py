"""Where the changes of a run go, and the Git commands that the client runs there."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Final, NamedTuple

from coterie.features.exec.changes.job_repository import GIT_S_MAX
from coterie.source.git.git_command import GitFailed, find_source_root, query_git, run_git
from coterie.source.home_directories import contains_home
from coterie_protocols.errors import UserError

_SETTINGS: Final = (
    *("core.hooksPath=/dev/null", "core.fsmonitor=false"),
    *("core.splitIndex=false", "core.sparseCheckout=false", "index.sparse=false", "core.ignoreStat=false"),
)
"""Run no hook, and let a temporary index be one complete file that hides no edit."""


class ChangeTarget(NamedTuple):
    root: str
    prefix: str
    """That of `--branch`, or empty for `--apply`."""
    submitted_ns: int = 0
    """Unused. It keeps its place, because the records of runs store these fields in order."""
    first_run: str = ""
    repeats: bool = False
    """Whether to apply again what an earlier delivery has applied. The user may have undone that on purpose."""

    @classmethod
    def find(cls, prefix: str | None) -> "ChangeTarget":
        """Use the project of the current directory. Raise UserError."""
        root = find_source_root(Path.cwd() / "command")
        if contains_home(root):
            raise UserError(f"the changes would go into {root}", "run this in the project's directory")
        if prefix is None:
            return cls(str(root), "")
        if not is_repository(root):
            raise UserError("--branch needs a Git repository", "run `git init`, or use --apply")
        cleaned = "/".join(filter(None, prefix.split("/")))
        is_valid = query_git(root, "check-ref-format", "--normalize", f"refs/heads/{cleaned}/1")
        if not cleaned or cleaned.startswith("-") or not is_valid:
            raise UserError(f"--branch {prefix!r} cannot begin the name of a branch", "for example: --branch fix")
        return cls(str(root), cleaned)

    def list_branches(self) -> set[str]:
        """Raise UserError."""
        listing = run_local_git(Path(self.root), "for-each-ref", "--format=%(refname:lstrip=2)", "refs/heads")
        return set(filter(None, listing.split("\n")))


def is_repository(root: Path) -> bool:
    return query_git(root, "rev-parse", "--is-inside-work-tree") == "true"


def is_in_nested_repository(root: Path, name: str) -> bool:
    return any(os.path.lexists(root / parent / ".git") for parent in Path(name).parents if parent.parts)


def run_local_git(
    root: Path, *arguments: str, stdin: str = "", out: IO[bytes] | None = None, env: Mapping[str, str] | None = None
) -> str:
    """Raise UserError."""
    settings = (word for setting in _SETTINGS for word in ("-c", setting))
    try:
        return run_git(root, *settings, *arguments, timeout_s=GIT_S_MAX, stdin=stdin, out=out, environment=env or {})
    except GitFailed as error:
        raise UserError(f"git {arguments[0]} has failed: {error}") from None
