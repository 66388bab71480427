"""Reduces the forge's answers, which show what the credential's owner may see, to what the job may see.

Counts and page links still include what is removed. Gitea shows a pending review's summary to every reader, and thus
to jobs.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from coterie.actions.runner.service.http import Response
from coterie.features.relay.api.api_routes import RouteKind
from coterie.features.relay.api.issue_rules import get_item_scope
from coterie.features.relay.grant import RelayError
from coterie.features.relay.ref_rules import RefRules
from coterie.features.relay.upstream import read_body
from coterie.forge.public_fields import select_public_fields
from coterie_protocols.workflow.authority.token_permissions import has_permission

_OWN_EVENTS: Final = frozenset(
    """
    assigned assignees auto_merge_disabled auto_merge_enabled auto_rebase_enabled auto_squash_enabled base_ref_changed
    base_ref_force_pushed change_issue_ref change_target_branch change_title close closed code comment commented
    commit-commented committed convert_to_draft delete_branch demilestoned deployed dismiss_review head_ref_deleted
    head_ref_force_pushed head_ref_restored label labeled line-commented lock locked mentioned merge_pull merged
    milestone milestoned pin pinned pull_cancel_scheduled_merge pull_push pull_scheduled_merge ready_for_review renamed
    reopen reopened review review_dismissed review_request review_request_removed review_requested reviewed subscribed
    unassigned unlabeled unlock unlocked unpin unpinned unsubscribed added_to_merge_queue removed_from_merge_queue
    added_deadline modified_deadline removed_deadline
    """.split()  # noqa: SIM905
)
"""The timeline events of GitHub and Gitea that describe only the issue itself."""
_PARENT: Final = re.compile(r"(/releases/\d+)/assets.*|(/pulls/\d+/reviews/\d+)/comments")
_PULL_COMMENT: Final = re.compile(r"/pulls?/\d+#")
_UPLOAD_PATH: Final = re.compile(r"/repos/[^/]+/[^/]+/releases/\d+/assets.*")
_ASSET: Final = re.compile(r"/releases/assets/(\d{1,18})")


@dataclass(frozen=True, slots=True)
class AnswerFilter:
    """The view of one job. Its methods raise RelayError with status 404 for an item that the job may not see."""

    rules: RefRules
    uploads_url: str = ""
    """Where the job uploads a release's assets, if it would not reach the relay at the forge's own address."""

    async def require_visible_parent(self, path: str) -> None:
        """Deny reading the assets of a draft release and the comments of a pending review. May raise ApiError."""
        api, prefix = self.rules.create_api(), f"/repos/{self.rules.grant.repository.full_name}"
        kind: RouteKind = "release" if path.startswith("/releases") else "review"
        if self._may_see_unpublished(kind):
            return
        if parent := _PARENT.fullmatch(path):
            self._require(self._is_visible(kind, (await api.get(prefix + (parent[1] or parent[2]))).json_object()))
        elif asset := _ASSET.fullmatch(path):
            drafts = await api.list_all(
                f"{prefix}/releases", lambda item: [file["id"] for file in item["assets"]] if item.get("draft") else []
            )
            self._require(not any(int(asset[1]) in ids for ids in drafts))

    async def apply(self, kind: RouteKind, response: Response) -> Response:
        """Return a forwarded response without what the job may not see. Only JSON can contain any of that."""
        if kind == "content" or "json" not in response.headers.get("content-type", "json"):
            return response
        data = await read_body(response)
        if not data.strip():
            return Response(response.status, response.headers, data)
        try:
            document = json.loads(data)
            if response.status < 300:
                document = self._select(kind, document)
            body = json.dumps(select_public_fields(document, self.rules.grant.repository.full_name, self._adapt))
        except (ValueError, RecursionError):
            status = response.status if response.status >= 400 else 502
            raise RelayError(f"the forge answered with status {response.status} and no JSON", status) from None
        return Response(response.status, response.headers, body.encode())

    def _select(self, kind: RouteKind, document: object) -> object:
        if isinstance(document, list):
            return [item for item in document if not isinstance(item, dict) or self._is_visible(kind, item)]
        self._require(not isinstance(document, dict) or self._is_visible(kind, document))
        return document

    def _is_visible(self, kind: RouteKind, item: Mapping[str, Any]) -> bool:
        if kind in ("release", "review"):
            is_unpublished = item.get("draft") or str(item.get("state")).upper() == "PENDING"
            return not is_unpublished or self._may_see_unpublished(kind)
        if kind == "associated":  # a fork shares its commits with its parent, which may be private
            base = (item.get("base") or {}).get("repo") or {}
            return self._is_own(base.get("full_name")) or base.get("private") is False
        unreadable = self.rules.grant.unreadable_items
        if kind == "events":
            return self._is_own_event(item) and not (
                "issue" in item and get_item_scope(item["issue"] or {}) == unreadable
            )
        if kind == "comments":
            is_on_pull = item.get("pull_request_url") or _PULL_COMMENT.search(str(item.get("html_url")))
            return unreadable != ("pull-requests" if is_on_pull else "issues")
        if kind == "issue":
            return get_item_scope(item) != unreadable
        return kind != "linked" or self._is_readable_issue(item)

    def _may_see_unpublished(self, kind: RouteKind) -> bool:
        scope = "contents" if kind == "release" else "pull-requests"
        return has_permission(self.rules.grant.permissions, scope, "write")

    def _is_own_event(self, event: Mapping[str, Any]) -> bool:
        """Return whether an event has a known type, and refers to no other repository."""
        source, name = event.get("source") or {}, event.get("event") or event.get("type")
        if issue := event.get("ref_issue") or event.get("dependent_issue") or source.get("issue"):
            return self._is_readable_issue(issue)
        if name == "commit_ref":  # Gitea names the commit's repository only in the link that is the event's body
            link = re.match(r'<a href="[^"]*?/([^/"]+/[^/"]+)/commit/[0-9a-f]+"', str(event.get("body")))
            return link is not None and self._is_own(link[1])
        if url := event.get("commit_url"):
            return self._is_own_url(url) and (name == "referenced" or name in _OWN_EVENTS)
        return name in _OWN_EVENTS and self._is_visible("review", event)

    def _is_readable_issue(self, issue: Mapping[str, Any]) -> bool:
        repository = issue.get("repository") or {}
        is_own = self._is_own(repository.get("full_name")) or self._is_own_url(issue.get("repository_url"))
        return is_own and get_item_scope(issue) != self.rules.grant.unreadable_items

    def _is_own_url(self, url: object) -> bool:
        return self._is_own("/".join(str(url).partition("/repos/")[2].split("/")[:2]))

    def _is_own(self, full_name: object) -> bool:
        return str(full_name).lower() == self.rules.grant.repository.full_name.lower()

    def _adapt(self, value: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the fields of an object that depend on the job."""
        if "login" in value:  # only the route for a collaborator's permission has them
            return {key: value[key] for key in ("permissions", "role_name") if key in value}
        if "full_name" in value and isinstance(rights := value.get("permissions"), dict):  # the credential owner's
            can_write = has_permission(self.rules.grant.permissions, "contents", "write")
            kept = ("pull", "triage", "push") if can_write and self._is_own(value["full_name"]) else ("pull",)
            return {"permissions": {name: held and name in kept for name, held in rights.items()}}
        if self.uploads_url and (upload := _UPLOAD_PATH.search(str(value.get("upload_url")))):
            return {"upload_url": self.uploads_url + upload[0]}
        return {}

    @staticmethod
    def _require(is_visible: bool) -> None:
        if not is_visible:
            raise RelayError("Not Found", 404)
