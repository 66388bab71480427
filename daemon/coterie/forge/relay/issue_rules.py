"""The rules for the routes that issues and pull requests share, and for comments."""

import re
from collections.abc import Mapping
from typing import Any, Final

from coterie.forge.relay.grant import RelayError
from coterie.forge.relay.imitation import MARKER_PREFIX, RESERVED_COMMENT, reject_reserved_comment
from coterie.forge.relay.ref_rules import RefRules

_TARGET: Final = re.compile(r"/issues/(?:(\d+)|comments/(\d+))(/.*)?")


async def authorize_issue_write(rules: RefRules, path: str, fields: Mapping[str, Any]) -> None:
    """Require the permission for the kind of item that `path` names. Raise RelayError or ApiError on failure."""
    target = _TARGET.fullmatch(path)
    assert target is not None, "the route matches only issues and comments"
    number, comment_id, subresource = target.groups()
    api, prefix = rules.create_api(), f"/repos/{rules.grant.repository.full_name}/issues"
    if comment_id or subresource == "/comments":
        reject_reserved_comment(str(fields.get("body")))
    if comment_id:
        with (await api.get(f"{prefix}/comments/{comment_id}")).read() as comment:
            if not subresource and MARKER_PREFIX in (comment.get("body") or ""):
                raise RelayError(RESERVED_COMMENT)
            number = str(int((comment.get("pull_request_url") or comment["issue_url"]).rpartition("/")[2]))
    issue = (await api.get(f"{prefix}/{number}")).json_object()
    rules.grant.require("pull-requests" if issue.get("pull_request") else "issues", "write")
