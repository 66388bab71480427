"""Determines who moved a ref. Git does not record that, and a commit's author is whatever its committer wrote."""

import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

import structlog
import trio

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ForgeUnreachable, RateLimited, is_denied
from coterie.forge.events.events import get_account_id
from coterie.forge.events.pushes import TAG
from coterie.forge.repositories.forge_queries import Document
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.clock.people import UNKNOWN_USER
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.model import Json

FORGE_ACTIONS_USERS: Final = frozenset({"github-actions[bot]", "gitea-actions", "forgejo-actions"})
"""The accounts of the jobs that a forge's own Actions run. What they do starts no workflows, there or here."""
WAIT_S_MAX: Final = 10.0
"""How long one sync waits for the forge to record its pushes. Gitea does so from a queue, within about two seconds."""
RETRY_S: Final = 0.25
PAGES_MAX: Final = 4
_HEAD_COMMIT: Final = re.compile(r'"HeadCommit":\{"Sha1":"([0-9a-f]+)"')

log = structlog.get_logger(__name__)


class RefUpdate(NamedTuple):
    """A ref and the commit that it was moved to, which is NULL_SHA if the ref was deleted."""

    ref: str
    after: str


class ReportedPush(NamedTuple):
    """The user who made an update, and the commit that the ref had before it."""

    login: str
    before: str
    user_id: str = ""


Pushers = Mapping[RefUpdate, ReportedPush]
"""The updates that webhooks have described."""


def read_webhook_pushers(payload: Document) -> Pushers:
    """Return the pusher that a webhook delivery names, if any."""
    # For an annotated tag, `after` is the tag object.
    after = get_string_at(payload, "head_commit", "id") or get_string_at(payload, "after")
    login = get_string_at(payload, "sender", "login")
    push = ReportedPush(login, get_string_at(payload, "before"), get_account_id(payload.get("sender")))
    return {RefUpdate(get_string_at(payload, "ref"), after): push} if after and login else {}


@dataclass(slots=True)
class PusherFinder:
    """Finds pushers in a forge's activity log, during one sync. `logins` are those that need no request."""

    api: GitHubApi
    full_name: str
    logins: dict[RefUpdate, str]
    ids: dict[str, str] = field(default_factory=dict[str, str], kw_only=True)
    """The ID behind each login. The token may be unable to read the user's profile."""
    _deadline: float = field(default_factory=lambda: trio.current_time() + WAIT_S_MAX)

    async def find_account(self, ref: str, before: str, after: str, seen_at: float = inf) -> dict[str, Json]:
        """Like `find`, but also return the user's ID."""
        login = await self.find(ref, before, after, seen_at)
        return {"login": login, "id": self.ids.get(login)}

    async def find(self, ref: str, before: str, after: str, seen_at: float = inf) -> str:
        """Return the login of the user who moved a ref, or UNKNOWN_USER. Raise ApiError on a temporary failure.

        `seen_at` is when a poll first saw the update. Without it, a backlog would wait again in every poll.
        """
        update = RefUpdate(ref, after)
        if update not in self.logins:
            try:
                deadline = min(self._deadline, seen_at + WAIT_S_MAX)
                self.logins[update] = await self._wait_for_entry(update, before, deadline) or UNKNOWN_USER
            except (RateLimited, ForgeUnreachable):
                raise
            except ApiError as error:
                log.info("cannot determine who pushed", repository=self.full_name, ref=ref, reason=error.message)
                self.logins[update] = UNKNOWN_USER
        return self.logins[update]

    async def find_in_timeline(self, number: int, head: str) -> Document:
        """Return the account that added `head` to a pull request, if the forge says so. May raise ApiError."""
        if not self.api.host.dialect.has_timeline_pushes:
            return {}
        try:
            with (await self.api.get(f"/repos/{self.full_name}/issues/{number}/timeline")).read() as document:
                pushes = [entry for entry in document or () if entry["type"] == "pull_push"]
                return dict(pushes[-1]["user"] or {}) if pushes and f'"{head}"]' in pushes[-1]["body"] else {}
        except ApiError as error:
            if not is_denied(error):
                raise
            return {}

    async def _wait_for_entry(self, update: RefUpdate, before: str, deadline: float) -> str:
        is_expected = self.api.host.dialect.logs_tag_pushes or not update.ref.startswith(TAG)
        while not (login := await self._search(update, before)):
            if not is_expected or trio.current_time() >= deadline:
                break
            await trio.sleep(RETRY_S)
        return login

    async def rewind_forge_jobs(self, ref: str, before: str, after: str) -> str:
        """Return where a ref was before the pushes of the forge's jobs that ended at `after`. May raise ApiError."""
        has_begun = False
        async with aclosing(self._iter_updates(ref)) as updates:
            async for commit, login in updates:
                has_begun |= commit == after
                if has_begun and (commit == before or login not in FORGE_ACTIONS_USERS):
                    return commit
        return before

    async def _search(self, update: RefUpdate, before: str) -> str:
        """Search back to the ref's previous update. An older entry for the same commit is someone else's push."""
        async with aclosing(self._iter_updates(update.ref)) as updates:
            async for commit, login in updates:
                if commit in (update.after, before):
                    return login if commit == update.after else ""
        return ""

    async def _iter_updates(self, ref: str) -> AsyncGenerator[tuple[str, str]]:
        """Yield the commit and the user of each recent update of a ref, newest first."""
        is_by_ref, base, pages_left = self.api.host.dialect.has_ref_activity, f"/repos/{self.full_name}", PAGES_MAX
        path, params = (f"{base}/activity", {"ref": ref}) if is_by_ref else (f"{base}/activities/feeds", {})
        async with aclosing(self.api.iter_pages(path, params)) as pages:
            async for page in pages:
                with page.read() as document:
                    entries = [dict(entry) for entry in document or ()]
                for entry in entries:
                    if after := get_string_at(entry, "after") if is_by_ref else _read_gitea_update(entry, ref):
                        key = "actor" if is_by_ref else "act_user"
                        login = get_string_at(entry, key, "login") or UNKNOWN_USER
                        self.ids[login] = get_account_id(entry.get(key))
                        yield after, login
                if not (pages_left := pages_left - 1):
                    break


def _read_gitea_update(entry: Document, ref: str) -> str:
    """Return the commit to which an entry of Gitea's feed moved `ref`, or an empty string."""
    if entry.get("ref_name") not in (ref, ref.split("/", 2)[-1]):
        return ""
    if entry.get("op_type") in ("delete_branch", "delete_tag", "mirror_sync_delete"):
        return NULL_SHA
    match = _HEAD_COMMIT.search(get_string_at(entry, "content"))
    return match[1] if match else ""
