"""Finds the runs that belong to the Git clone in the working directory."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.formats.documents import RepositoryDocument, RunRowDocument
from coterie.source.git.git_command import QUERY_S_MAX, GitFailed, query_git, run_git
from coterie.source.git.repository_names import find_repository_names, list_remote_names

_PUSH_EVENTS: Final = frozenset({"push", "create", "pull_request", "merge_group"})
_BRANCH: Final = "refs/heads/"


@dataclass(frozen=True, slots=True)
class Clone:
    """A work tree, and the commit of its HEAD."""

    directory: Path
    commit: str

    def query(self, *arguments: str) -> list[str]:
        """Run git, and return the lines of its output."""
        return [line for line in query_git(self.directory, *arguments).split("\n") if line]

    def identify(self, rows: Iterable[RunRowDocument]) -> set[str]:
        """Return the names of the repositories among `rows` that this is a clone of.

        A clone's remote can have any URL, such as an SSH alias, so a run of a commit in the clone identifies it too.
        """
        rows = [row for row in rows if row["repository"]]
        commits = "".join(f"{row['head']}\n" for row in rows if row["head"].isalnum())
        known: list[str] = []
        with suppress(GitFailed):  # the names still identify it
            check = ("cat-file", "--batch-check=%(objectname)")
            offline = {"GIT_NO_LAZY_FETCH": "1", "GIT_ALLOW_PROTOCOL": ""}  # a partial clone would fetch each commit
            known = run_git(self.directory, *check, timeout_s=QUERY_S_MAX, stdin=commits, environment=offline).split(
                "\n"
            )
        hosted = [name for name in find_repository_names(self.directory) if not name.startswith("/")]
        return {row["repository"] for row in rows if row["repository"] in hosted or row["head"] in filter(None, known)}

    def find_repositories(self, repositories: Sequence[RepositoryDocument], depth: int = 2) -> set[str]:
        """Return the repositories that this is a clone of, or else those that share `depth` last parts with a remote.

        The same repository has other hosts and paths in an SSH URL, and on other machines.
        """
        names = {item["repository"]: {item["repository"].lower(), *item["bound_names"]} for item in repositories}
        own = find_repository_names(self.directory)
        if exact := {name for name, others in names.items() if not others.isdisjoint(own)}:
            return exact
        tails = {_get_tail(remote, depth) for remote in (list_remote_names(own[-1]) if own else ())}
        return {name for name, others in names.items() if any(_get_tail(other, depth) in tails for other in others)}

    def list_head_names(self) -> tuple[set[str], set[str]]:
        """Return the branches under which HEAD may have been pushed, and its tags."""
        branches = {ref.removeprefix(_BRANCH) for ref in self.query("symbolic-ref", "-q", "HEAD")}
        remote = self.query("for-each-ref", "--points-at=HEAD", "--format=%(refname:lstrip=3)", "refs/remotes")
        return (branches & {*remote}) or branches | {*remote}, {*self.query("tag", "--points-at", "HEAD")}

    def may_be_pushed(self) -> bool:
        """Return whether HEAD is on a remote branch, or there are none to compare it with."""
        remote = ("for-each-ref", "--count=1", "--format=%(refname)")
        return bool(self.query(*remote, "--contains=HEAD", "refs/remotes")) or not self.query(*remote, "refs/remotes")


def _get_tail(name: str, depth: int) -> str:
    return "/".join(name.lower().removesuffix(".git").split("/")[-depth:])


def find_clone() -> Clone | None:
    """Return the clone that contains the working directory, or None if there is none or it has no commit."""
    commit = query_git(Path(), "rev-parse", "--verify", "-q", "HEAD^{commit}")
    return Clone(Path().absolute(), commit) if commit else None


def select_pushed_runs(newest: Sequence[RunRowDocument]) -> list[RunRowDocument]:
    """Return the runs that pushes started, oldest first. A rerun replaces its original."""
    latest: dict[tuple[object, ...], RunRowDocument] = {}
    for row in reversed(newest):
        key = row["repository"], row["file"], row["event"], row["branch"], row["tag"], row["pull_request"]
        if row["event"] in _PUSH_EVENTS and (row["is_automatic"] or (key in latest and row["run_attempt"] > 1)):
            latest[key] = row
    return list(latest.values())
