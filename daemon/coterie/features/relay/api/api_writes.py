"""Checks a job's API writes, and builds the fields that the forge receives from the checked values.

A forge resolves names by rules of its own, and knows refs that the relay does not, such as those of forks. It therefore
gets commit IDs and plain names, never the job's text.
A release's `target_commitish` thus shows a commit ID, although a draft follows its branch until it is published.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote

from coterie.cluster.repository_records import OPENED_PULL
from coterie.features.relay.api.api_routes import RouteKind
from coterie.features.relay.api.imitation import reject_reserved_comment, reject_reserved_name
from coterie.features.relay.api.issue_rules import authorize_issue_write
from coterie.features.relay.dependabot_rules import deny_to_dependabot
from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.git.push_checks import Quarantine
from coterie.features.relay.git.ref_names import (
    BRANCH,
    TAG,
    find_own_branch,
    is_plain_name,
    is_valid_ref,
    require_plain_name,
    resembles_commit,
)
from coterie.features.relay.grant import OWN_TOKEN_HINT, RelayError
from coterie.features.relay.ref_rules import WORKFLOWS_DENIED, RefRules
from coterie.features.relay.side_effects import (
    check_reopening,
    reject_empty_pull_request,
    reject_retargeted_merge,
    wait_for_tag,
)
from coterie_protocols.dialects import WORKFLOW_DIRS
from coterie_protocols.workflow.events.trigger_filters import get_string_at

Fields = Mapping[str, Any]

PARENTS_MAX: Final = 8
_REVIEW_EVENTS: Final = ("", "COMMENT", "REQUEST_CHANGES", "PENDING")
_FILE_KEYS: Final = ("message", "content", "sha", "dates", "signoff")


@dataclass(frozen=True, slots=True)
class WriteChecker:
    """The checks of one job's writes. Its methods raise RelayError, GitFailed or UserError to deny one."""

    rules: RefRules

    async def check(self, kind: RouteKind, method: str, path: str, fields: Fields) -> Fields:
        """Return the fields to forward to `path` within the repository."""
        match kind:
            case "file":
                return await self._check_file(path.removeprefix("/contents/"), fields)
            case "ref":
                return await self._check_ref(method, path, fields)
            case "commit":
                return await self._check_commit(fields)
            case "release":
                return await self._check_release(path, fields)
            case "pull":
                return await (self._check_pull_request(fields) if method == "POST" else self._check_edit(path, fields))
            case "review":
                return _check_review(fields)
            case "status":
                stored = await self._fetch(path) if path.startswith("/check-runs/") else {}  # POST can edit too
                for name in (_get_text(fields, "context"), _get_text(fields, "name"), _get_text(stored, "name")):
                    reject_reserved_name(name)
            case "issue":
                if ref := _get_text(fields, "ref"):  # Gitea links an issue to a branch or tag
                    require_plain_name(ref.removeprefix(TAG if ref.startswith(TAG) else BRANCH), "ref")
                if path != "/issues":
                    await authorize_issue_write(self.rules, path, fields)
                if (number := path.removeprefix("/issues/")).isdecimal():
                    return await check_reopening(self.rules, int(number), fields)
            case _:
                pass
        return fields

    async def _fetch(self, path: str) -> Fields:
        return (
            await self.rules.create_api().get(f"/repos/{self.rules.grant.repository.full_name}{path}")
        ).json_object()

    async def _check_file(self, file: str, fields: Fields) -> Fields:
        if any(fields.get(key) for key in ("from_path", "new_branch", "force_push")):
            raise RelayError("the job's token can only create, update or delete a file on an existing branch")
        normalized = "".join(f"{part.strip().lower()}/" for part in file.split("/") if part.strip())
        if any(normalized.startswith(f"{name}/") or f"{name}/".startswith(normalized) for name in WORKFLOW_DIRS):
            raise RelayError(WORKFLOWS_DENIED)
        branch = _get_text(fields, "branch").removeprefix(BRANCH) or self.rules.grant.repository.default_branch
        await self.rules.require_unprotected(RefUpdate(BRANCH + require_plain_name(branch, "branch"), "-", "-"))
        # The default message has the path, and `signoff` appends a name and an address.
        people = {key: _read_person(fields, key) for key in ("author", "committer") if fields.get(key)}
        signatures = [f"{person.get('name', '')} <{person.get('email', '')}>" for person in people.values()]
        await self.rules.check_messages("\n".join((file, _get_text(fields, "message"), *signatures)))
        return {**{key: fields[key] for key in _FILE_KEYS if key in fields}, **people, "branch": branch}

    async def _check_ref(self, method: str, path: str, fields: Fields) -> Fields:
        ref = _get_text(fields, "ref") if method == "POST" else path.removeprefix("/git/")
        if not is_valid_ref(ref):
            raise RelayError(f"invalid ref {ref[:200]!r}", 422)
        require_plain_name(ref.split("/", 2)[-1], "ref")
        async with self.rules.open_copy() as copy:
            new = "" if method == "DELETE" else await self._require_own_commit(copy, _get_text(fields, "sha"))
            await self.rules.authorize([RefUpdate(ref, await copy.read_ref(ref), new)], copy)
        if method == "POST":
            return {"ref": ref, "sha": new}
        return {"sha": new, "force": _get_flag(fields, "force", False)} if new else {}

    async def _check_commit(self, fields: Fields) -> Fields:
        parents = fields.get("parents") or []
        if (
            not isinstance(parents, list)
            or len(parents) > PARENTS_MAX
            or not all(isinstance(item, str) for item in parents)
        ):
            raise RelayError(f"`parents` must be a list of at most {PARENTS_MAX} commit IDs", 422)
        async with self.rules.open_copy() as copy:
            return {**fields, "parents": [await self._require_own_commit(copy, parent) for parent in parents]}

    async def _require_own_commit(self, copy: Quarantine, name: str) -> str:
        """Like `_require_commit`, but also accept a commit that the job has built, and add it to `copy`."""
        if name not in self.rules.grant.created_commits:
            return await _require_commit(copy, name)
        await self.rules.fetch(copy, name)
        return name

    async def _check_release(self, path: str, fields: Fields) -> Fields:
        """Check the tag that the forge creates if it is missing, which even an unrelated edit can cause.

        An edit keeps the stored value of each field that it omits.
        """
        stored = {} if path == "/releases" else await self._fetch(path)
        is_draft = _get_flag(fields, "draft", bool(stored.get("draft")))
        checked = {key: value for key, value in fields.items() if key not in ("tag_name", "target_commitish")}
        given_tag, given_target = _get_text(fields, "tag_name"), _get_text(fields, "target_commitish")
        tag = given_tag or _get_text(stored, "tag_name")
        if not given_tag and not given_target and (is_draft or not tag):
            return checked
        if tag:
            checked["tag_name"] = require_plain_name(tag, "tag")
        target = given_target or _get_text(stored, "target_commitish") or self.rules.grant.repository.default_branch
        async with self.rules.open_copy() as copy:
            if tag and await copy.read_ref(TAG + tag):
                # The forge uses the stored target if the tag is deleted in the meantime.
                is_safe = not given_target and await _is_safe_target(copy, target)
                # Without a target, Gitea cannot create another spelling of the tag. See `release_creation.py`.
                is_safe |= not stored and not is_draft and self.rules.create_api().host.dialect.reuses_deleted_releases
                pinned = "" if is_safe else await _require_commit(copy, TAG + tag)
                if is_draft and (tag != stored.get("tag_name") or not stored.get("draft")):
                    await wait_for_tag(self.rules, tag, await copy.find_commit(TAG + tag))
            else:
                pinned = await _require_commit(copy, target)
                check = self.rules.check if is_draft else self.rules.authorize  # a draft has no tag yet
                await check([RefUpdate(TAG + (tag or "untagged"), "", pinned)], copy)
                # A draft follows its branch until it is published.
                branch = target.removeprefix(BRANCH)
                if is_draft and not resembles_commit(branch) and await copy.read_ref(BRANCH + branch):
                    pinned = target if is_plain_name(branch) and "/" not in branch else BRANCH + branch
        return {**checked, "target_commitish": pinned} if pinned else checked

    async def _check_pull_request(self, fields: Fields) -> Fields:
        grant, name = self.rules.grant, self.rules.grant.repository.full_name
        branch, head_repository = find_own_branch(_get_text(fields, "head"), name), _get_text(fields, "head_repo")
        if branch is None or head_repository.lower() not in ("", name.lower(), name.lower().partition("/")[2]):
            raise RelayError(f"the job's token can open pull requests only from branches of {name}, not from forks")
        if fields.get("issue"):  # GitHub turns that issue into the pull request
            grant.require("issues", "write")
        checked = {key: value for key, value in self._check_base(fields).items() if key != "head_repo"}
        checked["head"] = branch = require_plain_name(branch.removeprefix(BRANCH), "branch")
        with (await self.rules.create_api().get(f"/repos/{name}/branches/{quote(branch)}")).read() as document:
            head = document["commit"].get("sha") or document["commit"]["id"]
        await reject_empty_pull_request(self.rules, _get_text(checked, "base"), head)
        await grant.record_push(RefUpdate(OPENED_PULL + branch, "", head))
        return checked

    async def _check_edit(self, path: str, fields: Fields) -> Fields:
        checked, number = self._check_base(fields), int(path.rpartition("/")[2])
        if base := _get_text(checked, "base"):
            stored = await self._fetch(path)
            if base != get_string_at(stored, "base", "ref"):
                deny_to_dependabot(self.rules.grant, "change the base of a pull request")
                await reject_retargeted_merge(self.rules, number)
                await reject_empty_pull_request(self.rules, base, get_string_at(stored, "head", "sha"))
        return await check_reopening(self.rules, number, checked)

    def _check_base(self, fields: Fields) -> Fields:
        if not (base := _get_text(fields, "base")):
            return {key: value for key, value in fields.items() if key != "base"}
        branch = find_own_branch(base, self.rules.grant.repository.full_name) or base
        return {**fields, "base": require_plain_name(branch.removeprefix(BRANCH), "branch")}


