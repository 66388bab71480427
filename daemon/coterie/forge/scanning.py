"""Incremental scanning of an owner's repositories for tagged workflows.

The first scan takes one request per 100 repositories. A later scan that finds no changes takes a single request.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final

import trio

from coterie.forge.answers import ApiError, Limited, OwnerRefused
from coterie.forge.api import GitHubApi
from coterie.forge.by_graphql import ByGraphQL
from coterie.forge.by_rest import ByRest
from coterie.forge.found import File, Found, FoundRepository, FoundWorkflow, Source, may_have_tags
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.workflow.tags import WorkflowTags, read_tags_untrusted

WHOLE_S: Final = 3600.0
"""The time between full scans. Only a full scan notices deleted, archived and renamed repositories."""
RETRY_S: Final = 600.0
"""The delay before retrying unreadable repositories. Some are never readable, and each attempt costs requests."""
KNOWN_MAX: Final = 100_000
UNREAD: Final = "cannot read the repository's workflows"
_CLOSED: Final = (200, 400, 403, 404)
"""GraphQL's statuses for tokens that may not use it, and 200 for a query that an older server does not support."""


@dataclass(slots=True)
class KnownTags:
    """The tags of all files read so far, by Git object ID. The value is None for a file without tags."""

    by_oid: BoundedCache[str, WorkflowTags | None] = field(default_factory=lambda: BoundedCache(KNOWN_MAX, lru=False))

    async def read(self, oid: str, content: bytes) -> None:
        """Parse a file's tags and cache them."""
        tags = None
        if may_have_tags(content):
            tags = await trio.to_thread.run_sync(read_tags_untrusted, content)
            tags = tags if tags.tags or tags.unknown else None
        self.by_oid.put(oid, tags)


class Scanner:
    """The repositories of one owner as of the last scan. Scanners may share a tag cache."""

    def __init__(
        self,
        api: GitHubApi,
        owner: str,
        tag_cache: KnownTags | None = None,
        clock: Callable[[], float] = trio.current_time,
    ) -> None:
        self.api = api
        self.found: dict[int, Found] = {}
        self._known = tag_cache or KnownTags()
        self._clock = clock
        self._whole_at = self._retry_at = -inf
        self._newest = ""
        """The time of the newest push seen by a completed scan."""
        self._rest = ByRest(api, owner)
        self._source: Source = ByGraphQL(api, owner) if api.host.graphql and api.token else self._rest

    @property
    def unreadable(self) -> int:
        """The number of malformed entries in the host's repository listing."""
        return self._source.unreadable

    async def look(self) -> list[Found]:
        """Scan for changes. Return the repositories that are new, have changed or were unreadable before.

        Raise ApiError if the listing fails. Partial results remain in `results`.
        """
        try:
            return await self._look()
        except (Limited, OwnerRefused):
            raise
        except ApiError as error:
            if self._source is self._rest or self.found or error.status not in _CLOSED:
                raise
            self._source = self._rest
            return await self._look()

    async def _look(self) -> list[Found]:
        now, retry_at = self._clock(), self._retry_at
        self._retry_at = -inf  # if this scan is interrupted, the next one retries the remaining repositories
        is_full_scan = now >= self._whole_at
        push_times: dict[int, str] = {}
        changed: list[Found] = []
        async with aclosing(
            self._source.pages("newest" if not is_full_scan else "whole" if self.found else "first")
        ) as pages:
            async for page in pages:
                push_times |= {repository.id: repository.pushed_at for repository in page}
                changed += await self._take([repository for repository in page if self._is_new(repository)])
                if not is_full_scan and page and page[-1].pushed_at < self._newest:
                    break
        if is_full_scan:
            self.found = {id_: result for id_, result in self.found.items() if id_ in push_times}
            self._whole_at = now + WHOLE_S
        if now >= retry_at:
            scanned_ids = {result.repository.id for result in changed}
            unreadable = [
                result.repository for id_, result in self.found.items() if result.problem and id_ not in scanned_ids
            ]
            changed += await self._take(unreadable)
            retry_at = now + RETRY_S
        self._retry_at, self._newest = retry_at, max(self._newest, *push_times.values(), "")
        return changed

    def _is_new(self, repository: FoundRepository) -> bool:
        previous = self.found.get(repository.id)
        return previous is None or previous.repository != replace(repository, files=None)

    async def _take(self, repositories: Sequence[FoundRepository]) -> list[Found]:
        """Read the workflows of new or changed repositories, fetching files only if the listing did not include
        them.
        """
        files = {repository.id: repository.files for repository in repositories if repository.files is not None}
        to_fetch = []
        for repository in repositories:
            previous = self.found.get(repository.id, Found(repository, problem=UNREAD))
            self.found[repository.id] = Found(replace(repository, files=None), previous.workflows, UNREAD)
            if repository.tree and repository.tree == previous.repository.tree and not previous.problem:
                self.found[repository.id] = replace(
                    self.found[repository.id], problem=""
                )  # the workflow directory is unchanged
            elif repository.files is None:
                to_fetch.append(repository)
        files |= await self._source.files(to_fetch) if to_fetch else {}
        for id_, repository_files in files.items():
            self.found[id_] = await self._read(self.found[id_].repository, repository_files)
        return [self.found[repository.id] for repository in repositories]

    async def _read(self, repository: FoundRepository, files: Iterable[File]) -> Found:
        """Find the tagged workflows among the files of a repository."""
        workflows: list[FoundWorkflow] = []
        for file in files:
            if not file.is_workflow:
                continue
            if file.oid not in self._known.by_oid:
                try:
                    content = await self._source.content(repository, file) if file.content is None else file.content
                except Limited:
                    raise
                except ApiError as error:
                    return Found(repository, tuple(workflows), error.message)
                await self._known.read(file.oid, content)
            if tags := self._known.by_oid.get(file.oid):
                workflows.append(FoundWorkflow(file.path, file.oid, tags))
        return Found(repository, tuple(workflows))
