"""What a relay has granted to one job."""

import base64
import binascii
import hmac
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

import trio

from coterie.actions.runner.service.http import HttpRequest, JobConnections
from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host
from coterie.forge.shared_actions import SharingRepositories
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.names import Cid, PeerId
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.authority.job_authority import JobAuthority
from coterie_protocols.workflow.authority.token_permissions import Permissions, has_permission
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.run_metadata import RunMetadata

CREATED_COMMITS_MAX: Final = 100
TAG_LOCK_S_MAX: Final = 300.0
TICKET_PARAMETER: Final = "coterie-ticket"
OWN_TOKEN_HINT: Final = (
    "give this step a token of your own, stored with `coterie secret set NAME` or, for Dependabot's runs, with "
    "`coterie secret set NAME --dependabot`"
)
MERGE_DENIED: Final = f"the job's token cannot merge pull requests or enable auto-merge; {OWN_TOKEN_HINT}"


class RelayError(Exception):
    """A request that the relay denies or cannot complete. The job sees the message."""

    def __init__(self, message: str, status: int = 403, *, retry_after_s: int = 0) -> None:
        super().__init__(message)
        self.status, self.retry_after_s = status, retry_after_s


@dataclass(slots=True)
class CreatedCommits:
    """The commits that a job has built through the API. They are on no branch yet, like those of a fork."""

    _ids: deque[str] = field(default_factory=lambda: deque(maxlen=CREATED_COMMITS_MAX))

    def add(self, commit: str) -> None:
        self._ids.append(commit)

    def __contains__(self, commit: str) -> bool:
        return commit in self._ids


@dataclass(frozen=True, slots=True)
class RelayedJob:
    """The attempt that a relay serves, which runs on `member`. The clock has confirmed the provenance in `git`."""

    member: PeerId
    run: Run
    task: TaskSpec
    claim: Cid
    submission: Submission
    git: RunMetadata
    authority: JobAuthority


async def _allow_push() -> None:
    pass


@dataclass(frozen=True, slots=True)
class Grant:
    """A job's access to its repository.

    `host` is None for a repository without a forge. `git_dir` is the repository itself if `url` is a path, and
    otherwise its mirror, which may be outdated or missing.
    """

    repository: Repository
    url: str
    git_dir: Path
    host: Host | None
    credential: Token | None
    permissions: Permissions
    job_token: str = field(repr=False)
    record_push: Callable[[RefUpdate], Awaitable[None]]
    """Records a change before it is made, so that it starts no workflows."""
    record_edit: Callable[[str, str], Awaitable[None]]
    """Records an edit whose outcome is not known in advance. See `record_job_edit`."""
    withdraw_push: Callable[[RefUpdate], Awaitable[None]]
    """Undoes `record_push` for a change that was certainly not made."""
    require_no_loop: Callable[[], Awaitable[None]] = _allow_push
    """Raises RelayError if a push would continue a loop. See `loops.py`."""
    spend_write: Callable[[], None] = lambda: None
    """Counts an API write, or raises RelayError if it would use the reserve for results. See `job_quota.py`."""
    job: RelayedJob | None = None
    is_supplied: bool = False
    """Whether the job's token is a secret that the server itself accepts. The relay then only records pushes."""
    reads_shared_actions: bool = False
    sharing: SharingRepositories | None = None
    is_dependabot: bool = False
    """Whether the job runs Dependabot's code. See `dependabot_rules.py`."""
    created_commits: CreatedCommits = field(default_factory=CreatedCommits)
    connections: JobConnections = field(default_factory=JobConnections)
    tag_lock: trio.Lock = field(default_factory=trio.Lock)
    """Shared by all jobs of the repository."""

    @asynccontextmanager
    async def lock_tags(self) -> AsyncGenerator[None]:
        """Keep other requests from writing releases and deleting tags. Raise RelayError if one takes too long.

        Whether the forge creates a release's tag depends on both, so they must not change after the check.
        """
        try:
            with trio.fail_after(TAG_LOCK_S_MAX):
                await self.tag_lock.acquire()
        except trio.TooSlowError:
            raise RelayError("another request is still changing a release or a tag; try again", 503) from None
        try:
            yield
        finally:
            self.tag_lock.release()

    def issue_ticket(self, path: str) -> str:
        """Return a value that replaces the job's token for reading one path."""
        return hmac.new(self.job_token.encode(), path.encode(errors="replace"), "sha256").hexdigest()

    def is_presented(self, request: HttpRequest) -> bool:
        """Return whether a request carries the job's token, as a ticket, bearer token, user name or password."""
        if request.method == "GET" and (ticket := request.query.get(TICKET_PARAMETER)):
            return hmac.compare_digest(ticket.encode(errors="replace"), self.issue_ticket(request.path).encode())
        scheme, _, value = request.headers.get("authorization", "").partition(" ")
        candidates = [value.strip().encode()]
        if scheme.lower() == "basic":
            try:
                candidates = base64.b64decode(candidates[0]).split(b":", 1)
            except binascii.Error:
                return False
        return any(hmac.compare_digest(candidate, self.job_token.encode()) for candidate in candidates)

    @property
    def unreadable_items(self) -> Literal["", "issues", "pull-requests"]:
        """The scope that the job lacks, if it may read only one of the two kinds of items that share routes.

        Anyone can read both kinds in a public repository.
        """
        issues, pulls = (has_permission(self.permissions, scope, "read") for scope in ("issues", "pull-requests"))
        if issues == pulls or self.repository.visibility == "public":
            return ""
        return "pull-requests" if issues else "issues"

    @property
    def reads_actions(self) -> bool:
        """Whether the job may list runs, artifacts and caches, as anyone may in a public repository."""
        return self.repository.visibility == "public" or has_permission(self.permissions, "actions", "read")

    def require(self, scope: str, level: str) -> None:
        if not has_permission(self.permissions, scope, level):
            raise build_permission_error(scope, level)


def build_permission_error(scope: str, level: str) -> RelayError:
    if level == "read":
        return RelayError(
            f"the job's token lacks the permission `{scope}: read`; add it to the workflow's `permissions`"
        )
    return RelayError(
        f"the job's token lacks the permission `{scope}: {level}`. It is always read-only in the runs of forks, in "
        "submitted, shadow and debug runs, and in reruns by a machine that has only the `submit` role. For other runs, "
        "add the permission to the workflow's `permissions`, or, if the workflow has none and the run is not "
        "Dependabot's, run `coterie repository add --default-permissions write`"
    )
