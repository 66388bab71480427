"""Polling of an owner's repositories. One member polls for the whole coterie, and another takes over if it fails."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Final

import httpx
import structlog
import trio

from coterie.cluster.singleton_tasks import REJECTIONS_MAX, STEP_DOWN_S, SingletonTasks
from coterie.forge.api import GitHubApi, http_client
from coterie.forge.hosts import Host, Owner, detect_forge
from coterie.forge.rate_limits import RESERVED_FRACTION, RateLimiter
from coterie.forge.repositories.commit_workflows import build_name_prefix
from coterie.forge.responses import RateLimited, is_access_error
from coterie.forge.sync.fetcher import RepositoryFetcher, format_with_hint
from coterie.forge.sync.lister import ListRepositories, RepositorySummary
from coterie.forge.sync.mirrors import RemoteRepository
from coterie.forge.tokens import find_token
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.registrations import Registration

CONCURRENT_FETCHES_MAX: Final = 4

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class OwnerPoller:
    """The poller of one owner. Tokens come from `environment`, and `limits` holds the rate limiter of each token.

    `versions` holds each repository's version at its last two successful syncs. A push in the same second as a sync may
    not change the version, so a repository is skipped only after two syncs at the same version.
    """

    owner: Owner
    interval_s: float
    fetcher: RepositoryFetcher
    duties: SingletonTasks
    environment: Mapping[str, str]
    lister: ListRepositories
    limits: dict[str, RateLimiter] = field(default_factory=dict[str, RateLimiter])
    api: GitHubApi | None = None
    is_leader: bool = False
    next_at: float = inf
    """The time of the next poll, on trio's clock."""
    polled_at_ms: int = 0
    problem: str = ""
    access_errors: int = 0
    repositories: int = 0
    versions: dict[str, tuple[str, str]] = field(default_factory=dict[str, tuple[str, str]])

    @property
    def singleton_name(self) -> str:
        """The name of the singleton task that polls this owner."""
        return f"repositories of {self.owner}".lower()

    def covers(self, registration: Registration) -> bool:
        """Return whether a registered workflow comes from one of this owner's repositories."""
        owner = str(self.owner).lower().removeprefix("github.com/")
        return registration.op.name.lower().startswith(f"{owner}/")

    async def run(self) -> None:
        """Poll whenever this member holds the singleton task, until cancelled."""
        while True:
            async with self.duties.hold(self.singleton_name):
                self.is_leader = True
                try:
                    await self._poll_until_denied()
                finally:
                    self.is_leader, self.next_at, self.api = False, inf, None
                    self.versions.clear()  # another member may poll in the meantime
                    self.fetcher.release(self._belongs_to_owner)
            if self.access_errors:
                await trio.sleep(STEP_DOWN_S)
                self.access_errors = 0

    async def _poll_until_denied(self) -> None:
        try:
            async with http_client() as http:
                while self.access_errors < REJECTIONS_MAX:
                    wait_s = await self.poll(http)
                    self.next_at = trio.current_time() + max(wait_s, self.interval_s)
                    await trio.sleep_until(self.next_at)
        except UserError as error:  # this machine's proxy is unusable, but another member's may work
            self._record_problem(format_with_hint(error))
            self.access_errors = REJECTIONS_MAX

    async def poll(self, http: httpx.AsyncClient) -> float:
        """List the repositories and sync those that changed.

        Return the seconds to wait if the rate limit was exceeded, otherwise 0.
        """
        problem, wait_s, is_denied = "", 0.0, False
        try:
            await self._poll_repositories(http)
        except RateLimited as error:
            problem, wait_s = format_with_hint(error), error.wait_s
        except UserError as error:
            problem, is_denied = format_with_hint(error), is_access_error(error)
        self.access_errors = self.access_errors + 1 if is_denied else 0
        self.api = None if is_denied else self.api  # look up the token again, since it may have been replaced
        self._record_problem(problem)
        self.polled_at_ms = self.fetcher.wall_ms()
        return wait_s

    def _record_problem(self, problem: str) -> None:
        if problem and problem != self.problem:
            log.warning("cannot list the owner's repositories", owner=str(self.owner), reason=problem)
        self.problem = problem

    async def handle_push(self, payload: Mapping[str, Any]) -> None:
        """Sync the repository named in a webhook delivery, if the repository belongs to this owner.

        The sync runs even if another member is the poller. If it fails, the next poll picks up the push.
        """
        repository_payload = payload["repository"]
        fields = {key: str(repository_payload.get(key, "")) for key in ("full_name", "html_url", "default_branch")}
        owner, _, name = fields["full_name"].partition("/")
        repository = RemoteRepository(self.owner.host, owner, name, fields["default_branch"])
        is_same_host = fields["html_url"].startswith(f"{repository.host.web}/")
        if (
            not is_same_host
            or not self._belongs_to_owner(repository)
            or not self.fetcher.repository_sync.match_patterns(repository)
        ):
            return
        try:
            async with http_client() as http:
                host = await self._detect_host(http)
            token = await find_token(host, self.environment)
        except UserError as error:
            log.info(
                "cannot handle webhook delivery; deferring to the next poll",
                repository=repository.hosted_name,
                reason=error.message,
            )
            return
        await self.fetcher.fetch_and_sync(replace(repository, host=host), token, is_leader=self.is_leader)

    async def _detect_host(self, http: httpx.AsyncClient) -> Host:
        """Return the owner's host, detecting the kind of forge on first use."""
        self.owner = replace(self.owner, host=await detect_forge(self.owner.host, http))
        return self.owner.host

    def _belongs_to_owner(self, repository: RemoteRepository) -> bool:
        return (repository.host.name, repository.owner.lower()) == (self.owner.host.name, self.owner.name.lower())

    async def _poll_repositories(self, http: httpx.AsyncClient) -> None:
        api = self.api = self.api or await self._create_api(http)
        summaries = await self.lister(api, self.owner)
        self.repositories = len(summaries)
        allowed = [summary for summary in summaries if self.fetcher.repository_sync.match_patterns(summary.repository)]
        tagged = [summary for summary in allowed if summary.is_tagged]
        await self._release_others([summary.repository for summary in tagged])
        for summary in allowed:
            if not summary.is_tagged:
                await self.fetcher.repository_sync.record_head(summary.repository, summary.commit)
        limit = trio.CapacityLimiter(CONCURRENT_FETCHES_MAX)
        async with trio.open_nursery() as nursery:
            for summary in tagged:
                if self.versions.get(summary.repository.hosted_name) != (summary.version, summary.version):
                    nursery.start_soon(self._sync_repository, api, summary, limit)

    async def _release_others(self, active: Sequence[RemoteRepository]) -> None:
        """Release the owner's repositories that are not in `active`.

        These were deleted, archived or renamed, have no tagged workflows left, or are no longer allowed.
        """
        prefix_by_name = {remote.hosted_name: build_name_prefix(remote.canonical_name) for remote in active}
        self.fetcher.release(
            lambda repository: self._belongs_to_owner(repository) and repository.hosted_name not in prefix_by_name
        )
        self.versions = {name: versions for name, versions in self.versions.items() if name in prefix_by_name}
        prefixes = tuple(prefix_by_name.values())
        await self.fetcher.repository_sync.unregister(
            lambda registration: self.covers(registration) and not registration.op.name.startswith(prefixes)
        )

    async def _create_api(self, http: httpx.AsyncClient) -> GitHubApi:
        host = await self._detect_host(http)
        token = await find_token(host, self.environment)
        limits = self.limits.setdefault(f"{host.name} {token.digest if token else ''}", RateLimiter(RESERVED_FRACTION))
        return GitHubApi(host, token, http, limits=limits)

    async def _sync_repository(self, api: GitHubApi, summary: RepositorySummary, limit: trio.CapacityLimiter) -> None:
        async with limit:
            if await self.fetcher.fetch_and_sync(summary.repository, api.token):
                name = summary.repository.hosted_name
                self.versions[name] = (self.versions.get(name, ("", ""))[1], summary.version)
