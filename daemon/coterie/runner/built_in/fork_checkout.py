"""Keeps `actions/checkout` from bringing untrusted code into a run that has the authority of the default branch.

Source: actions/checkout, the input `allow-unsafe-pr-checkout`.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from coterie_protocols.scheduling.trust import DEPENDABOT_LOGIN, is_dependabot_branch
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.trigger_filters import get_string_at

_PULL_REF: Final = re.compile(r"(refs/)?(remotes/)?pull/\d+/(head|merge)", re.IGNORECASE)
_COMMIT_CHARS_MIN: Final = 7


def selects_fork(event: str, payload: Mapping[str, Json], repository: str, ref: str) -> bool:
    """Return whether the inputs `repository` and `ref` select the fork that caused a privileged run."""
    if event == "pull_request_target" and isinstance(pull := payload.get("pull_request"), dict):
        head, base = _get_map(pull, "head"), _get_map(_get_map(pull, "base"), "repo")
        source = head.get("repo", base)
        commits = [get_string_at(head, "sha"), "" if pull.get("merged") else get_string_at(pull, "merge_commit_sha")]
    elif event == "workflow_run" and get_string_at(run := _get_map(payload, event), "event").startswith("pull_request"):
        base = _get_map(run, "repository")
        source = run.get("head_repository", base)
        commits = [get_string_at(run, "head_sha"), get_string_at(run, "head_commit", "id")]
    else:
        return False
    own = {**_get_map(payload, "repository"), **base}
    if isinstance(source, dict) and not any(_differs(source, own, key) for key in ("id", "full_name")):
        return False
    fork = source if isinstance(source, dict) else {}  # a deleted fork is null
    is_named = repository.lower().removesuffix(".git") == get_string_at(fork, "full_name").lower()
    return _names_pull_request(ref, commits) or (is_named and _differs(fork, own, "full_name"))


def selects_dependabot(event: str, payload: Mapping[str, Json], ref: str) -> bool:
    """Return whether the input `ref` selects the unmerged update by Dependabot that caused a privileged run."""
    if event == "pull_request_target" and not (pull := _get_map(payload, "pull_request")).get("merged"):
        branch, author = get_string_at(pull, "head", "ref"), get_string_at(pull, "user", "login")
        commits = [get_string_at(pull, "head", "sha"), get_string_at(pull, "merge_commit_sha")]
    elif event == "workflow_run":
        branch, author = get_string_at(payload, event, "head_branch"), _find_author(_get_map(payload, event))
        commits = [get_string_at(payload, event, "head_sha"), get_string_at(payload, event, "head_commit", "id")]
    else:
        return False
    if not ref or not (is_dependabot_branch(branch) or author == DEPENDABOT_LOGIN):
        return False
    return _names_pull_request(ref, commits) or ref in (branch, f"refs/heads/{branch}")


def _find_author(run: Mapping[str, Json]) -> str:
    """Return who opened the pull request of a `workflow_run`, or who pushed its commit outside the default branch."""
    if isinstance(pulls := run.get("pull_requests"), list) and pulls and isinstance(pull := pulls[0], dict):
        return get_string_at(pull, "user", "login")
    is_merged = get_string_at(run, "head_branch") == get_string_at(run, "repository", "default_branch")
    return get_string_at(run, "actor", "login") if run.get("event") in ("push", "create") and not is_merged else ""


def _names_pull_request(ref: str, commits: Iterable[str]) -> bool:
    is_commit = len(ref) >= _COMMIT_CHARS_MIN and any(commit.lower().startswith(ref.lower()) for commit in commits)
    return is_commit or _PULL_REF.fullmatch(ref) is not None


def _get_map(value: Mapping[str, Json], key: str) -> Mapping[str, Json]:
    entry = value.get(key)
    return entry if isinstance(entry, dict) else {}


def _differs(first: Mapping[str, Json], second: Mapping[str, Json], key: str) -> bool:
    return key in first and key in second and str(first[key]).lower() != str(second[key]).lower()
