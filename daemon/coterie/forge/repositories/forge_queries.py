"""The questions that polling asks a forge about one repository. All answers are untrusted input."""

from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import datetime
from http import HTTPStatus
from math import inf
from typing import Any, Final

import trio

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, GraphQLResponse, RateLimited, build_api_error
from coterie.forge.discovery.rest_source import NOT_FOUND

OPEN_PULL_REQUESTS_MAX: Final = 1000
NEW_CLOSED_PULL_REQUESTS_MAX: Final = 1000
"""The number of pull requests that may be both opened and closed between two polls."""
RELEASES_MAX: Final = 1000
"""The number of releases that may be created between two polls."""
RECENT_ITEMS: Final = 20
"""The number of closed pull requests and releases that every poll reads."""
BATCH_SIZE: Final = 100
SMALL_BATCHES_S: Final = 3600.0
FAILED_QUERIES_MAX: Final = 16
"""Enough for one poll to isolate two broken repositories of a batch."""
OVERLAP_S: Final = 60.0
"""How much of a list of recent changes is read again, because the forge may show a change later than its time."""
_ACTIVITY: Final = """
databaseId nameWithOwner isArchived isPrivate pushedAt
defaultBranchRef { name target { oid } }
pullRequests(first: 3, orderBy: {field: UPDATED_AT, direction: DESC}) { nodes { number updatedAt headRefOid } }
releases(first: 3, orderBy: {field: CREATED_AT, direction: DESC}) { totalCount nodes { databaseId updatedAt isDraft } }
"""

Document = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class RepositoryStatus:
    """What a forge reports about a repository.

    `version` changes with every push, pull request and release. It is empty if the forge has no such value.
    """

    id: str
    full_name: str
    default_branch: str
    is_private: bool
    is_archived: bool
    version: str = ""
    document: Document = field(default_factory=dict[str, Any], compare=False, repr=False)
    """The whole description, if it came from the REST API."""


def parse_time(text: str) -> float:
    """Return the Unix time of a forge's timestamp. Raise TypeError or ValueError if it is malformed."""
    return datetime.fromisoformat(text).timestamp()


async def fetch_status(api: GitHubApi, full_name: str, host_id: str = "") -> RepositoryStatus | None:
    """Return a repository's status, following renames, or None if it is not found. Raise ApiError on failure.

    If `host_id` is given, another repository that took over the name does not count.
    """
    by_id = [f"/repositories/{host_id}"] if host_id and api.host.dialect.needs_lookup_by_id else []
    for path in (f"/repos/{full_name}", *by_id):
        try:
            response = await api.get(path)
        except ApiError as error:
            if error.status != NOT_FOUND:
                raise
            continue
        with response.read() as node:
            names = str(node["id"]), str(node["full_name"]), str(node.get("default_branch") or "")
            status = RepositoryStatus(*names, bool(node["private"]), bool(node.get("archived")), document=node)
        if host_id in ("", status.id):
            return status
    return None


def supports_batches(api: GitHubApi) -> bool:
    """Return whether `fetch_statuses` needs only one request per BATCH_SIZE repositories."""
    return bool(api.host.graphql and api.token)


@dataclass(slots=True)
class BatchLimit:
    """How many repositories of an owner fit in a query. GitHub ends one after 10 s, and charges extra for that."""

    _size: int = BATCH_SIZE
    _expires_at: float = -inf

    @property
    def size(self) -> int:
        return self._size if trio.current_time() < self._expires_at else BATCH_SIZE

    def reduce(self, size: int) -> None:
        self._size = size
        self._expires_at = trio.current_time() + SMALL_BATCHES_S


