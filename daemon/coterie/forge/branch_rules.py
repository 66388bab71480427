"""Reads the checks that a repository's branch rules require.

Source: GitHub's REST reference for branches, branch protection and rules, and Gitea's for branches.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote

from wcmatch import fnmatch

from coterie.forge.api import GitHubApi
from coterie.forge.responses import ApiError, is_denied

ACTIONS_APP_ID: Final = 15368
"""The App that provides the checks of GitHub Actions on github.com."""
ACTIONS_APP: Final = "github-actions"
"""The slug of the App that provides the checks of GitHub Actions. Its ID differs between servers."""
BRANCHES_MAX: Final = 20
"""The number of protected branches whose rulesets are read. Each takes a request."""
GITEA_GLOB_FLAGS: Final = fnmatch.BRACE | fnmatch.DOTMATCH
"""Gitea's rules are glob patterns that can contain {a,b}."""


@dataclass(frozen=True, slots=True)
class RequiredCheck:
    """A check that must pass on `branch`.

    If `app_id` is set, only that GitHub App can provide it. `ruleset` is the ID of the ruleset that requires it, or 0
    for a branch protection rule. On Gitea and Forgejo, the name `is_pattern`.
    """

    name: str
    branch: str
    app_id: int = 0
    ruleset: int = 0
    is_pattern: bool = False

    def matches(self, context: str) -> bool:
        if not self.is_pattern:
            return context == self.name
        return context == self.name or fnmatch.fnmatch(context, self.name, flags=GITEA_GLOB_FLAGS)


def is_required(context: str, rules: Sequence[RequiredCheck] | None) -> bool:
    """Return whether a rule may require a name. If the rules are unknown, any name may be required."""
    return rules is None or any(check.matches(context) for check in rules)


async def fetch_branch_rules(api: GitHubApi, full_name: str) -> list[RequiredCheck] | None:
    """Return the required checks of all protected branches, or None if they cannot all be read. May raise ApiError."""
    base = f"/repos/{full_name}"
    try:
        if api.host.kind != "github":
            return [check for checks in await api.list_all(f"{base}/branches", _read_gitea_branch) for check in checks]
        branches = await api.list_all(f"{base}/branches", _read_github_branch, params={"protected": "true"})
        if len(branches) > BRANCHES_MAX:
            return None
        return [
            check for name, checks in branches for check in (*checks, *await _fetch_ruleset_checks(api, base, name))
        ]
    except ApiError as error:
        if not is_denied(error):
            raise
        return None


async def _fetch_ruleset_checks(api: GitHubApi, base: str, branch: str) -> list[RequiredCheck]:
    def read(rule: Mapping[str, Any]) -> Iterator[RequiredCheck]:
        for check in rule["parameters"]["required_status_checks"] if rule["type"] == "required_status_checks" else ():
            yield RequiredCheck(str(check["context"]), branch, check.get("integration_id") or 0, rule["ruleset_id"])

    try:
        rules = await api.list_all(f"{base}/rules/branches/{quote(branch)}", lambda rule: list(read(rule)))
    except ApiError as error:
        if "upgrade to github" not in error.message.lower():  # the plan of a private repository has no rulesets
            raise
        return []
    return [check for checks in rules for check in checks]


def _read_github_branch(branch: Mapping[str, Any]) -> tuple[str, list[RequiredCheck]]:
    name, required = str(branch["name"]), (branch.get("protection") or {}).get("required_status_checks") or {}
    apps = dict.fromkeys(required.get("contexts") or (), 0)
    apps |= {check["context"]: max(check.get("app_id") or 0, 0) for check in required.get("checks") or ()}
    return name, [RequiredCheck(str(context), name, app_id) for context, app_id in apps.items()]


def _read_gitea_branch(branch: Mapping[str, Any]) -> list[RequiredCheck]:
    """A rule that names no checks requires all that are reported."""
    patterns = (branch.get("status_check_contexts") or ["*"]) if branch.get("enable_status_check") else ()
    return [RequiredCheck(str(pattern), str(branch["name"]), is_pattern=True) for pattern in patterns]
