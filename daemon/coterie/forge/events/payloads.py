"""Completes an event's payload with what the forge's own webhook would have: the repository, the sender and URLs.

Source: docs.github.com, "Webhook events and payloads".
"""

import re
from dataclasses import replace
from typing import Final
from urllib.parse import quote

from coterie.cluster.runs.submission import TITLE_CHARS_MAX
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.events.events import RepositoryEvent
from coterie.forge.public_fields import RELATED_REPOSITORIES, select_public_fields
from coterie.forge.repositories.forge_queries import Document
from coterie.forge.repositories.git import GitRepository
from coterie.forge.repositories.subscription import Subscription
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.planning.static_contexts import build_user_payload

_DESCRIBED_EVENTS: Final = ("pull_request", "pull_request_target", "release")
"""The events whose payloads are documents of the forge."""
_DIFF_COUNTS: Final = {"changed_files": "file", "additions": "insertion", "deletions": "deletion"}


async def complete_event(subscription: Subscription, git: GitRepository, event: RepositoryEvent) -> RepositoryEvent:
    """Return the event with a complete payload, as far as the forge shows it. May raise UserError."""
    if event.payload.keys().isdisjoint(("head_commit", "pull_request")):
        subject = await git.query_line("log", "--max-count=1", "--format=%s", event.commit, "--") or ""
        event = replace(event, title=subject[:TITLE_CHARS_MAX])
    if subscription.api is None:
        return event
    full_name = subscription.repository.full_name
    payload, url = dict(event.payload), f"{subscription.api.host.web}/{full_name}"
    if event.name in _DESCRIBED_EVENTS:
        payload = select_public_fields(payload, full_name)
    if document := await subscription.describe():
        fields = select_public_fields(document, str(document.get("full_name")))
        fields = {key: value for key, value in fields.items() if key not in (*RELATED_REPOSITORIES, "organization")}
        owner = fields.get("owner") or {}
        payload["repository"] = {**fields, "owner": {**owner, "name": owner.get("login")}}
        if event.name == "create":
            payload["description"] = fields.get("description")
        if owner.get("type") == "Organization":
            payload["organization"] = owner
    if event.actor and not event.requester and event.name not in ("", "workflow_dispatch"):  # those are not accounts
        payload["sender"] = await describe_sender(subscription.api, event)
    if event.name == "push":
        payload |= _link_push(payload, url)
    if isinstance(pull_request := payload.get("pull_request"), dict):
        payload["pull_request"] = {**await _measure_pull_request(git, pull_request), **pull_request}
    return replace(event, payload=payload)


async def describe_sender(api: GitHubApi, event: RepositoryEvent) -> dict[str, Json]:
    """Return the public profile of an event's actor, as far as the token can read it. May raise ApiError."""
    account: Document = {}
    try:
        account = (await api.get(f"/users/{quote(event.actor, safe='')}")).json_object()
    except ApiError as error:
        if not is_denied(error):
            raise
    public: dict[str, Json] = select_public_fields({"login": event.actor, **account}, "")
    return build_user_payload(event.actor) | public


def _link_push(payload: Document, url: str) -> dict[str, Json]:
    def link(commit: Document) -> dict[str, Json]:
        return {**commit, "url": f"{url}/commit/{commit['id']}"}

    before, after = payload["before"], payload["after"]
    return {
        "compare": f"{url}/commit/{after[:12]}"
        if before == NULL_SHA
        else f"{url}/compare/{before[:12]}...{after[:12]}",
        "commits": [link(commit) for commit in payload["commits"]],
        "head_commit": link(payload["head_commit"]),
    }


async def _measure_pull_request(git: GitRepository, pull_request: Document) -> dict[str, Json]:
    """Return the counts that a list of pull requests omits."""
    base, head = (get_string_at(pull_request, side, "sha") for side in ("base", "head"))
    commits = await git.query_line("rev-list", "--count", head, f"^{base}", "--")
    summary = await git.query_line("diff", "--shortstat", "--no-ext-diff", f"{base}...{head}", "--") or ""
    counts = {key: re.search(rf"(\d+) {word}", summary) for key, word in _DIFF_COUNTS.items()}
    return {"commits": int(commits or 0), **{key: int(match[1]) if match else 0 for key, match in counts.items()}}
