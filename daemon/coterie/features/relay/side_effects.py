"""Denies the writes to which Gitea and Forgejo react with a change that pollers could not tell from a person's.

`forge/events/job_effects.py` recognizes the side effects that follow from a job's recorded pushes.
"""

import secrets
from collections.abc import Sequence
from functools import partial
from typing import Final
from urllib.parse import quote

import trio

from coterie.cluster.repository_records import build_tag_push_key
from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.git.push_checks import Quarantine
from coterie.features.relay.git.ref_names import BRANCH, TAG
from coterie.features.relay.grant import RelayError
from coterie.features.relay.protection import fetch_optional, has_auto_merge, list_open_pull_requests
from coterie.features.relay.ref_rules import RefRules
from coterie.forge.events.pull_request_events import get_head_branch, is_from_fork
from coterie.forge.events.pushers import PusherFinder
from coterie.forge.repositories.forge_queries import Document
from coterie.source.git.changes import NULL_SHA

TAG_WAIT_S_MAX: Final = 3.0
"""The whole wait is spent on a tag that is too old for the activity log."""


async def reject_release_changes(rules: RefRules, updates: Sequence[RefUpdate]) -> None:
    """Deny a push that would publish a draft, or turn a release into one. Raise RelayError or ApiError."""
    host, full_name = rules.grant.host, rules.grant.repository.full_name
    if host is None or not host.dialect.ties_releases_to_tags:
        return
    api = rules.create_api()
    for update in (update for update in updates if update.ref.startswith(TAG)):
        tag = update.ref.removeprefix(TAG)
        # The forge finds the release, because it ignores the case of the tag by rules of its own.
        fetch = partial(api.get, f"/repos/{full_name}/releases/tags/{quote(tag, safe='')}")
        if (response := await fetch_optional(api, full_name, fetch, (403, 404))) is None:
            continue
        is_draft = response.json_object().get("draft")
        if update.new and is_draft:
            raise RelayError(f"pushing the tag {tag} would publish its draft release; publish it through the API first")
        if not update.new and not is_draft:
            raise RelayError(
                f"deleting the tag {tag} would turn its release into a draft; delete the release first, or move the "
                "tag with --force"
            )


async def announce_tags(rules: RefRules, updates: Sequence[RefUpdate]) -> None:
    """Tell pollers that a push may still publish drafts. Raise UserError on failure.

    The forge processes a push from a queue, so a job can create a draft after `reject_release_changes` has looked.
    """
    if rules.grant.host is not None and rules.grant.host.dialect.ties_releases_to_tags:
        for update in (update for update in updates if update.new and update.ref.startswith(TAG)):
            key = build_tag_push_key(update.ref.removeprefix(TAG), secrets.token_hex(4))
            await rules.grant.record_edit(key, update.new)


async def reject_empty_pull_request(rules: RefRules, base: str, head: str) -> None:
    """Deny a base branch that contains the commit `head`. Raise RelayError or GitFailed.

    The forge may mark such a pull request as merged. GitHub rejects it by itself.
    """
    if rules.grant.host is None or not rules.grant.host.dialect.detects_manual_merges:
        return
    async with rules.open_copy() as copy:
        tip, commit = await copy.read_ref(BRANCH + base), await copy.find_commit(head)
        if tip and commit and not await copy.run_git("rev-list", "--max-count=1", commit, "--not", tip):
            raise RelayError(f"No commits between {base} and {head[:7]}", 422)  # actions look for GitHub's wording


async def reject_retargeted_merge(rules: RefRules, number: int) -> None:
    """Deny a new base for a pull request that the forge would then merge into it. Raise RelayError or ApiError."""
    host, full_name = rules.grant.host, rules.grant.repository.full_name
    if host and host.dialect.keeps_auto_merge and await has_auto_merge(rules.create_api(), full_name, number):
        raise RelayError(f"pull request #{number} is set to merge automatically; to change its base, cancel that first")


async def check_reopening(rules: RefRules, number: int, fields: Document) -> Document:
    """Return the fields to forward for an edit of an issue or pull request. Raise RelayError or ApiError.

    A closed pull request keeps its auto-merge, and a job may have pushed to its branch since.
    """
    host, full_name = rules.grant.host, rules.grant.repository.full_name
    if host is None or not host.dialect.keeps_auto_merge or fields.get("state") in (None, "closed"):
        return fields
    api = rules.create_api()
    item = (await api.get(f"/repos/{full_name}/issues/{number}")).json_object()
    if not item.get("pull_request") or not await has_auto_merge(api, full_name, number):
        return fields
    if item.get("state") != "open":
        raise RelayError(f"pull request #{number} is set to merge automatically, so only a person can reopen it")
    return {key: value for key, value in fields.items() if key != "state"}  # the job could close it in the meantime


async def reject_emptying_push(rules: RefRules, updates: Sequence[RefUpdate], copy: Quarantine) -> None:
    """Deny a push after which the forge would mark a pull request as merged, because its base has all its commits.

    Raise RelayError, ApiError or GitFailed.
    """
    host, full_name = rules.grant.host, rules.grant.repository.full_name
    if host is None or not host.dialect.detects_manual_merges:
        return
    moves = [await copy.peel(update) for update in updates if update.new and update.ref.startswith(BRANCH)]
    resets = {item.ref: item.new for item in moves if item.old and await copy.is_on_branch_or_tag(item.new)}
    api = rules.create_api()
    if not resets or not (await api.get(f"/repos/{full_name}")).json_object().get("autodetect_manual_merge"):
        return
    for pull in await list_open_pull_requests(api, full_name):
        head = "" if pull["state"] != "open" or is_from_fork(pull) else resets.get(BRANCH + get_head_branch(pull), "")
        if head and await copy.has_update(RefUpdate(BRANCH + pull["base"]["ref"], "", head)):
            raise RelayError(
                f"this push leaves no commits in pull request #{pull['number']}, so the forge would mark it as merged; "
                "close the pull request first, or delete its branch"
            )


async def wait_for_tag(rules: RefRules, tag: str, commit: str) -> None:
    """Wait until the forge has processed the push of a tag, which publishes any draft for it. May raise ApiError."""
    if rules.grant.host is not None and rules.grant.host.dialect.ties_releases_to_tags:
        deadline = trio.current_time() + TAG_WAIT_S_MAX
        finder = PusherFinder(rules.create_api(), rules.grant.repository.full_name, {}, deadline)
        await finder.find(TAG + tag, NULL_SHA, commit)
