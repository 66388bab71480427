"""Asks the forge whether a branch or tag is protected, or is about to be merged.

The relay's credential may be exempt from these rules, so the forge cannot be relied on to enforce them for a job.
"""

from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from typing import Any, Final, TypeVar
from urllib.parse import quote

from wcmatch import glob

from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, RateLimited
from coterie.forge.events.pull_request_events import get_head_branch, is_from_fork
from coterie.forge.gitea_patterns import matches_glob, matches_tag_pattern
from coterie.forge.repositories.forge_queries import Document

T = TypeVar("T")

TIMELINE_PAGES_MAX: Final = 40
_AUTO_MERGE_STATES: Final = {"pull_scheduled_merge": True, "pull_cancel_scheduled_merge": False}
_PARTIAL_RULES: Final = ("creation", "deletion", "non_fast_forward", "required_linear_history", "copilot_code_review")
"""The rules of GitHub's rulesets that allow an ordinary commit. A rule that is not known here blocks every update."""


async def is_branch_protected(api: GitHubApi, full_name: str, branch: str, kinds: Container[str] = ()) -> bool:
    """Return whether a rule restricts an update of a branch, or its creation. Raise ApiError on failure.

    `kinds` are those of _PARTIAL_RULES that the update breaks.
    """
    if response := await fetch_optional(
        api, full_name, lambda: api.get(f"/repos/{full_name}/branches/{quote(branch)}")
    ):
        with response.read() as document:
            is_protected = document["protected"]
            has_only_rulesets = (document.get("protection") or {}).get("enabled") is False
        if not is_protected or not has_only_rulesets:
            return bool(is_protected)
        rules = await _list_values(api, full_name, f"rules/branches/{quote(branch)}", "type")
        return not rules or any(rule not in _PARTIAL_RULES or rule in kinds for rule in rules)
    if api.host.dialect.has_rulesets:
        return "creation" in await _list_values(api, full_name, f"rules/branches/{quote(branch)}", "type")
    patterns = await _list_values(api, full_name, "branch_protections", "rule_name")
    # Gitea ignores the case of a rule that has no wildcards.
    return any(rule.lower() == branch.lower() or matches_glob(branch, rule) for rule in patterns)


async def is_tag_protected(api: GitHubApi, full_name: str, update: RefUpdate) -> bool:
    """Return whether a rule restricts this creation, move or deletion of a tag. Raise ApiError on failure."""
    if not api.host.dialect.has_rulesets:
        patterns = await _list_values(api, full_name, "tag_protections", "name_pattern")
        return any(matches_tag_pattern(update.ref.removeprefix("refs/tags/"), pattern) for pattern in patterns)
    restrictions = ("creation",) if not update.old else ("update", "non_fast_forward") if update.new else ("deletion",)
    for id_ in await _list_values(api, full_name, "rulesets", "id", {"targets": "tag"}):
        with (await api.get(f"/repos/{full_name}/rulesets/{quote(id_)}")).read() as ruleset:
            if _covers_tag(ruleset, update.ref) and any(rule["type"] in restrictions for rule in ruleset["rules"]):
                return True
    return False


async def list_open_pull_requests(api: GitHubApi, full_name: str) -> list[Document]:
    """Return all open pull requests, because a job could displace one from a poller's list. May raise ApiError."""

    async def list_pulls() -> list[Document]:
        return await api.list_all(f"/repos/{full_name}/pulls", dict, params={"state": "open"})

    return await fetch_optional(api, full_name, list_pulls) or []


async def find_auto_merge(api: GitHubApi, full_name: str, branch: str) -> int | None:
    """Return an open pull request from a branch that Gitea or Forgejo will merge by itself, whatever is pushed to it.

    Raise ApiError on failure.
    """
    for pull in await list_open_pull_requests(api, full_name) if api.host.dialect.keeps_auto_merge else ():
        is_affected = pull["state"] == "open" and not is_from_fork(pull) and get_head_branch(pull) == branch
        if is_affected and await has_auto_merge(api, full_name, int(pull["number"])):
            return int(pull["number"])
    return None


async def has_auto_merge(api: GitHubApi, full_name: str, number: int) -> bool:
    """Return whether Gitea or Forgejo will merge a pull request by itself. Raise ApiError on failure.

    Only the timeline shows this, and its pages have no links. One that is too long counts as a yes.
    Gitea removes review comments after paging, so an empty page may not be the end. Without `page`, it sends every
    event. The pages are still read, in case a server answers that request with only the first one.
    """

    async def list_types(params: Mapping[str, int]) -> list[str]:
        with (await api.get(f"/repos/{full_name}/issues/{number}/timeline", params)).read() as events:
            return [str(event["type"]) for event in events or ()]

    paged: list[str] = []
    for page in range(1, TIMELINE_PAGES_MAX + 1):
        if not (types := await list_types({"page": page, "limit": api.host.dialect.page_items})):
            timeline = max(await list_types({}), paged, key=len)
            return next((_AUTO_MERGE_STATES[name] for name in reversed(timeline) if name in _AUTO_MERGE_STATES), False)
        paged += types
    return True


async def _list_values(
    api: GitHubApi, full_name: str, route: str, key: str, params: Mapping[str, str] | None = None
) -> list[str]:
    """Return one field of each rule. The list is empty if the forge lacks the feature or hides the rules."""

    async def list_rules() -> list[str]:
        return await api.list_all(f"/repos/{full_name}/{route}", lambda rule: str(rule[key]), params=params)

    return await fetch_optional(api, full_name, list_rules, (403, 404)) or []


async def fetch_optional(
    api: GitHubApi, full_name: str, fetch: Callable[[], Awaitable[T]], absent: Container[int | None] = (404,)
) -> T | None:
    """Return the result of `fetch`, or None if it fails with a status in `absent`. Raise ApiError on other failures.

    A failing forge can give that answer to every request, so it counts only if it comes both before and after the forge
    has shown the repository `full_name`.
    """
    for is_confirmation in (False, True):
        if is_confirmation:
            await api.get(f"/repos/{full_name}")
        try:
            return await fetch()
        except ApiError as error:
            if error.status not in absent or isinstance(error, RateLimited):
                raise
    return None


def _covers_tag(ruleset: Mapping[str, Any], ref: str) -> bool:
    def matches(patterns: Sequence[str]) -> bool:
        flags = glob.GLOBSTAR | glob.DOTGLOB
        return any(pattern == "~ALL" or glob.globmatch(ref, pattern, flags=flags) for pattern in patterns)

    if (ruleset.get("target"), ruleset["enforcement"]) != ("tag", "active"):
        return False
    names = (ruleset.get("conditions") or {}).get("ref_name") or {}
    return matches(names.get("include", ())) and not matches(names.get("exclude", ()))
