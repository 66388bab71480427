"""Incremental scanning of an owner's repositories for tagged workflows.

The first scan takes one request per 100 repositories. A later scan that finds no changes takes a single request.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final

import trio

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, OwnerUnavailable, RateLimited
from coterie.forge.discovery.graphql_source import ExtraQuery, GraphQLSource
from coterie.forge.discovery.models import (
    ListedRepository,
    RepositoryFile,
    RepositorySource,
    ScanResult,
    TaggedWorkflow,
    may_have_tags,
)
from coterie.forge.discovery.rest_source import RestSource
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.workflow.syntax.tags import WorkflowTags, read_tags_untrusted

FULL_SCAN_INTERVAL_S: Final = 3600.0
"""The time between full scans. Only a full scan notices deleted, archived and renamed repositories."""
RETRY_S: Final = 600.0
"""The delay before retrying unreadable repositories. Some are never readable, and each attempt costs requests."""
TAG_CACHE_MAX: Final = 100_000
UNREADABLE_MESSAGE: Final = "cannot read the repository's workflows"
_GRAPHQL_UNAVAILABLE: Final = (200, 400, 403, 404)
"""The statuses that GraphQL returns if the token may not use it or, for 200, if the server is too old for the query."""


@dataclass(slots=True)
class TagCache:
    """The tags of all files read so far, by Git object ID. The value is None for a file without tags."""

    by_oid: BoundedCache[str, WorkflowTags | None] = field(
        default_factory=lambda: BoundedCache(TAG_CACHE_MAX, lru=False)
    )

    async def read(self, oid: str, content: bytes) -> None:
        """Parse a file's tags and cache them."""
        tags = None
        if may_have_tags(content):
            tags = await trio.to_thread.run_sync(read_tags_untrusted, content)
            tags = tags if tags.tags or tags.unknown else None
        self.by_oid.put(oid, tags)


class RepositoryScanner:
    """The repositories of one owner as of the last scan. Scanners may share a tag cache.

    Without `reads_files`, the results have no workflows, and cost only the listing.
    """

    def __init__(
        self,
        api: GitHubApi,
        owner: str,
        tag_cache: TagCache | None = None,
        clock: Callable[[], float] = trio.current_time,
        *,
        reads_files: bool = True,
    ) -> None:
        self.api, self._reads_files = api, reads_files
        self.results: dict[int, ScanResult] = {}
        self._tag_cache = tag_cache or TagCache()
        self._clock = clock
        self._full_scan_at = self._retry_at = -inf
        self._newest_push = ""
        """The time of the newest push seen by a completed scan."""
        self._rest = RestSource(api, owner)
        self._source: RepositorySource = GraphQLSource(api, owner) if api.host.graphql and api.token else self._rest

    @property
    def unreadable(self) -> int:
        """The number of malformed entries in the host's repository listing."""
        return self._source.unreadable

    @property
    def uses_graphql(self) -> bool:
        return self._source is not self._rest

    async def scan(self, *, full: bool = False, extra: ExtraQuery | None = None) -> list[ScanResult]:
        """Scan for changes. Return the repositories that are new, have changed or were unreadable before.

        Raise ApiError if the listing fails. Partial results remain in `results`. Only GraphQL serves `extra`.
        """
        if isinstance(self._source, GraphQLSource):
            self._source.extra = extra
        self._full_scan_at = -inf if full else self._full_scan_at
        try:
            return await self._scan()
        except (RateLimited, OwnerUnavailable):
            raise
        except ApiError as error:
            if self._source is self._rest or self.results or error.status not in _GRAPHQL_UNAVAILABLE:
                raise
            self._source = self._rest
            return await self._scan()

    async def _scan(self) -> list[ScanResult]:
        now, retry_at = self._clock(), self._retry_at
        self._retry_at = -inf  # if this scan is interrupted, the next one retries the remaining repositories
        is_full_scan = now >= self._full_scan_at
        push_times: dict[int, str] = {}
        changed: list[ScanResult] = []
        is_first = self._reads_files and not self.results
        async with aclosing(
            self._source.iter_pages("newest" if not is_full_scan else "first" if is_first else "whole")
        ) as pages:
            async for page in pages:
                push_times |= {repository.id: repository.pushed_at for repository in page}
                changed += await self._scan_repositories(
                    [repository for repository in page if self._is_new(repository)]
                )
                if not is_full_scan and page and page[-1].pushed_at < self._newest_push:
                    break
        if is_full_scan:
            self.results = {id_: result for id_, result in self.results.items() if id_ in push_times}
            self._full_scan_at = now + FULL_SCAN_INTERVAL_S
        if now >= retry_at:
            scanned_ids = {result.repository.id for result in changed}
            unreadable = [
                result.repository for id_, result in self.results.items() if result.problem and id_ not in scanned_ids
            ]
            changed += await self._scan_repositories(unreadable)
            retry_at = now + RETRY_S
        self._retry_at, self._newest_push = retry_at, max(self._newest_push, *push_times.values(), "")
        return changed

    def _is_new(self, repository: ListedRepository) -> bool:
        previous = self.results.get(repository.id)
        return previous is None or previous.repository != replace(repository, files=None)

    async def _scan_repositories(self, repositories: Sequence[ListedRepository]) -> list[ScanResult]:
        """Read the workflows of new or changed repositories.

        Files are fetched only if the listing did not include them.
        """
        if not self._reads_files:
            repositories = [replace(repository, files=()) for repository in repositories]
        files = {repository.id: repository.files for repository in repositories if repository.files is not None}
        to_fetch = []
        for repository in repositories:
            previous = self.results.get(repository.id, ScanResult(repository, problem=UNREADABLE_MESSAGE))
            self.results[repository.id] = ScanResult(
                replace(repository, files=None), previous.workflows, UNREADABLE_MESSAGE
            )
            if repository.tree and repository.tree == previous.repository.tree and not previous.problem:
                self.results[repository.id] = replace(
                    self.results[repository.id], problem=""
                )  # the workflow directory is unchanged
            elif repository.files is None:
                to_fetch.append(repository)
        files |= await self._source.fetch_files(to_fetch) if to_fetch else {}
        for id_, repository_files in files.items():
            self.results[id_] = await self._read_workflows(self.results[id_].repository, repository_files)
        return [self.results[repository.id] for repository in repositories]

    async def _read_workflows(self, repository: ListedRepository, files: Iterable[RepositoryFile]) -> ScanResult:
        """Find the tagged workflows among the files of a repository."""
        workflows: list[TaggedWorkflow] = []
        for file in files:
            if not file.is_workflow:
                continue
            if file.oid not in self._tag_cache.by_oid:
                try:
                    content = (
                        await self._source.fetch_content(repository, file) if file.content is None else file.content
                    )
                except RateLimited:
                    raise
                except ApiError as error:
                    return ScanResult(repository, tuple(workflows), error.message)
                await self._tag_cache.read(file.oid, content)
            if tags := self._tag_cache.by_oid.get(file.oid):
                workflows.append(TaggedWorkflow(file.path, file.oid, tags))
        return ScanResult(repository, tuple(workflows))
