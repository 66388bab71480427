"""Completes an event's payload with what the forge's own webhook would have: the repository, the sender and URLs.

Source: docs.github.com, "Webhook events and payloads". The forge describes a repository as the token's owner sees it,
so only the fields of the webhook are copied.
"""

import re
from dataclasses import replace
from typing import Final
from urllib.parse import quote

from coterie.forge.api import GitHubApi
from coterie.forge.repositories.events import RepositoryEvent
from coterie.forge.repositories.forge_queries import Document
from coterie.forge.repositories.git import GitRepository
from coterie.forge.repositories.subscription import Subscription
from coterie.forge.responses import ApiError, is_denied
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.static_contexts import build_user_payload
from coterie_protocols.workflow.trigger_filters import get_string_at

_REPOSITORY_KEY: Final = re.compile(
    r"\w+_(?:url|at|count)|has_\w+|id|node_id|url|name|full_name|private|visibility|description|fork|homepage|size"
    r"|language|license|topics|archived|disabled|forks|open_issues|watchers|default_branch|allow_forking|is_template"
    r"|web_commit_signoff_required"
)
_PRIVATE_KEYS: Final = ("original_url", "mirror_url")
"""They may contain the credentials of an import."""
_ACCOUNT_KEY: Final = re.compile(r"\w+_url|url|login|id|node_id|gravatar_id|type|site_admin")
_DIFF_COUNTS: Final = {"changed_files": "file", "additions": "insertion", "deletions": "deletion"}


async def complete_event(subscription: Subscription, git: GitRepository, event: RepositoryEvent) -> RepositoryEvent:
    """Return the event with a complete payload, as far as the forge shows it. May raise UserError."""
    if subscription.api is None:
        return event
    payload, url = dict(event.payload), f"{subscription.api.host.web}/{subscription.repository.full_name}"
    if document := await subscription.describe():
        owner = _select_account(document.get("owner") or {})
        fields = {key: value for key, value in document.items() if _REPOSITORY_KEY.fullmatch(key)}
        fields |= {key: None for key in _PRIVATE_KEYS if key in fields}
        payload["repository"] = {**fields, "owner": {"name": owner.get("login"), **owner}}
        if event.name == "create":
            payload["description"] = fields.get("description")
        if owner.get("type") == "Organization":
            payload["organization"] = owner
    if event.actor and not event.requester and event.name not in ("", "workflow_dispatch"):  # those are not accounts
        payload["sender"] = await _describe_sender(subscription.api, event)
    if event.name == "push":
        payload |= _link_push(payload, url)
    if isinstance(pull_request := payload.get("pull_request"), dict):
        payload["pull_request"] = {**await _measure_pull_request(git, pull_request), **pull_request}
    return replace(event, payload=payload)


def _select_account(account: Document) -> dict[str, Json]:
    return {key: value for key, value in account.items() if _ACCOUNT_KEY.fullmatch(key)}


async def _describe_sender(api: GitHubApi, event: RepositoryEvent) -> dict[str, Json]:
    account: Document = {}
    try:
        if api.host.kind == "github":
            account = (await api.get(f"/users/{quote(event.actor, safe='')}")).json_object()
    except ApiError as error:
        if not is_denied(error):
            raise
    return build_user_payload(event.actor) | _select_account(account)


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
