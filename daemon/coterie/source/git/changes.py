"""Finds the commits and paths that a push or pull request from the user's work tree would contain."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from coterie.source.git.git_command import GitFailed, query_git, run_git
from coterie_protocols.workflow.events.trigger_filters import DEFAULT_TYPES, get_string_at
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.planning.static_contexts import merge_git_metadata
from coterie_protocols.workflow.run_metadata import RunMetadata

DIFF_S_MAX: Final = 10.0
COMMITS_MAX: Final = 1000
"""The commit limit for path filters. A larger push is not diffed and matches every path filter."""
PAYLOAD_COMMITS_MAX: Final = 20
NULL_SHA: Final = "0" * 40
"""Git's object ID for a ref that does not exist."""
COMMIT_FORMAT: Final = "%H%x00%T%x00%cI%x00%an%x00%ae%x00%cn%x00%ce%x00%B%x00%x01"
"""The `git log` format that `parse_commit` reads."""


def parse_commit(text: str) -> dict[str, Json]:
    """Convert a commit in COMMIT_FORMAT to its representation in event payloads."""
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


def build_push_payload(directory: Path) -> dict[str, Json]:
    """Return the payload for a push of the unpushed commits, or of HEAD if all commits are pushed.

    The payload is empty outside a repository.
    """
    before = _find_push_base(directory)
    exclusions = [f"^{before}"] if before else []
    format_options = ("--topo-order", "--no-show-signature", f"--format={COMMIT_FORMAT}")
    output = query_git(
        directory, "log", *format_options, f"--max-count={PAYLOAD_COMMITS_MAX}", "HEAD", *exclusions, "--"
    )
    commits = [parse_commit(f"{text}\1") for text in output.lstrip("\n").split("\1") if text.strip()]
    if not commits:
        return {}
    return {"before": before or NULL_SHA, "commits": [*reversed(commits)], "head_commit": commits[0]}


def simulate_ref_event(
    directory: Path, event: str, payload: dict[str, Json], git: RunMetadata
) -> tuple[dict[str, Json], RunMetadata]:
    """Put a `release` or `create` event on the ref that its payload names. A release defaults to the tag of HEAD."""
    if event == "create" and (name := get_string_at(payload, "ref")):
        ref = f"refs/{'tags' if payload.get('ref_type') == 'tag' else 'heads'}/{name}"
    elif event == "release" and (name := get_string_at(payload, "release", "tag_name") or _find_tag(directory, git)):
        given = payload.get("release")
        release: dict[str, Json] = {"tag_name": name, "name": name, "draft": False, "prerelease": False}
        payload = {"action": "published", **payload, "release": release | (given if isinstance(given, dict) else {})}
        ref = f"refs/tags/{name}"
    else:
        return payload, git
    return payload, merge_git_metadata("push", {"ref": ref}, git)


def _find_tag(directory: Path, git: RunMetadata) -> str:
    return query_git(directory, "describe", "--tags", "--exact-match", "HEAD") if git.sha else ""


def _find_push_base(directory: Path) -> str:
    """Return the newest commit that the remote has. Return HEAD's parent if HEAD is pushed or there is no remote."""
    before = query_git(directory, "rev-parse", "--verify", "--quiet", "HEAD^")
    if not before or not query_git(directory, "for-each-ref", "--count=1", "refs/remotes/"):
        return before
    output = query_git(directory, "rev-list", "--boundary", f"--max-count={COMMITS_MAX}", "HEAD", "--not", "--remotes")
    boundary = [line[1:] for line in output.splitlines() if line.startswith("-")]
    return boundary[-1] if boundary else before


def find_changed_paths(directory: Path, event: str, payload: Mapping[str, Any]) -> list[str] | None:
    """Return the paths that an event changed, or None if git cannot determine them.

    For a push, compare the payload's `before` and `after`, or else use the last commit. For a pull request, compare
    HEAD with the merge base.
    """
    if event == "push":
        after = str(payload.get("after") or "HEAD")
        return _diff(directory, str(payload.get("before") or f"{after}^"), after)
    if event in DEFAULT_TYPES:
        bases = (get_string_at(payload, "pull_request", "base", name) for name in ("sha", "ref"))
        diffs = (_diff(directory, f"{base}...HEAD") for base in bases if base)
        return next((paths for paths in diffs if paths is not None), None)
    return None


def _diff(directory: Path, *commits: str) -> list[str] | None:
    try:
        names = run_git(directory, "diff", "--name-only", "--no-renames", "-z", *commits, "--", timeout_s=DIFF_S_MAX)
    except GitFailed:
        return None
    return [name for name in names.split("\0") if name]


def find_uncommitted_paths(directory: Path) -> list[str]:
    """Return the paths that differ from HEAD, and the untracked paths."""
    changed = _diff(directory, "HEAD") or []
    untracked = query_git(
        directory, "ls-files", "--others", "--exclude-standard", "--full-name", "-z", timeout_s=DIFF_S_MAX
    )
    return [*changed, *filter(None, untracked.split("\0"))]
