"""Keeps `actions/checkout` from fetching unapproved commits, and untrusted code from reaching a privileged run.

Only the repositories, refs and commits that the event names are recognized. A merged pull request needs no approval, so
its branch and ref give the merged head, or the merge commit if Gitea reports a head with unmerged changes.

Source: actions/checkout, the input `allow-unsafe-pr-checkout`.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from coterie.actions.runner.built_in.action import ActionFailed
from coterie_protocols.formats.commit_ids import is_commit_id
from coterie_protocols.scheduling.authority.trust import DEPENDABOT_LOGIN, is_dependabot_branch
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.model import Json

_PULL_REF: Final = re.compile(r"(refs/)?(remotes/)?pull/(?P<number>\d+)/(?P<kind>head|merge)", re.IGNORECASE)
_COMMIT_CHARS_MIN: Final = 7


class _ForkChange(NamedTuple):
    """The state of a fork's pull request that caused a run. `fork` is empty if the fork is deleted or has our name."""

    fork: str
    branch: str
    numbers: tuple[Json, ...]
    head: str
    merge: str
    is_merged: bool = False


def selects_fork(event: str, payload: Mapping[str, Json], repository: str, ref: str) -> bool:
    """Return whether the inputs `repository` and `ref` select the fork that caused a privileged run."""
    if (first := _find_chain_start(event, payload, ref)) and selects_fork(event, first, repository, ref):
        return True
    if event == "pull_request" or (change := _find_fork_change(event, payload)) is None:
        return False
    other = get_string_at(payload, "workflow_run", "head_commit", "id") or ("" if change.is_merged else change.merge)
    is_named = _names_pull_request(ref, (change.head, other, _get_previous_head(payload)))
    return is_named or _is_misleading_branch(ref, change) or _is_fork(repository, change)


def _get_previous_head(payload: Mapping[str, Json]) -> str:
    """Return the head that `synchronize` replaced, unless it is the base. It may be unapproved, or even rejected."""
    before = get_string_at(payload, "before")
    return "" if before == get_string_at(payload, "pull_request", "base", "sha") else before


def _find_chain_start(event: str, payload: Mapping[str, Json], ref: str) -> Mapping[str, Json] | None:
    """Return the payload of the first `workflow_run` in a chain, unless `ref` is the default branch's commit."""
    first = _get_map(payload, "first_workflow_run") if event == "workflow_run" else None
    is_followed_commit = is_commit_id(ref) and ref == get_string_at(payload, event, "head_sha")
    return {event: dict(first)} if first and not is_followed_commit else None


def find_approved_target(
    event: str, payload: Mapping[str, Json], repository: str, ref: str, *, is_own: bool
) -> tuple[str, str] | None:
    """Return the full ref name, if any, and the approved commit for inputs that a fork's author controls.

    That author chooses the branch's name and can move every ref of the fork, so none of them is ever resolved. Raise
    ActionFailed for a ref that the approval does not cover. A merge approves one commit of Dependabot in the same way.
    """
    change = _find_fork_change(event, _find_chain_start(event, payload, ref) or payload)
    if change is None and is_own:
        change = _find_merged_update(event, payload)
        if change is not None and ref in (change.branch, f"refs/heads/{change.branch}"):
            return f"refs/heads/{change.branch}", change.head
    if change is None or not is_commit_id(change.head):
        return None
    if _is_fork(repository, change):
        branch = f"refs/heads/{change.branch}"
        if ref not in ("", change.branch, branch) and ref.lower() != change.head:
            raise ActionFailed(
                f"refusing to check out '{ref}' of the fork {change.fork}, of which only {change.head} is approved. "
                "Set `ref` to that commit or to the pull request's branch"
            )
        return branch if change.branch and ref.lower() != change.head else "", change.head
    is_agit = ref in (f"refs/pull/{number}/head" for number in change.numbers)  # the forge chose that name
    if _is_misleading_branch(ref, change) and ref.lower() != change.head and not (is_agit and is_own):
        raise ActionFailed(
            f"refusing to check out '{ref}', which is the name of the fork's branch but would select something else. "
            "Open the pull request from a branch with another name"
        )
    match = _PULL_REF.fullmatch(ref) if is_own else None
    # The payload of `workflow_run` does not list a fork's pull request.
    if match is None or (change.numbers and match["number"] not in map(str, change.numbers)):
        return None
    is_merge = match["kind"].lower() == "merge" and is_commit_id(change.merge)
    return f"refs/pull/{match['number']}/{match['kind'].lower()}", change.merge if is_merge else change.head


def _is_misleading_branch(ref: str, change: _ForkChange) -> bool:
    """Return whether `ref` is the name of the fork's branch, but reads as a commit or as another kind of ref."""
    is_other_kind = ref.startswith("refs/") and not ref.startswith("refs/heads/")
    return ref == change.branch.strip() and (is_other_kind or is_commit_id(ref.lower()))


