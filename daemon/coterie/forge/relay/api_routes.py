"""The API routes that a job may call with the repository's credential, and the permission that each one needs.

Paths are relative to `/repos/OWNER/NAME`. Anything that is not listed is denied. The list omits settings, hooks, keys,
collaborators, merges and the routes that build commits from raw trees, whose content the relay cannot check.
"""

import re
from dataclasses import dataclass
from typing import Final, Literal

from coterie_protocols.workflow.token_permissions import Permissions, has_permission

RouteKind = Literal["plain", "file", "ref", "pull", "issue", "review", "release", "asset", "status"]
"""Selects the additional checks of a write. See `api_relay.py`."""

_ISSUES: Final = ("issues", "pull-requests")
"""Pull requests share the routes of issues. For writes, `issue_rules.py` requires the scope that fits the item."""
_REST: Final = "(?:/.+)?"


@dataclass(frozen=True, slots=True)
class ApiRoute:
    """A route. It needs one of `scopes`, or no permission if `scopes` is empty."""

    methods: str
    pattern: str
    scopes: tuple[str, ...]
    kind: RouteKind = "plain"

    @property
    def level(self) -> str:
        return "read" if self.methods.startswith("GET") else "write"

    def is_allowed(self, permissions: Permissions) -> bool:
        return not self.scopes or any(has_permission(permissions, scope, self.level) for scope in self.scopes)


ROUTES: Final = (
    ApiRoute("GET HEAD", "|/languages|/topics|/tags|/contributors", ()),
    ApiRoute("GET HEAD", r"/commits/.+/status(?:es)?|/statuses/.+", ("statuses", "contents")),
    ApiRoute("GET HEAD", rf"/check-(?:runs|suites){_REST}|/commits/.+/check-(?:runs|suites)", ("checks",)),
    ApiRoute("GET HEAD", r"/branches(?:/(?!.*/protection(?:/|$)).+)?", ("contents",)),
    ApiRoute("GET HEAD", rf"/(?:commits|compare|contents|git|readme|releases|tags|raw|media){_REST}", ("contents",)),
    ApiRoute("GET HEAD", rf"/(?:archive|tarball|zipball){_REST}", ("contents",)),
    ApiRoute("GET HEAD", rf"/pulls{_REST}", ("pull-requests",)),
    ApiRoute("GET HEAD", rf"/(?:issues|labels|milestones|assignees){_REST}", _ISSUES),
    ApiRoute("GET HEAD", rf"/deployments{_REST}", ("deployments",)),
    ApiRoute("PUT POST DELETE", "/contents/.+", ("contents",), "file"),
    ApiRoute("POST", "/git/refs", ("contents",), "ref"),
    ApiRoute("PATCH DELETE", "/git/refs/.+", ("contents",), "ref"),
    ApiRoute("POST", "/releases/generate-notes", ("contents",)),
    ApiRoute("POST PATCH", r"/releases(?:/\d+)?", ("contents",), "release"),
    ApiRoute("POST", r"/releases/\d+/assets", ("contents",), "asset"),
    ApiRoute("PATCH DELETE", r"/releases/\d+|/releases(?:/\d+)?/assets/\d+", ("contents",)),
    ApiRoute("POST", "/pulls", ("pull-requests",), "pull"),
    ApiRoute("PATCH", r"/pulls/\d+", ("pull-requests",)),
    ApiRoute("POST", r"/pulls/\d+/reviews", ("pull-requests",), "review"),
    ApiRoute("POST DELETE", r"/pulls/\d+/requested_reviewers", ("pull-requests",)),
    ApiRoute("POST PATCH DELETE", r"/pulls/\d+/comments(?:/\d+/replies)?|/pulls/comments/\d+", ("pull-requests",)),
    ApiRoute("POST", "/issues", ("issues",)),
    ApiRoute("PATCH", r"/issues/\d+", _ISSUES, "issue"),
    ApiRoute("POST PUT DELETE", r"/issues/\d+/(?:comments|assignees|reactions|labels(?:/.+)?)", _ISSUES, "issue"),
    ApiRoute("POST PATCH DELETE", r"/issues/comments/\d+(?:/reactions)?", _ISSUES, "issue"),
    ApiRoute("POST PATCH DELETE", "/(?:labels|milestones)(?:/[^/]+)?", _ISSUES),
    ApiRoute("POST", "/statuses/[0-9a-f]+", ("statuses",), "status"),
    ApiRoute("POST PATCH", r"/check-runs(?:/\d+)?", ("checks",), "status"),
    ApiRoute("POST", r"/deployments/\d+/statuses", ("deployments",)),
)


def find_route(method: str, path: str) -> ApiRoute | None:
    """Return the first route that matches a request."""
    candidates = (route for route in ROUTES if method in route.methods.split())
    return next((route for route in candidates if re.fullmatch(route.pattern, path, re.ASCII)), None)
