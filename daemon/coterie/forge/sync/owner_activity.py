"""Finds the repositories of an owner on Gitea or Forgejo that may have changed, with three requests per poll.

No single list shows every change, and all times are in whole seconds:

- The list of repositories, by update time, shows what Git has pushed to a branch or tag, including merges.
- The search for pull requests shows every change to one, including comments and pushes to a fork.
- The owner's activity feed adds tags and releases that were created through the API or the web, and renamed branches.
- Only the whole list of repositories shows deletions, settings, and drafts that were published for an existing tag.

Nothing shows an edit of a release.
"""

from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from math import inf
from typing import Final

import structlog
import trio

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_temporary
from coterie.forge.discovery.rest_source import Endpoint, RestSource
from coterie.forge.repositories.forge_queries import OVERLAP_S, parse_time

SHORT_PAGE_ITEMS: Final = 5
"""Each item describes a whole repository, which takes the forge a dozen database queries."""
LISTING_S_PER_REPOSITORY: Final = 0.5
"""The time between whole listings, for each repository of the owner. Their cost is then the same for every owner."""
RETRY_S: Final = 60.0
"""How long each repository is polled separately after the lists could not be read."""
_FIELDS: Final = ("full_name", "default_branch", "private", "archived", "release_counter")
_HINT: Final = "the token needs the scopes read:organization, read:issue and read:user"

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class OwnerActivity:
    """What one token has seen of an owner. Repositories are identified by the forge's IDs."""

    owner: str
    _endpoint: Endpoint | None = None
    _fields: dict[str, object] = field(default_factory=dict[str, object])
    _changed_at: dict[str, float] = field(default_factory=dict[str, float])
    _first_date: float = -inf
    """The forge's time since which no change has been missed."""
    _date: float = -inf
    """The forge's time at which the last read began."""
    _listing_at: float = -inf
    _retry_at: float = -inf
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def fetch_versions(self, api: GitHubApi) -> dict[str, str]:
        """Return a version of each repository whose next change would change it. Raise ApiError on failure."""
        async with self._lock:
            if trio.current_time() < self._retry_at:
                return {}
            date = None
            try:
                endpoint = self._endpoint = self._endpoint or await RestSource(api, self.owner).find_endpoint()
                date = await self._read_repositories(api, endpoint)
                since = (date if self._date == -inf else min(self._date, date)) - OVERLAP_S
                await self._read_pull_requests(api, since)
                await self._read_feed(api, endpoint, since)
            except ApiError as error:
                if date is None and (is_temporary(error) or error.status == 401):  # so would any other request
                    raise
                if self._retry_at == -inf:
                    log.warning("polling each repository", owner=self.owner, reason=error.message, hint=_HINT)
                self._endpoint, self._date, self._retry_at = None, -inf, trio.current_time() + RETRY_S
                return {}
            self._first_date = date if self._date == -inf else self._first_date
            self._date, self._retry_at = date, -inf
            return {
                id_: f"{self._first_date} {fields} {changed_at}"
                for id_, fields in self._fields.items()
                if (changed_at := self._changed_at.get(id_, -inf)) < date  # or else the same second may have another
            }

    async def _read_repositories(self, api: GitHubApi, endpoint: Endpoint) -> float:
        """Return the forge's time of the first response."""
        now, fields, date = trio.current_time(), dict[str, object](), inf
        is_whole = self._date == -inf or now >= self._listing_at
        params = {**endpoint.params, **({} if is_whole else {"limit": SHORT_PAGE_ITEMS})}
        async with aclosing(api.iter_pages(endpoint.path, params)) as pages:
            async for page in pages:
                with page.read() as document:
                    date = min(date, parsedate_to_datetime(page.headers["date"]).timestamp())
                    items = document["data"]
                    fields |= {str(item["id"]): [item.get(name) for name in _FIELDS] for item in items}
                    times = [self._note(item["id"], item["updated_at"]) for item in items]
                if not is_whole and min(times, default=-inf) < self._date - OVERLAP_S:
                    break
        self._fields = fields if is_whole else self._fields | fields
        if is_whole:
            self._listing_at = now + len(fields) * LISTING_S_PER_REPOSITORY
            self._changed_at = {id_: at for id_, at in self._changed_at.items() if id_ in fields}
        return date

    async def _read_pull_requests(self, api: GitHubApi, since: float) -> None:
        start = f"{datetime.fromtimestamp(since, UTC):%Y-%m-%dT%H:%M:%SZ}"
        params = {"owner": self.owner, "type": "pulls", "state": "all", "since": start}
        await api.list_all(
            "/repos/issues/search", lambda item: self._note(item["repository"]["id"], item["updated_at"]), "", params
        )

    async def _read_feed(self, api: GitHubApi, endpoint: Endpoint, since: float) -> None:
        path = f"{endpoint.owner_path}/activities/feeds"
        async with aclosing(api.iter_pages(path, {"limit": SHORT_PAGE_ITEMS})) as pages:
            async for page in pages:
                with page.read() as items:
                    times = [self._note(item["repo_id"], item["created"]) for item in items or ()]
                if min(times, default=-inf) < since:
                    break

    def _note(self, host_id: object, time: str) -> float:
        """Record that a repository has changed, and return the Unix time."""
        at, id_ = parse_time(time), str(host_id)
        self._changed_at[id_] = max(at, self._changed_at.get(id_, at))
        return at
