"""A model of one repository on a forge. It keeps the true history, and answers from replicas that lag behind it."""

import hashlib
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from email.utils import formatdate
from itertools import pairwise
from random import Random
from typing import Any, Final, Literal

import httpx
import trio

from coterie.source.git.changes import NULL_SHA
from coterie.system.wall_clock import format_rfc3339

URL: Final = "https://forge.test/acme/app"
MAIN: Final = "refs/heads/main"
FORK: Final = "fork"
"""The `branch` of a pull request from a fork."""
RETRY_AFTER_S: Final = 5
EPOCH_S: Final = 1_750_000_000
"""The time at which the simulation starts, by the clock that dates the changes."""
BOB: Final = {"id": 2, "login": "bob"}
_REPOSITORY: Final = {"id": 7, "full_name": "acme/app", "default_branch": "main", "private": True}

Document = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Outage:
    """Makes a `share` of the requests of one machine, or by default of all machines, fail with `status`.

    With a `path`, only the API's resources under it fail.
    """

    status: Literal[404, 429, 500]
    from_s: float
    to_s: float
    machine: str = ""
    share: float = 1.0
    path: str = ""


@dataclass(frozen=True, slots=True)
class PullRequest:
    branch: str
    head: str
    is_open: bool = True
    comments: tuple[Document, ...] = ()


@dataclass(frozen=True, slots=True)
class Release:
    tag: str
    is_draft: bool = False


@dataclass(frozen=True, slots=True)
class Revision:
    """The whole repository from `at_s` on."""

    at_s: float
    refs: Mapping[str, str]
    pulls: Mapping[int, PullRequest]
    releases: Mapping[int, Release] = field(default_factory=dict[int, Release])


@dataclass(frozen=True, slots=True)
class Change:
    """The new commit of a ref, pull request or release. It is empty after a deletion, closure or withdrawal."""

    at_s: float
    commit: str


