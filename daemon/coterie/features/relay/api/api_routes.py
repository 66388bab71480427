"""The API routes that a job may call with the repository's credential, and the permission that each one needs.

Paths are relative to `/repos/OWNER/NAME`. Anything that is not listed is denied. The list omits settings, hooks, keys,
collaborators and merges. Raw trees and commits change nothing until a ref points to them, which is checked like a push.

The forge answers with everything that the credential's owner may see. A pattern therefore has wildcards only for the
names of refs, files and labels, and a new route needs a look at whether its answer can describe another repository.
"""

import re
from dataclasses import dataclass
from typing import Final, Literal

from coterie_protocols.workflow.authority.token_permissions import Permissions, has_permission

RouteKind = Literal[
    "plain",
    "file",
    "ref",
    "commit",
    "pull",
    "issue",
    "comments",
    "review",
    "release",
    "asset",
    "status",
    "content",
    "events",
    "linked",
    "lookup",
    "associated",
]
"""Selects the checks of a write (`api_writes.py`), and what is removed from an answer (`visibility.py`)."""

_ISSUES: Final = ("issues", "pull-requests")
"""Pull requests share the routes of issues. `issue_rules.py` requires the scope that fits the item."""
_PULLS: Final = ("pull-requests",)
_READ: Final = "GET HEAD"
_REF: Final = "[^:]+"
"""A branch, tag or commit. With a colon, it could name a fork."""
_FILE: Final = "(?:/.+)?"
_NUMBER: Final = "(?!0)[0-9]{1,18}"
"""What `\\d+` stands for in a pattern. A forge also accepts other spellings, which later checks could miss."""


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

    def matches(self, method: str, path: str) -> bool:
        return method in self.methods.split() and bool(re.fullmatch(self.pattern.replace(r"\d+", _NUMBER), path))

    def is_allowed(self, permissions: Permissions) -> bool:
        return not self.scopes or any(has_permission(permissions, scope, self.level) for scope in self.scopes)


ROUTES: Final = (
    ApiRoute(_READ, "|/languages|/topics|/tags|/contributors", ()),
    ApiRoute(_READ, rf"/commits/{_REF}/status(?:es)?|/statuses/{_REF}", ("statuses", "contents")),
    ApiRoute(_READ, rf"/commits/{_REF}/check-(?:runs|suites)", ("checks",)),
    ApiRoute(_READ, r"/check-runs/\d+(?:/annotations)?|/check-suites/\d+(?:/check-runs)?", ("checks",)),
    ApiRoute(_READ, rf"/commits/{_REF}/pulls?", _PULLS, "associated"),
    ApiRoute(_READ, rf"/branches(?:/(?!.*/protection(?:/|$)){_REF})?", ("contents",)),
    ApiRoute(_READ, rf"/commits(?:/{_REF})?|/(?:compare|tags)/{_REF}", ("contents",)),
    ApiRoute(_READ, rf"/git/(?:commits|notes|tags|ref)/{_REF}|/git/(?:refs|matching-refs)(?:/{_REF})?", ("contents",)),
    ApiRoute(_READ, rf"/git/(?:blobs|trees)/.+|/(?:contents|readme|raw|media){_FILE}", ("contents",), "content"),
    ApiRoute(_READ, rf"/(?:archive|tarball|zipball)(?:/{_REF})?|/releases/assets/\d+", ("contents",), "content"),
    ApiRoute(_READ, rf"/releases(?:/\d+|/latest|/tags/{_REF})?", ("contents",), "release"),
    ApiRoute(_READ, r"/releases/\d+/assets(?:/\d+)?", ("contents",)),
    ApiRoute(_READ, r"/pulls(?:/pinned|/\d+(?:\.diff|\.patch|/commits|/files|/merge|/requested_reviewers)?)?", _PULLS),
    ApiRoute(_READ, r"/pulls/(?:\d+/(?:reviews/\d+/)?comments|comments(?:/\d+(?:/reactions)?)?)", _PULLS),
    ApiRoute(_READ, r"/pulls/\d+/reviews(?:/\d+)?", _PULLS, "review"),
    ApiRoute(_READ, rf"/pulls/(?![-+0-9]+/|comments/)[^/:]+/{_REF}", _PULLS, "lookup"),  # Gitea's, by base and head
    ApiRoute(_READ, "/issues(?:/pinned)?", _ISSUES, "issue"),
    ApiRoute(_READ, "/issues/comments", _ISSUES, "comments"),
    ApiRoute(_READ, r"/issues/\d+/(?:comments|labels|assignees/[^/]+)", _ISSUES),
    ApiRoute(_READ, r"/issues/(?:comments/)?\d+(?:/reactions|/assets(?:/\d+)?)?", _ISSUES),
    ApiRoute(_READ, r"/issues/(?:\d+/(?:timeline|events)|events(?:/\d+)?)", _ISSUES, "events"),
    ApiRoute(_READ, r"/issues/\d+/(?:dependencies(?:/blocked_by|/blocking)?|blocks)", _ISSUES, "linked"),
    ApiRoute(_READ, r"/issues/\d+/(?:sub_issues|parent)", _ISSUES, "linked"),
    ApiRoute(_READ, r"/labels(?:/.+)?|/milestones(?:/[^/]+|/\d+/labels)?|/assignees(?:/[^/]+)?", _ISSUES),
    ApiRoute(_READ, r"/deployments(?:/\d+(?:/statuses(?:/\d+)?)?)?", ("deployments",)),
    ApiRoute(_READ, r"/collaborators/[^/]+/permission", ("contents",)),
    ApiRoute(_READ, r"/actions/(?:runs(?:/\d+(?:/jobs|/artifacts)?)?|workflows(?:/[^/]+(?:/runs)?)?)", ("actions",)),
    ApiRoute(_READ, r"/actions/artifacts/\d+/zip", ("actions",), "content"),
    ApiRoute("POST", "/git/(?:blobs|trees)", ("contents",)),
    ApiRoute("POST", "/git/commits", ("contents",), "commit"),
    ApiRoute("POST", "/commits/[0-9a-f]+/comments", ("contents",), "review"),
    ApiRoute("PUT POST DELETE", "/contents/.+", ("contents",), "file"),
    ApiRoute("POST", "/git/refs", ("contents",), "ref"),
    ApiRoute("PATCH DELETE", "/git/refs/.+", ("contents",), "ref"),
    ApiRoute("POST", "/releases/generate-notes", ("contents",)),
    ApiRoute("POST PATCH", r"/releases(?:/\d+)?", ("contents",), "release"),
    ApiRoute("POST", r"/releases/\d+/assets", ("contents",), "asset"),
    ApiRoute("PATCH DELETE", r"/releases/\d+|/releases(?:/\d+)?/assets/\d+", ("contents",)),
    ApiRoute("POST", "/pulls", ("pull-requests",), "pull"),
    ApiRoute("PATCH", r"/pulls/\d+", ("pull-requests",), "pull"),
    ApiRoute("POST", r"/pulls/\d+/reviews", ("pull-requests",), "review"),
    ApiRoute("POST DELETE", r"/pulls/\d+/requested_reviewers", ("pull-requests",)),
    ApiRoute("POST PATCH DELETE", r"/pulls/(?:\d+/comments(?:/\d+/replies)?|comments/\d+)", _PULLS, "review"),
    ApiRoute("POST", "/issues", ("issues",), "issue"),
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
    return next((route for route in ROUTES if route.matches(method, path)), None)