async def fetch_statuses(
    api: GitHubApi, names_by_id: Mapping[str, str], limit: BatchLimit | None = None
) -> dict[str, RepositoryStatus | None]:
    """Return the status of each repository by the forge's ID, as `fetch_status` does.

    A query that fails is divided, and the repositories that still fail are omitted. Raise ApiError if all do.
    """
    limit = limit or BatchLimit()
    pending = deque(build_status_queries(api, names_by_id, limit.size if supports_batches(api) else 1))
    answered: list[StatusQuery] = []
    failures: list[ApiError] = []
    while pending and len(failures) < FAILED_QUERIES_MAX:
        query = pending.popleft()
        try:
            await query.send()
        except ApiError as error:
            if isinstance(error, RateLimited) or not (error.status == HTTPStatus.OK or error.status >= 500):
                raise
            failures.append(error)
            pending.extendleft(query.divide())
        else:
            answered.append(query)
    if failures and not answered:
        raise failures[0]
    if failures:
        limit.reduce(max(len(query.items) for query in answered))
    return {host_id: status for query in answered for host_id, status in query.statuses.items()}


@dataclass(slots=True)
class StatusQuery:
    """The GraphQL fields that ask for the statuses of repositories. `items` are their IDs and full names."""

    api: GitHubApi
    items: Sequence[tuple[str, str]]
    statuses: dict[str, RepositoryStatus | None] = field(default_factory=dict[str, RepositoryStatus | None])

    @property
    def variables(self) -> dict[str, str]:
        variables: dict[str, str] = {}
        for index, (_, full_name) in enumerate(self.items):
            variables[f"o{index}"], _, variables[f"n{index}"] = full_name.partition("/")
        return variables

    @property
    def declarations(self) -> str:
        return ", ".join(f"${name}: String!" for name in self.variables)

    @property
    def fields(self) -> str:
        return self.select(_ACTIVITY)

    def select(self, selection: str) -> str:
        indexes = range(len(self.items))
        return " ".join(f"r{index}: repository(owner: $o{index}, name: $n{index}) {{{selection}}}" for index in indexes)

    def divide(self) -> list["StatusQuery"]:
        half = len(self.items) // 2
        return [StatusQuery(self.api, items) for items in (self.items[:half], self.items[half:])] if half else []

    async def send(self) -> None:
        """Fill in `statuses`. Raise ApiError on failure."""
        if supports_batches(self.api):
            response = await self.api.graphql(f"query({self.declarations}) {{ {self.fields} }}", self.variables)
            # A field that the token may not read, such as the pull requests, makes the whole repository null.
            forbidden = (error.get("path") or () for error in response.errors if error.get("type") == "FORBIDDEN")
            if all(len(path) <= 1 for path in forbidden):
                self.read(response)
                return
        self.statuses = {host_id: await fetch_status(self.api, name, host_id) for host_id, name in self.items}

    def read(self, response: GraphQLResponse) -> None:
        """Fill in `statuses`, except for the repositories that have failed. Raise ApiError if all have."""
        missing = {tuple(error.get("path") or ()) for error in response.errors if error.get("type") == "NOT_FOUND"}
        with response.response.read():
            for index, (host_id, _) in enumerate(self.items):
                node = response.data[f"r{index}"]
                if node is None and (f"r{index}",) not in missing:  # a server error must not look like a deletion
                    continue
                self.statuses[host_id] = _parse_node(node) if node and str(node["databaseId"]) == host_id else None
        if not self.statuses:
            token = self.api.token
            raise build_api_error("GraphQL", response.response, token.source if token else "")


def build_status_queries(api: GitHubApi, names_by_id: Mapping[str, str], size: int = BATCH_SIZE) -> list[StatusQuery]:
    """Return one query per `size` repositories."""
    items = list(names_by_id.items())
    return [StatusQuery(api, items[start : start + size]) for start in range(0, len(items), size)]


def _parse_node(node: Document) -> RepositoryStatus:
    names = str(node["databaseId"]), str(node["nameWithOwner"]), str((node["defaultBranchRef"] or {}).get("name", ""))
    return RepositoryStatus(*names, bool(node["isPrivate"]), bool(node["isArchived"]), version=repr(node))


