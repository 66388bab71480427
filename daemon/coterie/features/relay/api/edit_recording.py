"""Records the changes that a job makes through the API, so that they start no workflows.

The outcome of an edit is not known in advance. Pollers therefore wait while an edit is pending, and the relay compares
the state before and after it.
"""

import re
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote

import httpx
import structlog
import trio

from coterie.actions.runner.service.http import Response
from coterie.cluster.repository_records import (
    EDIT_PENDING,
    EDIT_UNLISTED,
    RELEASES,
    build_commit_edit_key,
    build_job_push_key,
    build_release_edit_key,
    build_release_version,
)
from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.git.ref_names import BRANCH
from coterie.features.relay.ref_rules import RefRules
from coterie.forge.client.responses import ApiError, ApiResponse
from coterie.forge.events.activities import (
    compute_fingerprints,
    describe_pull_request,
    describe_release,
    list_pull_request_activities,
)
from coterie.forge.repositories.forge_queries import Document, fetch_pull_request, list_pull_requests, list_releases
from coterie.source.git.changes import NULL_SHA
from coterie_protocols.errors import UserError

RECORD_S_MAX: Final = 30.0
_PULL_REQUEST: Final = re.compile(r"/(?:pulls|issues)/(\d{1,18})(?:/(?:labels|assignees|requested_reviewers).*)?")
_REVIEW: Final = re.compile(r"/pulls/(\d{1,18})/(?:reviews|comments).*")
"""GitHub removes a review's author from the requested reviewers, and Gitea adds them."""
_LABEL_OR_MILESTONE: Final = re.compile(r"/(labels|milestones)/([^/]+)")
_RELEASE: Final = re.compile(r"/releases(?:/(\d{1,18}))?")

