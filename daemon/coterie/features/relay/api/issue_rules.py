"""The rules for the routes that issues and pull requests share, and for comments."""

import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import parse_qsl, urlencode

from coterie.actions.runner.service.http import HttpRequest
from coterie.features.relay.api.imitation import MARKER_PREFIX, RESERVED_COMMENT, reject_reserved_comment
from coterie.features.relay.grant import Grant, RelayError
from coterie.features.relay.ref_rules import RefRules

_TARGET: Final = re.compile(r"/issues/(?:(\d+)|comments/(\d+))(/.*)?")


async def authorize_issue_write(rules: RefRules, path: str, fields: Mapping[str, Any]) -> None:
    """Require the permission for the kind of item that `path` names. Raise RelayError or ApiError on failure."""
    target = _TARGET.fullmatch(path)
    assert target is not None, "the route matches only issues and comments"
    number, comment_id, subresource = target.groups()
    if comment_id or subresource == "/comments":
        reject_reserved_comment(str(fields.get("body")))
    if comment_id:
        number, body = await _fetch_comment(rules, comment_id)
        if not subresource and MARKER_PREFIX in body:
            raise RelayError(RESERVED_COMMENT)
    rules.grant.require(await _fetch_scope(rules, number), "write")


async def authorize_issue_read(rules: RefRules, path: str) -> None:
    """Like `authorize_issue_write`, for any path that a job reads. Lists are filtered by `visibility.py` instead."""
    if rules.grant.unreadable_items and (target := _TARGET.fullmatch(path)):
        number = target[1] or (await _fetch_comment(rules, target[2]))[0]
        rules.grant.require(await _fetch_scope(rules, number), "read")


def restrict_issue_list(grant: Grant, request: HttpRequest, path: str) -> HttpRequest:
    """Have Gitea list only the kind of item that the job may read. Raise RelayError if it asks for the other one.

    Gitea's list can search, and the number of matches would reveal the text of the items that are filtered out.
    """
    can_search = grant.host is not None and grant.host.dialect.searches_issue_lists
    if path != "/issues" or not grant.unreadable_items or not can_search:
        return request
    readable, other = ("pulls", "issues") if grant.unreadable_items == "issues" else ("issues", "pulls")
    if request.query.get("type") == other:
        grant.require(grant.unreadable_items, "read")
    parameters = [pair for pair in parse_qsl(request.raw_query, keep_blank_values=True) if pair[0] != "type"]
    return request.with_query(urlencode([*parameters, ("type", readable)]))


def get_item_scope(issue: Mapping[str, Any]) -> str:
    """Return the permission that covers an item from the routes of issues."""
    return "pull-requests" if issue.get("pull_request") else "issues"


async def _fetch_scope(rules: RefRules, number: str) -> str:
    response = await rules.create_api().get(f"/repos/{rules.grant.repository.full_name}/issues/{number}")
    return get_item_scope(response.json_object())


async def _fetch_comment(rules: RefRules, comment_id: str) -> tuple[str, str]:
    """Return the number of a comment's issue or pull request, and the comment's text."""
    response = await rules.create_api().get(f"/repos/{rules.grant.repository.full_name}/issues/comments/{comment_id}")
    with response.read() as comment:
        url = comment.get("pull_request_url") or comment["issue_url"]
        return str(int(url.rpartition("/")[2])), comment.get("body") or ""
