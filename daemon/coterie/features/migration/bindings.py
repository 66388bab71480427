"""Changes which GitHub App may provide a required check."""

from typing import Final
from urllib.parse import quote

from coterie.forge.branch_rules import RequiredCheck
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.credentials.tokens import build_token_url

ANY_SOURCE: Final = -1
"""In branch protection. Without an `app_id`, GitHub would bind the check to the App that last provided it."""


async def bind_check(api: GitHubApi, full_name: str, check: RequiredCheck, app_id: int) -> None:
    """Let only one App provide a check, or anyone if `app_id` is 0. Raise ApiError on failure."""
    try:
        if check.ruleset:
            await _bind_in_ruleset(api, f"/repos/{full_name}/rulesets/{check.ruleset}", check.name, app_id)
        else:
            path = f"/repos/{full_name}/branches/{quote(check.branches[0])}/protection/required_status_checks"
            await _bind_in_protection(api, path, check.name, app_id)
    except ApiError as error:
        if not is_denied(error):
            raise
        url = build_token_url(api.host.web, full_name, administration="write")
        raise ApiError(
            f"cannot change the source of the required check {check.name!r} on {check.branch}: {error.message}",
            "give the App write access to Administration, change a rule of the organization by hand, or repeat the "
            f"command with --with-token and this token: {url}",
            error.response,
        ) from None


async def _bind_in_protection(api: GitHubApi, path: str, name: str, app_id: int) -> None:
    with (await api.get(path)).read() as rule:
        apps = {check["context"]: check.get("app_id") for check in rule["checks"]}
    apps |= {name: app_id} if name in apps else {}
    checks = [{"context": context, "app_id": app or ANY_SOURCE} for context, app in apps.items()]
    await api.send("PATCH", path, {"checks": checks})


async def _bind_in_ruleset(api: GitHubApi, path: str, name: str, app_id: int) -> None:
    with (await api.get(path)).read() as ruleset:
        rules = ruleset["rules"]
        for rule in (rule for rule in rules if rule["type"] == "required_status_checks"):
            for check in (check for check in rule["parameters"]["required_status_checks"] if check["context"] == name):
                check.pop("integration_id", None)
                check.update({"integration_id": app_id} if app_id else {})
    await api.send("PUT", path, {"rules": rules})