def _find_fork_change(event: str, payload: Mapping[str, Json]) -> _ForkChange | None:
    if event in ("pull_request", "pull_request_target") and isinstance(pull := payload.get("pull_request"), dict):
        head, base = _get_map(pull, "head"), _get_map(_get_map(pull, "base"), "repo")
        source, commits = head.get("repo", base), (get_string_at(head, "sha"), get_string_at(pull, "merge_commit_sha"))
        change = _ForkChange("", get_string_at(head, "ref"), (pull.get("number"),), *commits, bool(pull.get("merged")))
    elif event == "workflow_run" and get_string_at(run := _get_map(payload, event), "event").startswith("pull_request"):
        base, pulls = _get_map(run, "repository"), run.get("pull_requests")
        source = run.get("head_repository", base)
        numbers = (item.get("number") for item in pulls if isinstance(item, dict)) if isinstance(pulls, list) else ()
        change = _ForkChange("", get_string_at(run, "head_branch"), tuple(numbers), get_string_at(run, "head_sha"), "")
    else:
        return None
    own = {**_get_map(payload, "repository"), **base}
    if not isinstance(source, dict):  # a deleted fork is null
        return change
    if _differs(source, own, "full_name"):
        return change._replace(fork=get_string_at(source, "full_name"))
    return change if _differs(source, own, "id") else None


def _find_merged_update(event: str, payload: Mapping[str, Json]) -> _ForkChange | None:
    """Return Dependabot's merged pull request. Its runs are trusted, but its branch can still receive commits."""
    pull = _get_map(payload, "pull_request")
    branch, head = _get_branch(pull, "head", "ref"), get_string_at(pull, "head", "sha")
    is_update = is_dependabot_branch(branch) or get_string_at(pull, "user", "login") == DEPENDABOT_LOGIN
    if not (event.startswith("pull_request") and pull.get("merged") and is_update and branch and is_commit_id(head)):
        return None
    return _ForkChange("", branch, (pull.get("number"),), head, get_string_at(pull, "merge_commit_sha"), True)


def _is_fork(repository: str, change: _ForkChange) -> bool:
    return bool(change.fork) and repository.lower().removesuffix(".git") == change.fork.lower()


def selects_dependabot(event: str, payload: Mapping[str, Json], ref: str) -> bool:
    """Return whether the input `ref` selects an unmerged update by Dependabot in what caused a privileged run."""
    if (first := _find_chain_start(event, payload, ref)) and selects_dependabot(event, first, ref):
        return True
    if any(_selects_dependabot_base(pull, ref) for pull in _list_pull_requests(event, payload)):
        return True
    pull = _get_map(payload, "pull_request")
    is_accepted = pull.get("merged") and not is_dependabot_branch(get_string_at(pull, "base", "ref"))
    if event == "pull_request_target" and not is_accepted:
        branch, author = _get_branch(pull, "head", "ref"), get_string_at(pull, "user", "login")
        commits = [get_string_at(pull, "head", "sha"), get_string_at(pull, "merge_commit_sha")]
        commits.append(_get_previous_head(payload))
    elif event == "workflow_run":
        branch, author = _get_branch(payload, event, "head_branch"), _find_author(_get_map(payload, event))
        commits = [get_string_at(payload, event, "head_sha"), get_string_at(payload, event, "head_commit", "id")]
    else:
        return False
    if not ref or not (is_dependabot_branch(branch) or author == DEPENDABOT_LOGIN):
        return False
    return _names_pull_request(ref, commits) or ref in (branch, f"refs/heads/{branch}")


def _list_pull_requests(event: str, payload: Mapping[str, Json]) -> list[Mapping[str, Json]]:
    if event == "pull_request_target":
        return [_get_map(payload, "pull_request")]
    pulls = _get_map(payload, event).get("pull_requests") if event == "workflow_run" else None
    return [pull for pull in pulls if isinstance(pull, dict)] if isinstance(pulls, list) else []


def _selects_dependabot_base(pull: Mapping[str, Json], ref: str) -> bool:
    """The author of a pull request chooses its base, which workflows take for trusted code. The merge contains it."""
    if not is_dependabot_branch(branch := _get_branch(pull, "base", "ref")):
        return False
    if match := _PULL_REF.fullmatch(ref):
        return match["kind"].lower() == "merge"
    commits = get_string_at(pull, "base", "sha"), get_string_at(pull, "merge_commit_sha")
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


def _get_branch(value: Mapping[str, Json], *path: str) -> str:
    """Return a branch's name as it arrives in an input, so that nobody can hide it behind a Unicode space."""
    return get_string_at(value, *path).strip()


def _get_map(value: Mapping[str, Json], key: str) -> Mapping[str, Json]:
    entry = value.get(key)
    return entry if isinstance(entry, dict) else {}


def _differs(first: Mapping[str, Json], second: Mapping[str, Json], key: str) -> bool:
    return key in first and key in second and str(first[key]).lower() != str(second[key]).lower()
