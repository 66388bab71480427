"""Polling of an owner's repositories. One member polls for the whole coterie, and another takes over if it fails."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, Final

import httpx
import structlog
import trio

from coterie.cluster.singleton_tasks import GIVE_WAY_S, REFUSALS_MAX, Duties
from coterie.forge.answers import Limited, is_for_others
from coterie.forge.api import GitHubApi, http_client
from coterie.forge.hosts import Host, Owner, recognised
from coterie.forge.limits import FLOOR, RequestLimits
from coterie.forge.repositories.commit_workflows import beginning
from coterie.forge.sync.listing import Listed, Lister
from coterie.forge.sync.mirrors import RepositoryPlace
from coterie.forge.sync.visits import Visits, in_full
from coterie.forge.tokens import find_token
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.registrations import Registration

VISITS_AT_ONCE: Final = 4

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Polling:
    """The poller of one owner. Tokens come from `environment`, and `limits` holds the rate limiter of each token.

    `versions` holds each repository's version at its last two successful syncs. A push in the same second as a sync may
    not change the version, so a repository is skipped only after two syncs at the same version.
    """

    owner: Owner
    interval_s: float
    visits: Visits
    duties: Duties
    environment: Mapping[str, str]
    lister: Lister
    limits: dict[str, RequestLimits] = field(default_factory=dict[str, RequestLimits])
    api: GitHubApi | None = None
    holds: bool = False
    next_at: float = inf
    """The time of the next poll, on trio's clock."""
    looked_at_ms: int = 0
    problem: str = ""
    refusals: int = 0
    repositories: int = 0
    marks: dict[str, tuple[str, str]] = field(default_factory=dict[str, tuple[str, str]])

    @property
    def duty(self) -> str:
        """The name of the singleton task that polls this owner."""
        return f"repositories of {self.owner}".lower()

    def covers(self, registration: Registration) -> bool:
        """Return whether a registered workflow comes from one of this owner's repositories."""
        owner = str(self.owner).lower().removeprefix("github.com/")
        return registration.op.name.lower().startswith(f"{owner}/")

    async def run(self) -> None:
        """Poll whenever this member holds the singleton task, until cancelled."""
        while True:
            async with self.duties.hold(self.duty):
                self.holds = True
                try:
                    await self._poll_until_refused()
                finally:
                    self.holds, self.next_at, self.api = False, inf, None
                    self.marks.clear()  # another member may poll in the meantime
                    self.visits.forget(self._is_ours)
            if self.refusals:
                await trio.sleep(GIVE_WAY_S)
                self.refusals = 0

    async def _poll_until_refused(self) -> None:
        try:
            async with http_client() as http:
                while self.refusals < REFUSALS_MAX:
                    wait_s = await self.poll(http)
                    self.next_at = trio.current_time() + max(wait_s, self.interval_s)
                    await trio.sleep_until(self.next_at)
        except UserError as error:  # this machine's proxy is unusable, but another member's may work
            self._note(in_full(error))
            self.refusals = REFUSALS_MAX

    async def poll(self, http: httpx.AsyncClient) -> float:
        """List the repositories and sync those that changed. Return the seconds to wait if rate limited, otherwise
        0.
        """
        problem, wait_s, is_denied = "", 0.0, False
        try:
            await self._look(http)
        except Limited as error:
            problem, wait_s = in_full(error), error.wait_s
        except UserError as error:
            problem, is_denied = in_full(error), is_for_others(error)
        self.refusals = self.refusals + 1 if is_denied else 0
        self.api = None if is_denied else self.api  # look up the token again, since it may have been replaced
        self._note(problem)
        self.looked_at_ms = self.visits.wall_ms()
        return wait_s

    def _note(self, problem: str) -> None:
        if problem and problem != self.problem:
            log.warning("cannot list the owner's repositories", owner=str(self.owner), reason=problem)
        self.problem = problem

    async def pushed(self, payload: Mapping[str, Any]) -> None:
        """Sync the repository named in a webhook delivery if it belongs to this owner, even if another member polls.

        If this fails, the next poll picks up the push.
        """
        repository_payload = payload["repository"]
        fields = {key: str(repository_payload.get(key, "")) for key in ("full_name", "html_url", "default_branch")}
        owner, _, name = fields["full_name"].partition("/")
        repository = RepositoryPlace(self.owner.host, owner, name, fields["default_branch"])
        is_same_host = fields["html_url"].startswith(f"{repository.host.web}/")
        if not is_same_host or not self._is_ours(repository) or not self.visits.looking.allowed(repository):
            return
        try:
            async with http_client() as http:
                host = await self._host(http)
            token = await find_token(host, self.environment)
        except UserError as error:
            log.info(
                "cannot handle webhook delivery; deferring to the next poll",
                repository=repository.hosted_name,
                reason=error.message,
            )
            return
        await self.visits.pay(replace(repository, host=host), token, has_duty=self.holds)

    async def _host(self, http: httpx.AsyncClient) -> Host:
        """Return the owner's host, detecting the kind of forge on first use."""
        self.owner = replace(self.owner, host=await recognised(self.owner.host, http))
        return self.owner.host

    def _is_ours(self, repository: RepositoryPlace) -> bool:
        return (repository.host.name, repository.owner.lower()) == (self.owner.host.name, self.owner.name.lower())

    async def _look(self, http: httpx.AsyncClient) -> None:
        api = self.api = self.api or await self._open(http)
        summaries = await self.lister(api, self.owner)
        self.repositories = len(summaries)
        allowed = [summary for summary in summaries if self.visits.looking.allowed(summary.place)]
        tagged = [summary for summary in allowed if summary.is_tagged]
        await self._leave_others([summary.place for summary in tagged])
        for summary in allowed:
            if not summary.is_tagged:
                await self.visits.looking.pass_by(summary.place, summary.commit)
        limit = trio.CapacityLimiter(VISITS_AT_ONCE)
        async with trio.open_nursery() as nursery:
            for summary in tagged:
                if self.marks.get(summary.place.hosted_name) != (summary.mark, summary.mark):
                    nursery.start_soon(self._visit, api, summary, limit)

    async def _leave_others(self, active: Sequence[RepositoryPlace]) -> None:
        """Release the repositories that were deleted, archived or renamed, lost their tags, or are no longer
        allowed.
        """
        prefix_by_name = {remote.hosted_name: beginning(remote.known_as) for remote in active}
        self.visits.forget(
            lambda repository: self._is_ours(repository) and repository.hosted_name not in prefix_by_name
        )
        self.marks = {name: versions for name, versions in self.marks.items() if name in prefix_by_name}
        prefixes = tuple(prefix_by_name.values())
        await self.visits.looking.unregister(
            lambda registration: self.covers(registration) and not registration.op.name.startswith(prefixes)
        )

    async def _open(self, http: httpx.AsyncClient) -> GitHubApi:
        host = await self._host(http)
        token = await find_token(host, self.environment)
        limits = self.limits.setdefault(f"{host.name} {token.digest if token else ''}", RequestLimits(FLOOR))
        return GitHubApi(host, token, http, limits=limits)

    async def _visit(self, api: GitHubApi, summary: Listed, limit: trio.CapacityLimiter) -> None:
        async with limit:
            if await self.visits.pay(summary.place, api.token):
                name = summary.place.hosted_name
                self.marks[name] = (self.marks.get(name, ("", ""))[1], summary.mark)
