"""The permission that a token needs for each of GitHub's REST routes.

Source: docs.github.com, "Permissions required for fine-grained personal access tokens".
"""

import re

NOT_ACCESSIBLE = "Resource not accessible by personal access token"
_SCOPES = {
    "actions/permissions.*|actions/runners.*|branches/.+/protection.*": "administration",
    "actions/variables": "actions_variables",
    "environments/[^/]+/variables": "environments",
    "actions/.*|environments.*": "actions",
    "statuses/.*|commits/.+/statuses": "statuses",
    "check-runs.*|commits/.+/check-runs": "checks",
    "pulls.*|issues/.*": "pull_requests",
    "activity|branches.*|comments/.*|commits/.*|contents/.*|git/.*|releases.*": "contents",
}


def find_permission(method: str, path: str) -> tuple[str, str]:
    """Return the scope and the level that a request needs. Every token can read metadata."""
    route, level = (
        "/".join(path.split("/")[4:]) if path.startswith("/repos/") else "",
        "read" if method == "GET" else "write",
    )
    if route.startswith("rulesets") and level == "write":
        return "administration", level
    return next(((scope, level) for key, scope in _SCOPES.items() if re.fullmatch(key, route)), ("metadata", "read"))
