"""Builds the `pull_request` and `pull_request_target` events for the activities of a pull request."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from coterie.forge.client.api import GitHubApi
from coterie.forge.events.activities import Activity
from coterie.forge.events.events import RepositoryEvent
from coterie.forge.events.merges import has_commit, is_contained, list_changed_paths, merge_pull_request
from coterie.forge.events.pushes import BRANCH, Refs, read_commit
from coterie.forge.events.reasons import ANY
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie.forge.repositories.forge_queries import Document
from coterie_protocols.errors import TryLater
from coterie_protocols.formats.commit_ids import is_commit_id
from coterie_protocols.workflow.events.trigger_filters import find_skip_marker, get_string_at
from coterie_protocols.workflow.model import Json


@dataclass(frozen=True, slots=True)
class PullRequestEvents:
    """The builder for one repository, whose branches and tags are `refs`."""

    workflows: CommitWorkflows
    api: GitHubApi
    refs: Refs

    async def build(self, pull_request: Document, activities: Sequence[Activity]) -> tuple[list[RepositoryEvent], bool]:
        """Return the events, and whether they have to wait because of merge conflicts. May raise UserError."""
        git, subscription, number = self.workflows.git, self.workflows.subscription, int(pull_request["number"])
        head, base_ref = await self._fetch_head(number, pull_request), BRANCH + str(pull_request["base"]["ref"])
        base, was_merged = self.refs[base_ref], is_merged(pull_request)
        if was_merged:
            ref, commit = base_ref, await self._require_commit(number, self.get_merge_commit(pull_request))
            base = await git.query_line("rev-parse", "--verify", "-q", f"{commit}^") or base
        else:
            ref, merge = f"refs/pull/{number}/merge", await merge_pull_request(git, number, base, head)
            if merge is None and pull_request["state"] == "open":
                return [], True
            commit = merge or head
        document = _normalize(pull_request, commit, base)
        causers = {"opened": document.get("user"), "closed": document.get("merged_by")}  # it names no others
        changed = await list_changed_paths(git, base, head)
        message = get_string_at(await read_commit(git, head), "message")
        marker = pull_request["state"] == "open" and find_skip_marker(message)
        is_fork, default = is_from_fork(pull_request) and not was_merged, self.refs.get(subscription.default_ref)
        events: list[RepositoryEvent] = []
        for action, detail, extra in activities:
            payload: dict[str, Json] = {"action": action, "number": number, "pull_request": document, **extra}
            subject = f"{number}/{action}/{head}/{detail}".rstrip("/")
            event = RepositoryEvent("pull_request", subject, ref, commit, "", payload, changed, number, is_fork)
            event = event.caused_by(causers.get(action))
            if marker:
                self.workflows.reasons.decline(event, ANY, f"the commit message contains {marker}")
            else:
                events.append(event)
            if default is not None and subscription.allows(subscription.default_ref):
                events.append(
                    replace(
                        event, name="pull_request_target", ref=subscription.default_ref, commit=default, is_fork=False
                    )
                )
        return events, False

    async def restore_head(self, pull_request: Document) -> Document:
        """Return a pull request with the head that it had when it was closed. May raise UserError.

        Gitea and Forgejo report the current tip of the branch, to which its owner can still push. A merged pull request
        needs no approval, so its head must have nothing that was not merged.
        """
        if not self.api.host.dialect.moves_closed_heads or pull_request["state"] == "open":
            return pull_request
        git, number = self.workflows.git, int(pull_request["number"])
        await self._fetch_refs(number)
        head = await git.query_line("rev-parse", "--verify", "-q", f"refs/pull/{number}/head")
        if is_merged(pull_request):
            merge = await self._require_commit(number, self.get_merge_commit(pull_request))
            head = head if head and await is_contained(git, number, head, merge) else merge
        return {**pull_request, "head": {**pull_request["head"], "sha": head}} if head else pull_request

    def get_merge_commit(self, pull_request: Document) -> str:
        """Return the commit with which a pull request was merged, or else the head of its base branch."""
        merge = pull_request.get("merge_commit_sha") if is_merged(pull_request) else None
        return parse_commit_id(merge or self.refs[BRANCH + str(pull_request["base"]["ref"])])

    async def _fetch_refs(self, number: int) -> None:
        await self.workflows.subscription.fetch([f"+refs/pull/{number}/*:refs/pull/{number}/*"])

    async def _fetch_head(self, number: int, pull_request: Document) -> str:
        """Fetch a pull request's head commit and return it. Only GitHub also publishes a merge commit."""
        has_merge_ref = self.api.host.dialect.has_merge_refs and pull_request["state"] == "open"
        head = parse_commit_id(pull_request["head"]["sha"])
        if has_merge_ref or not await has_commit(self.workflows.git, head):
            await self._fetch_refs(number)
        return await self._require_commit(number, head)

    async def _require_commit(self, number: int, value: object) -> str:
        commit = parse_commit_id(value)
        if not await has_commit(self.workflows.git, commit):
            raise TryLater(f"the forge does not serve the commit {commit[:7]} of pull request #{number} yet")
        return commit


def parse_commit_id(value: object) -> str:
    """Return a commit ID from the forge. Anything else must not reach Git's command line."""
    if not isinstance(value, str) or not is_commit_id(value):
        raise ValueError(f"invalid commit ID {value!r:.80}")
    return value


def is_merged(pull_request: Document) -> bool:
    return bool(pull_request.get("merged") or pull_request.get("merged_at"))


def is_from_fork(pull_request: Document) -> bool:
    """Return whether the head is outside the repository's own branches.

    That includes a deleted fork, and Gitea's AGit flow, with which anyone who can read pushes to `refs/for/`.
    """
    head, base = pull_request["head"], pull_request["base"]
    is_agit = (get_head_branch(pull_request) or "refs/").startswith("refs/")
    return is_agit or not head.get("repo") or head["repo"]["id"] != base["repo"]["id"]


def get_head_branch(pull_request: Document) -> str:
    """Gitea gives the pull request's ref for a deleted branch and for AGit. Only the former has a name in `label`."""
    head = pull_request["head"]
    ref = str(head["ref"] or "")
    is_deleted = pull_request["state"] != "open" and ref == f"refs/pull/{pull_request['number']}/head"
    label = str(head.get("label") or "")
    return label if is_deleted and label and ":" not in label else ref  # GitHub's label is OWNER:BRANCH


def _normalize(pull_request: Document, merge: str, base: str) -> dict[str, Json]:
    """Return a pull request as GitHub's webhooks describe it, with the commits that the run uses."""
    head = {**pull_request["head"], "ref": get_head_branch(pull_request)}
    if is_from_fork(pull_request) and head.get("repo") and head["repo"]["id"] == pull_request["base"]["repo"]["id"]:
        head["repo"] = None  # workflows and secrets recognize a fork by its repository
    return {
        **pull_request,
        "merged": is_merged(pull_request),
        "merge_commit_sha": merge,
        "head": head,
        "base": {**pull_request["base"], "sha": base},
    }