class ModelForge:
    """The repository starts with one commit on MAIN. Each answer is up to `lag_s` old."""

    def __init__(self, kind: str, now: Callable[[], float], chance: Random) -> None:
        self.kind, self.lag_s = kind, 0.0
        self.outages: list[Outage] = []
        self.parents: dict[str, tuple[str, ...]] = {}
        self.names: dict[str, str] = {}
        """A short name for each commit, in the order of their creation."""
        self.fork_commits: set[str] = set()
        self.is_actions_enabled = False
        self._was_switched = False
        self.actions_commits: set[str] = set()
        """The pushed commits that the forge's own Actions have run."""
        self.job_commits: set[str] = set()
        """The commits that only a job has pushed. They need no run."""
        self.actions_runs: dict[str, Document] = {}
        """The run that the forge lists for a commit."""
        self.on_change: Callable[[Document], None] = lambda payload: None
        self.on_permission_read: Callable[[str], None] = lambda machine: None
        self.responses: list[Document] = []
        """The reactions and replies that members have posted."""
        self._now, self._chance = now, chance
        first = self.commit()
        self.history: dict[str, list[Change]] = {MAIN: [Change(0.0, first)]}
        """The changes of each ref, of each pull request as `pull/NUMBER`, and of each release as `release/ID`."""
        self._revisions = [Revision(0.0, {MAIN: first}, {})]

    @property
    def newest(self) -> Revision:
        return self._revisions[-1]

    # -- users ----------------------------------------------------------------------------------------------------

    def commit(self, *parents: str) -> str:
        name = f"v{len(self.names)}"
        commit = hashlib.sha256(name.encode()).hexdigest()[:40]
        self.parents[commit], self.names[commit] = parents, name
        return commit

    def push(self, ref: str = MAIN, commit: str = "") -> str:
        """Move or create a ref, by default with a new commit, and return its commit."""
        refs = self.newest.refs
        commit = commit or self.commit(refs.get(ref, refs[MAIN]))
        if refs.get(ref) != commit:
            self._move(ref, commit)
        return commit

    def delete(self, ref: str) -> None:
        """Delete a branch, which closes its pull requests."""
        self._move(ref, "")

    def _move(self, ref: str, commit: str) -> None:
        before = self.newest.refs.get(ref, NULL_SHA)
        self.actions_commits |= {commit} if self.is_actions_enabled else set()
        refs = {name: value for name, value in {**self.newest.refs, ref: commit}.items() if value}
        self._revisions.append(replace(self.newest, at_s=self._now(), refs=refs))
        self.history.setdefault(ref, []).append(Change(self._now(), commit))
        for number, pull in self.newest.pulls.items():
            if pull.is_open and pull.branch == ref:
                self.set_pull_request(number, ref, is_open=bool(commit))
        self._announce({"ref": ref, "before": before, "after": commit or NULL_SHA})

    def set_pull_request(self, number: int, branch: str, *, is_open: bool = True, head: str = "") -> None:
        """Open, update, close or reopen a pull request. Only one from a fork needs a `head`."""
        head = head or (self.newest.refs[branch] if is_open else self.newest.pulls[number].head)
        self.fork_commits |= {head} if branch == FORK else set()
        pulls = {**self.newest.pulls, number: PullRequest(branch, head, is_open)}
        self._revisions.append(replace(self.newest, at_s=self._now(), pulls=pulls))
        self.history.setdefault(f"pull/{number}", []).append(Change(self._now(), head if is_open else ""))
        self._announce({"number": number})

    def comment(self, number: int, body: str, wall_ms: int, user: Document = BOB) -> None:
        """Write a comment, by default as Bob, who has write access."""
        pull, at = self.newest.pulls[number], format_rfc3339(wall_ms // 1000 * 1000)
        id_ = 1 + sum(len(other.comments) for other in self.newest.pulls.values())
        comment = {"id": id_, "body": body, "user": user, "issue_url": f"/{number}", "created_at": at, "updated_at": at}
        pulls = {**self.newest.pulls, number: replace(pull, comments=(*pull.comments, comment))}
        self._revisions.append(replace(self.newest, at_s=self._now(), pulls=pulls))

    def set_release(self, id_: int, *, is_draft: bool = False) -> None:
        """Publish a release, which tags MAIN the first time, or turn it back into a draft."""
        tag = f"refs/tags/r{id_}"
        commit = self.push(tag, self.newest.refs.get(tag, self.newest.refs[MAIN]))
        releases = {**self.newest.releases, id_: Release(f"r{id_}", is_draft)}
        self._revisions.append(replace(self.newest, at_s=self._now(), releases=releases))
        self.history.setdefault(f"release/{id_}", []).append(Change(self._now(), "" if is_draft else commit))
        self._announce({"release": {"id": id_}})

    def delete_release(self, id_: int) -> None:
        releases = {key: release for key, release in self.newest.releases.items() if key != id_}
        self._revisions.append(replace(self.newest, at_s=self._now(), releases=releases))
        self.history[f"release/{id_}"].append(Change(self._now(), ""))
        self._announce({"release": {"id": id_}})

    def _announce(self, payload: Document) -> None:
        self.on_change({**payload, "repository": _REPOSITORY, "sender": {"login": "ada"}})

    # -- members --------------------------------------------------------------------------------------------------

    async def read(self, machine: str, path: str = "") -> Revision | int:
        """Return what a replica answers to one request: its view of the repository, or the status of an error."""
        await trio.sleep(self._chance.uniform(0.005, 0.05))
        now = self._now()
        for outage in self.outages:
            is_due = outage.from_s <= now < outage.to_s and outage.machine in ("", machine)
            if is_due and path.startswith(outage.path) and self._chance.random() < outage.share:
                return outage.status
        at_s = max(0.0, now - self.lag_s * self._chance.choice((0.0, self._chance.random(), 1.0)))
        return next(revision for revision in reversed(self._revisions) if revision.at_s <= at_s)

    async def handle_request(self, machine: str, request: httpx.Request) -> httpx.Response:
        """Answer a request to the API."""
        path = re.sub(r"^(/api/v[13])?(/repos/acme/\w+)?", "", request.url.path)
        if path == "/version":
            return httpx.Response(404 if self.kind == "github" else 200, json={"version": "1.24.0"})
        revision = await self.read(machine, path)
        if isinstance(revision, int):
            return httpx.Response(revision, headers={"retry-after": str(RETRY_AFTER_S)})
        if request.method == "POST" and path.startswith("/statuses/"):
            return httpx.Response(422)
        if request.method == "POST" and path.startswith("/issues/"):
            self.responses.append(json.loads(request.content))
            return httpx.Response(201, json={})
        if path.endswith("/permission"):
            self.on_permission_read(machine)
            return httpx.Response(200, json={"permission": "write", "user": BOB})
        if request.method == "PUT":
            self.is_actions_enabled = path.endswith("/enable")
            self._was_switched = True
            return httpx.Response(204)
        document = self._build_document(path, request.url.params, revision)
        headers = {"date": formatdate(EPOCH_S + self._now(), usegmt=True)} if path == "/repos/search" else {}
        return httpx.Response(404) if document is None else httpx.Response(200, json=document, headers=headers)

    def _find_change_time(self, revision: Revision, read: Callable[[Revision], object]) -> str:
        """Return when a part of the repository last changed in a replica's view, in whole seconds."""
        changes = (
            new for old, new in pairwise(self._revisions) if new.at_s <= revision.at_s and read(old) != read(new)
        )
        return format_rfc3339(int(EPOCH_S + max((item.at_s for item in changes), default=0)) * 1000)

    def _list_for_owner(self, path: str, params: Mapping[str, str], revision: Revision) -> object:
        """Show each kind of change only where Gitea does. A release and its tag are not pushed, but made in the web."""
        if path == "/repos/search":
            at = self._find_change_time(revision, lambda item: _select_refs(item, is_of_release=False))
            published = sum(not release.is_draft for release in revision.releases.values())
            return {"data": [{**_REPOSITORY, "updated_at": at, "release_counter": published}]}
        if path == "/repos/issues/search":
            at = self._find_change_time(revision, lambda item: item.pulls)
            is_listed = revision.pulls and at[:19] >= params["since"][:19]
            return [{"repository": _REPOSITORY, "updated_at": at}] if is_listed else []
        at = self._find_change_time(revision, lambda item: _select_refs(item, is_of_release=True))
        return [{"repo_id": _REPOSITORY["id"], "created": at}]

    def _build_document(self, path: str, params: Mapping[str, str], revision: Revision) -> object:
        pulls = {number: _describe(number, pull) for number, pull in revision.pulls.items()}
        match path.split("/")[1:]:
            case [] | ["repositories", "7"]:
                return _REPOSITORY
            case ["api", "graphql"]:
                node = {
                    "databaseId": 7,
                    "nameWithOwner": _REPOSITORY["full_name"],
                    "isPrivate": True,
                    "isArchived": False,
                }
                return {"data": {"r0": {**node, "defaultBranchRef": {"name": "main"}, "pushedAt": revision.at_s}}}
            case ["orgs", "acme"]:
                return {"id": 1}
            case ["repos", "search"] | ["repos", "issues", "search"] | ["orgs", "acme", "activities", "feeds"]:
                return self._list_for_owner(path, params, revision)
            case ["pulls"]:
                return [pull for pull in pulls.values() if pull["state"] == params["state"]]
            case ["pulls", number]:
                return pulls.get(int(number))
            case ["issues", "comments"]:
                return [comment for pull in revision.pulls.values() for comment in pull.comments]
            case ["releases"]:
                releases = sorted(revision.releases.items(), reverse=True)
                return [{"id": id_, "tag_name": item.tag, "draft": item.is_draft} for id_, item in releases]
            case ["activity"]:
                return [_log_push(params["ref"], change) for change in reversed(self.history[params["ref"]])]
            case ["activities", "feeds"]:
                pushes = ((ref, change) for ref, changes in self.history.items() for change in reversed(changes))
                return [_log_push(ref, change) for ref, change in pushes]
            case ["environments"]:
                return {"environments": []}
            case ["actions", "workflows"] if not self.is_actions_enabled and not self._was_switched:
                return {"workflows": []}
            case ["actions", "workflows"]:
                state = "active" if self.is_actions_enabled else "disabled_manually"
                return {"workflows": [{"path": ".github/workflows/production.yml", "state": state}]}
            case ["actions", "permissions"]:
                return {"enabled": True}
            case ["actions", *_, "runs"]:
                return {
                    "workflow_runs": [self.actions_runs[commit]]
                    if (commit := params.get("head_sha")) in self.actions_runs
                    else []
                }
            case ["branches" | "rules" | "branch_protections" | "teams", *_]:
                return []
            case ["issues", _, "timeline"]:
                return []
            case ["users", _] | ["repos", "bob", "app", *_]:  # the fork is private
                return None
            case _:
                raise AssertionError(f"the model forge does not serve {path}")


def _select_refs(revision: Revision, *, is_of_release: bool) -> dict[str, str]:
    return {ref: commit for ref, commit in revision.refs.items() if ref.startswith("refs/tags/r") == is_of_release}


def _describe(number: int, pull: PullRequest) -> Document:
    origin = {**_REPOSITORY, "id": 8, "full_name": "bob/app"} if pull.branch == FORK else _REPOSITORY
    return {
        "number": number,
        "state": "open" if pull.is_open else "closed",
        "user": {"login": "ada"},
        **({"comments": len(pull.comments)} if pull.comments else {}),
        "head": {"ref": pull.branch.removeprefix("refs/heads/"), "sha": pull.head, "repo": origin},
        "base": {"ref": "main", "repo": _REPOSITORY},
    }


def _log_push(ref: str, change: Change) -> Document:
    """Return an entry of the activity log with the keys of both GitHub and Gitea."""
    return {
        "after": change.commit or NULL_SHA,
        "actor": {"login": "ada"},
        "ref_name": ref,
        "op_type": "commit_repo" if change.commit else "delete_branch",
        "content": f'{{"HeadCommit":{{"Sha1":"{change.commit}"}}}}',
        "act_user": {"login": "ada"},
    }
