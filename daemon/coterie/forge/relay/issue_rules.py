"""The rules for the routes that issues and pull requests share, and for comments."""

import re
from collections.abc import Mapping
from typing import Any, Final

from coterie.forge.relay.grant import RelayError
from coterie.forge.relay.ref_rules import RefRules
from coterie.forge.reporting.senders import COMMENT_MARKER

_TARGET: Final = re.compile(r"/issues/(?:(\d+)|comments/(\d+))(/.*)?")
_MARKER_PREFIX: Final = COMMENT_MARKER.partition("{")[0].strip()
_RESERVED: Final = (
    f"the job's token cannot write or change comments that contain `{_MARKER_PREFIX}`, which are Coterie's"
)


async def authorize_issue_write(rules: RefRules, path: str, fields: Mapping[str, Any]) -> None:
    """Require the permission for the kind of item that `path` names. Raise RelayError or ApiError on failure.

    A job comments with the same account as Coterie, so only the marker distinguishes their comments.
    """
    target = _TARGET.fullmatch(path)
    assert target is not None, "the route matches only issues and comments"
    number, comment_id, subresource = target.groups()
    api, prefix = rules.create_api(), f"/repos/{rules.grant.repository.full_name}/issues"
    if (comment_id or subresource == "/comments") and _MARKER_PREFIX in str(fields.get("body")):
        raise RelayError(_RESERVED)
    if comment_id:
        with (await api.get(f"{prefix}/comments/{comment_id}")).read() as comment:
            if not subresource and _MARKER_PREFIX in (comment.get("body") or ""):
                raise RelayError(_RESERVED)
            number = str(int((comment.get("pull_request_url") or comment["issue_url"]).rpartition("/")[2]))
    issue = (await api.get(f"{prefix}/{number}")).json_object()
    rules.grant.require("pull-requests" if issue.get("pull_request") else "issues", "write")
