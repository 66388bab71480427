"""Asks for the repositories of an owner again and again: one member does so for all, and another takes over."""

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
    """The polling of one owner's list. `environment` has the tokens, `limits` those of each token.

    `marks` are those of the last two visits that went well: what is pushed in the second of a visit leaves the mark as
    it is, and is found by one more.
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
    """The time of the next look, by trio's clock."""
    looked_at_ms: int = 0
    problem: str = ""
    refusals: int = 0
    repositories: int = 0
    marks: dict[str, tuple[str, str]] = field(default_factory=dict[str, tuple[str, str]])

    @property
    def duty(self) -> str:
        """The name of the duty to poll this owner."""
        return f"repositories of {self.owner}".lower()

    def covers(self, known: Registration) -> bool:
        """Is it a workflow from a repository of this owner?"""
        owner = str(self.owner).lower().removeprefix("github.com/")
        return known.op.name.lower().startswith(f"{owner}/")

    async def run(self) -> None:
        """Polls while this member holds the duty to, until cancelled."""
        while True:
            async with self.duties.hold(self.duty):
                self.holds = True
                try:
                    await self._poll_until_refused()
                finally:
                    self.holds, self.next_at, self.api = False, inf, None
                    self.marks.clear()  # somebody else will look meanwhile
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
        except UserError as error:  # the proxy of this environment cannot be used; that of another member may do
            self._note(in_full(error))
            self.refusals = REFUSALS_MAX

    async def poll(self, http: httpx.AsyncClient) -> float:
        """Looks at the list, and visits what was pushed to. Returns the seconds for which the host wants no more."""
        problem, wait_s, is_refused = "", 0.0, False
        try:
            await self._look(http)
        except Limited as error:
            problem, wait_s = in_full(error), error.wait_s
        except UserError as error:
            problem, is_refused = in_full(error), is_for_others(error)
        self.refusals = self.refusals + 1 if is_refused else 0
        self.api = None if is_refused else self.api  # there may be a new token
        self._note(problem)
        self.looked_at_ms = self.visits.wall_ms()
        return wait_s

    def _note(self, problem: str) -> None:
        if problem and problem != self.problem:
            log.warning("the repositories of an owner cannot be listed", owner=str(self.owner), reason=problem)
        self.problem = problem

    async def pushed(self, payload: Mapping[str, Any]) -> None:
        """Visits the repository of which a delivery speaks, if it is ours, whoever polls. The next look finds what goes
        wrong here."""
        told = payload["repository"]
        texts = {key: str(told.get(key, "")) for key in ("full_name", "html_url", "default_branch")}
        owner, _, name = texts["full_name"].partition("/")
        place = RepositoryPlace(self.owner.host, owner, name, texts["default_branch"])
        is_there = texts["html_url"].startswith(f"{place.host.web}/")
        if not is_there or not self._is_ours(place) or not self.visits.looking.allowed(place):
            return
        try:
            async with http_client() as http:
                host = await self._host(http)
            token = await find_token(host, self.environment)
        except UserError as error:
            log.info("a delivery is left to the next look", repository=place.hosted_name, reason=error.message)
            return
        await self.visits.pay(replace(place, host=host), token, has_duty=self.holds)

    async def _host(self, http: httpx.AsyncClient) -> Host:
        """The host of the owner; it is asked once which software it runs."""
        self.owner = replace(self.owner, host=await recognised(self.owner.host, http))
        return self.owner.host

    def _is_ours(self, place: RepositoryPlace) -> bool:
        return (place.host.name, place.owner.lower()) == (self.owner.host.name, self.owner.name.lower())

    async def _look(self, http: httpx.AsyncClient) -> None:
        api = self.api = self.api or await self._open(http)
        listed = await self.lister(api, self.owner)
        self.repositories = len(listed)
        allowed = [each for each in listed if self.visits.looking.allowed(each.place)]
        tagged = [each for each in allowed if each.is_tagged]
        await self._leave_others([each.place for each in tagged])
        for each in allowed:
            if not each.is_tagged:
                await self.visits.looking.pass_by(each.place, each.commit)
        limit = trio.CapacityLimiter(VISITS_AT_ONCE)
        async with trio.open_nursery() as nursery:
            for each in tagged:
                if self.marks.get(each.place.hosted_name) != (each.mark, each.mark):
                    nursery.start_soon(self._visit, api, each, limit)

    async def _leave_others(self, places: Sequence[RepositoryPlace]) -> None:
        """Forgets repositories that were removed, archived or renamed, lost their tags, or are no longer allowed."""
        wanted = {each.hosted_name: beginning(each.known_as) for each in places}
        self.visits.forget(lambda place: self._is_ours(place) and place.hosted_name not in wanted)
        self.marks = {name: mark for name, mark in self.marks.items() if name in wanted}
        kept = tuple(wanted.values())
        await self.visits.looking.unregister(lambda known: self.covers(known) and not known.op.name.startswith(kept))

    async def _open(self, http: httpx.AsyncClient) -> GitHubApi:
        host = await self._host(http)
        token = await find_token(host, self.environment)
        limits = self.limits.setdefault(f"{host.name} {token.digest if token else ''}", RequestLimits(FLOOR))
        return GitHubApi(host, token, http, limits=limits)

    async def _visit(self, api: GitHubApi, listed: Listed, limit: trio.CapacityLimiter) -> None:
        async with limit:
            if await self.visits.pay(listed.place, api.token):
                name = listed.place.hosted_name
                self.marks[name] = (self.marks.get(name, ("", ""))[1], listed.mark)