async def list_pull_requests(
    api: GitHubApi, full_name: str, is_new: Callable[[Document], bool] = lambda _: False, known: Collection[int] = ()
) -> list[Document] | None:
    """Return the open pull requests and the most recently created closed ones, or None after a 404.

    Beyond OPEN_PULL_REQUESTS_MAX, only those with a `known` number are returned, because others would seem reopened.
    The list of closed ones continues until a page has none that `is_new`. Raise ApiError on any other failure.
    """
    path = f"/repos/{full_name}/pulls"
    pages = (OPEN_PULL_REQUESTS_MAX + len(known)) // api.host.dialect.page_items
    opened = await _list(api, path, {"state": "open", **api.host.dialect.recently_updated_first}, pages)
    closed_pages = NEW_CLOSED_PULL_REQUESTS_MAX // RECENT_ITEMS
    # Both forges sort by creation by default, so comments on old pull requests cannot displace new ones.
    closed = await _list(
        api, path, {"state": "closed", **_limit_page(api)}, closed_pages, lambda page: any(map(is_new, page))
    )
    if opened is None or closed is None:
        return None
    further = [item for item in opened[OPEN_PULL_REQUESTS_MAX:] if item.get("number") in known]
    return [*opened[:OPEN_PULL_REQUESTS_MAX], *further, *closed]


async def list_updated_pull_requests(api: GitHubApi, full_name: str, since: float) -> list[Document] | None:
    """Return at least the pull requests that were updated since a Unix time, newest first. Raise ApiError on failure.

    Return None if there are too many, or after a 404.
    """
    params: dict[str, str | int] = {"state": "all", **api.host.dialect.recently_updated_first, **_limit_page(api)}
    path, pages = f"/repos/{full_name}/pulls", OPEN_PULL_REQUESTS_MAX // RECENT_ITEMS
    items = await _list(api, path, params, pages, lambda page: parse_time(page[-1]["updated_at"]) >= since)
    return items if items and len(items) < OPEN_PULL_REQUESTS_MAX else None


async def fetch_pull_request(api: GitHubApi, full_name: str, number: int) -> Document | None:
    """Return a pull request, or None if it was deleted. Raise ApiError on failure."""
    try:
        return (await api.get(f"/repos/{full_name}/pulls/{number}")).json_object()
    except ApiError as error:
        if error.status != NOT_FOUND:
            raise
        return None


async def list_releases(
    api: GitHubApi, full_name: str, needs_more: Callable[[Sequence[Document]], bool] = lambda _: False
) -> list[Document] | None:
    """Return the newest releases, and another page while the last one `needs_more`.

    Return None after a 404. Raise ApiError on any other failure.
    """
    return await _list(api, f"/repos/{full_name}/releases", _limit_page(api), RELEASES_MAX // RECENT_ITEMS, needs_more)


def _limit_page(api: GitHubApi) -> dict[str, int]:
    return {api.host.dialect.page_size_parameter: RECENT_ITEMS}


async def _list(
    api: GitHubApi,
    path: str,
    params: Mapping[str, str | int],
    pages_max: int = 1,
    needs_more: Callable[[Sequence[Document]], bool] = lambda _: True,
) -> list[Document] | None:
    """Return the first pages of a list, or None after a 404, which does not mean that the items are gone.

    The list also ends with a page for which `needs_more` is false.
    Gitea responds with 404 if the repository is empty or disables the feature, and some proxies while a forge restarts.
    """
    items: list[Document] = []
    try:
        async with aclosing(api.iter_pages(path, params)) as pages:
            async for page in pages:
                with page.read() as document:
                    page_items = list(map(dict, document or ()))
                    is_last = bool(page_items) and not needs_more(page_items)
                items += page_items
                if is_last or not (pages_max := pages_max - 1):
                    break
    except ApiError as error:
        if error.status != NOT_FOUND:
            raise
        return None
    return items