def _check_review(fields: Fields) -> Fields:
    event, comments = _get_text(fields, "event").upper(), fields.get("comments")
    if event not in _REVIEW_EVENTS:
        raise RelayError(
            f"the job's token cannot approve pull requests; use COMMENT or REQUEST_CHANGES, or {OWN_TOKEN_HINT}"
        )
    for item in (fields, *(comments if isinstance(comments, list) else ())):
        for key, text in item.items() if isinstance(item, Mapping) else ():
            if key.lower() == "body":
                reject_reserved_comment(str(text))
    return {**fields, "event": event} if event else {key: value for key, value in fields.items() if key != "event"}


async def _require_commit(copy: Quarantine, name: str) -> str:
    """Return the commit that `name` refers to. The copy also has those of forks, which a ref would make trusted."""
    if (commit := await copy.find_commit(name)) and await copy.is_on_branch_or_tag(commit):
        return commit
    raise RelayError(f"{name[:200]!r} is not a commit on one of the repository's branches or tags", 422)


async def _is_safe_target(copy: Quarantine, target: str) -> bool:
    """Return whether a release's target cannot mean a fork's commit, even after its branch is deleted."""
    name = target.removeprefix(BRANCH)
    return is_plain_name(name) and not resembles_commit(name) and bool(await copy.read_ref(BRANCH + name))


def _get_text(fields: Fields, key: str) -> str:
    value = fields.get(key) or ""
    if not isinstance(value, str):
        raise RelayError(f"`{key}` must be a string", 422)
    return value.strip()


def _read_person(fields: Fields, key: str) -> dict[str, str]:
    """Return a commit's author or committer. Other keys are dropped, because Gitea would accept `Name` for `name`."""
    if not isinstance(person := fields[key], dict):
        raise RelayError(f"`{key}` must be an object", 422)
    return {name: _get_text(person, name) for name in ("name", "email", "date") if name in person}


def _get_flag(fields: Fields, key: str, default: bool) -> bool:
    value = fields.get(key)
    if not isinstance(value, bool | None):
        raise RelayError(f"`{key}` must be true or false", 422)
    return default if value is None else value
