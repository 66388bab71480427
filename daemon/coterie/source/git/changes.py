"""Finds what is new in a user's source tree: commits and paths that a push or a pull request from here would have."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from coterie.source.git.git_command import GitFailed, ask_git, run_git
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.trigger_filters import DEFAULT_TYPES, text_at

DIFF_S_MAX: Final = 10.0
COMMITS_MAX: Final = 1000
"""After a push of more the changed paths are not looked at, and every path filter lets it through."""
COMMITS_TOLD_MAX: Final = 20
NOTHING: Final = "0" * 40
"""Stands for a ref that is not there."""
COMMIT_FORMAT: Final = "%H%x00%T%x00%cI%x00%an%x00%ae%x00%cn%x00%ce%x00%B%x00%x01"
"""The format that `commit_in` reads."""

_READERS: Final = ("event", "uses:", "paths")


def commit_in(text: str) -> dict[str, Json]:
    """A commit as payloads name it."""
    id, tree, time, author, author_mail, committer, committer_mail, message, _ = text.split("\0", 8)
    return {
        "id": id,
        "tree_id": tree,
        "distinct": True,
        "message": message.rstrip("\n"),
        "timestamp": time,
        "author": {"name": author, "email": author_mail, "username": author},
        "committer": {"name": committer, "email": committer_mail, "username": committer},
    }


def push_payload(folder: Path, workflows: Iterable[str]) -> dict[str, Json]:
    """The payload of a push of what the remote does not have yet, at least of the newest commit.

    It is empty outside a repository, and where the texts of the workflows show that nobody will look at it.
    """
    if not any(word in text for text in workflows for word in _READERS):
        return {}
    before = _pushed(folder)
    new = [f"^{before}"] if before else []
    form = ("--topo-order", "--no-show-signature", f"--format={COMMIT_FORMAT}")
    listed = ask_git(folder, "log", *form, f"--max-count={COMMITS_TOLD_MAX}", "HEAD", *new, "--")
    commits = [commit_in(f"{text}\1") for text in listed.lstrip("\n").split("\1") if text.strip()]
    if not commits:
        return {}
    return {"before": before or NOTHING, "commits": [*reversed(commits)], "head_commit": commits[0]}


def _pushed(folder: Path) -> str:
    """The newest commit that the remote has already; the one before the newest of all where the remote has that too, or
    where there is none."""
    before = ask_git(folder, "rev-parse", "--verify", "--quiet", "HEAD^")
    if not before or not ask_git(folder, "for-each-ref", "--count=1", "refs/remotes/"):
        return before
    listed = ask_git(folder, "rev-list", "--boundary", f"--max-count={COMMITS_MAX}", "HEAD", "--not", "--remotes")
    edges = [line[1:] for line in listed.splitlines() if line.startswith("-")]
    return edges[-1] if edges else before


def changed_paths(folder: Path, event: str, payload: Mapping[str, Any]) -> list[str] | None:
    """Those of a push between `before` and `after` of its payload, else those of its last commit; of a pull request
    those since it left its base. None where git cannot tell."""
    if event == "push":
        after = str(payload.get("after") or "HEAD")
        return _diff(folder, str(payload.get("before") or f"{after}^"), after)
    if event in DEFAULT_TYPES:
        bases = (text_at(payload, "pull_request", "base", name) for name in ("sha", "ref"))
        found = (_diff(folder, f"{base}...HEAD") for base in bases if base)
        return next((paths for paths in found if paths is not None), None)
    return None


def _diff(folder: Path, *commits: str) -> list[str] | None:
    try:
        names = run_git(folder, "diff", "--name-only", "--no-renames", "-z", *commits, "--", timeout_s=DIFF_S_MAX)
    except GitFailed:
        return None
    return [name for name in names.split("\0") if name]


def uncommitted_paths(folder: Path) -> list[str]:
    """The paths that differ from the newest commit, and new ones."""
    changed = _diff(folder, "HEAD") or []
    untracked = ask_git(folder, "ls-files", "--others", "--exclude-standard", "--full-name", "-z", timeout_s=DIFF_S_MAX)
    return [*changed, *filter(None, untracked.split("\0"))]