Forward = Callable[[], Awaitable[Response]]

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class EditRecorder:
    """The recorder of one job's edits. Its methods may raise UserError before the edit is made."""

    rules: RefRules

    async def forward(self, path: str, fields: Mapping[str, Any], forward: Forward) -> Response:
        """Make a write to `path` within the repository by calling `forward`, and record its effects."""
        api, name = self.rules.create_api(), self.rules.grant.repository.full_name
        if match := _RELEASE.fullmatch(path):
            return await self._edit_release(int(match[1] or 0), fields.get("tag_name"), forward)
        affected: list[Document | None] = []
        if match := _PULL_REQUEST.fullmatch(path) or _REVIEW.fullmatch(path):
            affected.append(await fetch_pull_request(api, name, int(match[1])))  # None if the number is an issue's
        elif match := _LABEL_OR_MILESTONE.fullmatch(path):
            pulls = await list_pull_requests(api, name) or ()
            affected += (pull for pull in pulls if _has_item(pull, *match.groups()))
        return await self._edit_pull_requests([pull for pull in affected if pull], forward)

    async def commit(self, branch: str, send: Callable[[], Awaitable[ApiResponse]]) -> ApiResponse:
        """Make a commit on a branch by calling `send`, and record it.

        Its ID is not known in advance, so it is announced by its parent. The announcement stays if the outcome is open.
        """
        grant, ref = self.rules.grant, BRANCH + branch
        await grant.require_no_loop()
        announcement = build_commit_edit_key(ref, secrets.token_hex(4))
        async with self._suspend_ref(ref):
            await grant.record_edit(announcement, await self._read_head(branch))
            try:
                response = await send()
            except ApiError as error:
                if httpx.codes.is_client_error(error.status):
                    await _finish(lambda: grant.record_edit(announcement, ""))
                raise
            with response.read() as document:
                commit = document["commit"]
                update = RefUpdate(ref, commit["parents"][0]["sha"] if commit["parents"] else "", commit["sha"])

            async def record() -> None:
                await grant.record_push(update)
                await grant.record_edit(announcement, "")

            await _finish(record)
            return response

    async def _read_head(self, branch: str) -> str:
        """Return the commit of a branch, or NULL_SHA if it does not exist, as in an empty repository."""
        path = f"/repos/{self.rules.grant.repository.full_name}/branches/{quote(branch)}"
        try:
            with (await self.rules.create_api().get(path)).read() as document:
                return str(document["commit"].get("sha") or document["commit"]["id"])
        except ApiError as error:
            if error.status != httpx.codes.NOT_FOUND:
                raise
        return NULL_SHA

    @asynccontextmanager
    async def _suspend_ref(self, ref: str) -> AsyncGenerator[None]:
        """Make pollers wait with `ref` until the context exits."""
        key = build_job_push_key(ref, secrets.token_hex(4))
        await self.rules.grant.record_edit(key, EDIT_PENDING)
        try:
            yield
        finally:
            await _finish(lambda: self.rules.grant.record_edit(key, ""))

    async def _edit_pull_requests(self, pulls: Sequence[Document], forward: Forward) -> Response:
        grant, api, nonce = self.rules.grant, self.rules.create_api(), secrets.token_hex(4)
        by_key = {f"{int(pull['number'])}/{nonce}": pull for pull in pulls}

        async def record() -> None:
            for key, before in by_key.items():
                after = await fetch_pull_request(api, grant.repository.full_name, int(before["number"])) or before
                activities = list_pull_request_activities(describe_pull_request(before), after)
                changes = (compute_fingerprints(item, after) for item in activities if item.action != "synchronize")
                await grant.record_edit(key, " ".join(sorted(set[str]().union(*changes))))

        for key in by_key:
            await grant.record_edit(key, EDIT_PENDING)
        try:
            return await forward()
        finally:
            await _finish(record)

    async def _edit_release(self, release_id: int, tag: object, forward: Forward) -> Response:
        """Create, edit or delete the release that has the ID or, if it is new, the tag."""
        grant, api = self.rules.grant, self.rules.create_api()

        async def read_releases() -> list[Document]:
            releases = await list_releases(api, grant.repository.full_name) or ()  # Gitea ignores the case of a tag
            return [
                item for item in releases if item["id"] == release_id or item["tag_name"].lower() == str(tag).lower()
            ]

        async def record() -> None:
            if httpx.codes.is_success(status) and not found:
                await grant.record_edit(announcement, EDIT_UNLISTED)
            before, after = (
                {int(item["id"]): describe_release(item) for item in items} for items in (found, await read_releases())
            )
            for id_ in before.keys() | after.keys():
                old, new = (build_release_version(id_, states.get(id_, "")) for states in (before, after))
                if old != new:
                    await grant.record_push(RefUpdate(RELEASES, old, new))
            if before != after or httpx.codes.is_client_error(status) or (found and httpx.codes.is_success(status)):
                await grant.record_edit(announcement, "")

        found, status = await read_releases(), 0
        # The release's commit may be a fork's, so it must start nothing even if its outcome is never recorded.
        name = str(tag or (found[0]["tag_name"] if found else ""))
        announcement = build_release_edit_key(name, secrets.token_hex(4))
        async with self._suspend_ref(RELEASES):
            await grant.record_edit(announcement, EDIT_PENDING)
            try:
                response = await forward()
                status = response.status
                return response
            finally:
                await _finish(record)


def _has_item(pull: Document, collection: str, reference: str) -> bool:
    """Return whether an open pull request has a label or milestone. Routes refer to one by name, ID or number."""
    items = (pull.get("labels") or []) if collection == "labels" else [pull.get("milestone") or {}]
    references = {str(item.get(key)).lower() for item in items for key in ("id", "number", "name", "title")}
    return pull["state"] == "open" and not references.isdisjoint((reference.lower(), reference.lstrip("+0")))


async def _finish(record: Callable[[], Awaitable[None]]) -> None:
    """Record the outcome of an edit, even if the job has disconnected."""
    with trio.CancelScope(deadline=trio.current_time() + RECORD_S_MAX, shield=True):
        try:
            await record()
        except UserError as error:
            log.warning("cannot record the outcome of a job's edit", reason=error.message)
