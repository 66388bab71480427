"""Generate a pull request payload from git metadata when the user does not supply a complete one.

The generated pull request merges the current branch into the default branch.

Source: docs.github.com, "Webhook events and payloads", pull_request.
"""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Final

from coterie_protocols.workflow.events.trigger_filters import DEFAULT_TYPES, get_string_at
from coterie_protocols.workflow.model import Json, Trigger
from coterie_protocols.workflow.planning.static_contexts import (
    build_repository_payload,
    build_repository_url,
    build_user_payload,
)
from coterie_protocols.workflow.run_metadata import RunMetadata

EVENTS: Final = frozenset({*DEFAULT_TYPES, "pull_request_review", "pull_request_review_comment"})
SYNTHETIC_NUMBER_MIN: Final = 1_000_000_000
"""The lowest generated pull request number.

No repository has this many pull requests, so a workflow that uses the number cannot modify a real one.
"""
_SYNTHETIC_NUMBER_RANGE: Final = 1_000_000_000
_DIGEST_CHARS: Final = 12


def build_pull_request_payload(
    event: str, overrides: Mapping[str, Json], git: RunMetadata, triggers: Iterable[Trigger] = ()
) -> dict[str, Json]:
    """Build a pull request payload from the source tree's git metadata. Values in `overrides` take precedence.

    The `action` is chosen to match the workflow's triggers. For other events, and for source trees that are not git
    repositories, return a copy of `overrides`.
    """
    if event not in EVENTS or not git.sha:
        return dict(overrides)
    name = get_string_at(overrides, "repository", "full_name") or git.repository
    repository, number = build_repository_payload(git | RunMetadata(repository=name)), _choose_number(overrides, git)
    branch, base = git.ref_name or "HEAD", git.default_branch or git.ref_name
    pull_request: dict[str, Json] = {
        "number": number,
        "state": "open",
        "title": git.title or branch,
        "body": None,
        "draft": False,
        "merged": False,
        "labels": [],
        "html_url": f"{build_repository_url(git)}/pull/{number}",
        "user": build_user_payload(git.actor),
        "merge_commit_sha": None,
        "head": _build_branch_payload(branch, git.sha, repository),
        "base": _build_branch_payload(base, git.base_sha, repository),
    }
    types = next((trigger.types for trigger in triggers if trigger.event == event and trigger.types), ("opened",))
    return _deep_merge({"action": types[0], "number": number, "pull_request": pull_request}, overrides)


def _choose_number(overrides: Mapping[str, Json], git: RunMetadata) -> int:
    """Return the supplied pull request number, or else a generated one.

    The generated number is stable per branch, because caches are scoped by pull request.
    """
    pull_request = overrides.get("pull_request")
    number = overrides.get("number") or (pull_request.get("number") if isinstance(pull_request, dict) else None)
    if isinstance(number, int):
        return number
    digest = hashlib.sha256(git.ref.encode()).hexdigest()
    return SYNTHETIC_NUMBER_MIN + int(digest[:_DIGEST_CHARS], 16) % _SYNTHETIC_NUMBER_RANGE


def _build_branch_payload(ref: str, sha: str, repository: Mapping[str, Json]) -> dict[str, Json]:
    owner = get_string_at(repository, "owner", "login")
    return {
        "label": f"{owner}:{ref}",
        "ref": ref,
        "sha": sha,
        "user": build_user_payload(owner),
        "repo": dict(repository),
    }


def _deep_merge(defaults: Mapping[str, Json], overrides: Mapping[str, Json]) -> dict[str, Json]:
    """Merge `overrides` into `defaults`, recursing where both values are mappings."""
    merged = {**defaults, **overrides}
    for name, value in overrides.items():
        default = defaults.get(name)
        if isinstance(default, dict) and isinstance(value, dict):
            merged[name] = _deep_merge(default, value)
    return merged
