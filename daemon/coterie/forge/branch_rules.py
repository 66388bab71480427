"""Reads the checks that a repository's branch rules require.

Source: GitHub's REST reference for branches, branch protection and rules, and Gitea's for branches.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Any, Final, Literal
from urllib.parse import quote

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.gitea_patterns import matches_glob

ACTIONS_APP: Final = "github-actions"
"""The slug of the App that provides the checks of GitHub Actions. Its ID differs between servers."""

Source = Literal["any", "actions", "own", "other"]
"""Who may provide a check: anyone, GitHub Actions, the coterie's App or another App."""


@dataclass(frozen=True, slots=True)
class RequiredCheck:
    """A check that one rule requires on its `branches`.

    If `app_id` is set, only that GitHub App can provide it. `ruleset` is the ID of the ruleset that requires it, or 0
    for a branch protection rule. On Gitea and Forgejo, the name `is_pattern`. `identify_sources` sets `source`.
    """

    name: str
    branches: tuple[str, ...]
    app_id: int = 0
    ruleset: int = 0
    is_pattern: bool = False
    source: Source = "any"
    ruleset_owner: str = ""
    """The organization or enterprise, unless the rule is the repository's own."""

    @property
    def branch(self) -> str:
        """The branches, for display."""
        first, *others = self.branches
        return f"{first} (and {len(others)} more)" if others else first

    def matches(self, context: str) -> bool:
        if not self.is_pattern:
            return context == self.name
        return context == self.name or matches_glob(context, self.name)


@dataclass(frozen=True, slots=True)
class OtherRule:
    """A rule of a ruleset that does not require checks. It may require deployments to `environments`."""

    kind: str
    environments: tuple[str, ...]


CLASSIC_RULE: Final = OtherRule("branch_protection", ())
"""A branch protection rule. The REST API does not show whether it requires deployments."""


def is_required(context: str, rules: Sequence[RequiredCheck] | None) -> bool:
    """Return whether a rule may require a name. If the rules are unknown, any name may be required."""
    return rules is None or any(check.matches(context) for check in rules)


async def fetch_branch_rules(
    api: GitHubApi, full_name: str, branches_max: float = inf, on_other: Callable[[OtherRule], None] = lambda _: None
) -> list[RequiredCheck] | None:
    """Return the required checks of all protected branches, or None if they cannot all be read. May raise ApiError.

    On GitHub, each protected branch takes a request, so a caller that asks often should pass `branches_max`.
    """
    base = f"/repos/{full_name}"
    try:
        if not api.host.dialect.has_rulesets:
            return [check for checks in await api.list_all(f"{base}/branches", _read_gitea_branch) for check in checks]
        read = partial(_read_github_branch, on_other)
        branches = await api.list_all(f"{base}/branches", read, params={"protected": "true"})
        if len(branches) > branches_max:
            return None
        by_rule: dict[object, RequiredCheck] = {}
        for name, checks in branches:
            for check in (*checks, *await _fetch_ruleset_checks(api, base, name, on_other)):
                key = check.name, check.ruleset or name
                by_rule[key] = replace(check, branches=(*by_rule[key].branches, name)) if key in by_rule else check
        return list(by_rule.values())
    except ApiError as error:
        if not is_denied(error):
            raise
        return None


async def identify_sources(api: GitHubApi, checks: Sequence[RequiredCheck], own_app_id: str) -> list[RequiredCheck]:
    """Return the checks with their `source`. If GitHub hides the Actions App, any App may be it. May raise ApiError."""
    actions_id = await _fetch_actions_id(api) if any(check.app_id for check in checks) else None

    def identify(app_id: int) -> Source:
        return "own" if str(app_id) == own_app_id else "actions" if actions_id in (app_id, None) else "other"

    return [replace(check, source=identify(check.app_id)) if check.app_id else check for check in checks]


async def _fetch_actions_id(api: GitHubApi) -> int | None:
    try:
        with (await api.get(f"/apps/{ACTIONS_APP}")).read() as app:
            return int(app["id"])
    except ApiError as error:
        if not is_denied(error):
            raise
        return None


async def _fetch_ruleset_checks(
    api: GitHubApi, base: str, branch: str, on_other: Callable[[OtherRule], None]
) -> list[RequiredCheck]:
    def read(rule: Mapping[str, Any]) -> Iterator[RequiredCheck]:
        if rule["type"] != "required_status_checks":
            environments = (rule.get("parameters") or {}).get("required_deployment_environments") or ()
            on_other(OtherRule(str(rule["type"]), tuple(map(str, environments))))
            return
        is_own = rule.get("ruleset_source_type", "Repository") == "Repository"
        owner = "" if is_own else str(rule.get("ruleset_source") or "the organization")
        for check in rule["parameters"]["required_status_checks"]:
            app_id = check.get("integration_id") or 0
            yield RequiredCheck(str(check["context"]), (branch,), app_id, rule["ruleset_id"], ruleset_owner=owner)

    try:
        rules = await api.list_all(f"{base}/rules/branches/{quote(branch)}", lambda rule: list(read(rule)))
    except ApiError as error:
        if "upgrade to github" not in error.message.lower():  # the plan of a private repository has no rulesets
            raise
        return []
    return [check for checks in rules for check in checks]


def _read_github_branch(
    on_other: Callable[[OtherRule], None], branch: Mapping[str, Any]
) -> tuple[str, list[RequiredCheck]]:
    if (branch.get("protection") or {}).get("enabled"):
        on_other(CLASSIC_RULE)
    name, required = str(branch["name"]), (branch.get("protection") or {}).get("required_status_checks") or {}
    apps = dict.fromkeys(required.get("contexts") or (), 0)
    apps |= {check["context"]: max(check.get("app_id") or 0, 0) for check in required.get("checks") or ()}
    return name, [RequiredCheck(str(context), (name,), app_id) for context, app_id in apps.items()]


def _read_gitea_branch(branch: Mapping[str, Any]) -> list[RequiredCheck]:
    """A rule that names no checks requires all that are reported."""
    patterns = (branch.get("status_check_contexts") or ["*"]) if branch.get("enable_status_check") else ()
    return [RequiredCheck(str(pattern), (str(branch["name"]),), is_pattern=True) for pattern in patterns]
