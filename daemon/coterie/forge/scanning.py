"""Finds the tagged workflows of an owner's repositories, and afterwards asks only for what is new.

A first look takes one request for a hundred repositories, and one that finds nothing new takes one in all.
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
"""The time between looks at the whole list: deleted, archived and renamed ones are not among the newest pushes."""
RETRY_S: Final = 600.0
"""The time until unreadable repositories are tried again: some never can be read, and each try costs requests."""
KNOWN_MAX: Final = 100_000
UNREAD: Final = "its workflows could not be read"
_CLOSED: Final = (200, 400, 403, 404)
"""The answers of GraphQL to tokens that may not use it; and 200 for a query that an older server does not know."""


@dataclass(slots=True)
class KnownTags:
    """The tags of all files that were read, by the ids of their contents; None for a file without any."""

    by_oid: BoundedCache[str, WorkflowTags | None] = field(default_factory=lambda: BoundedCache(KNOWN_MAX, lru=False))

    async def read(self, oid: str, content: bytes) -> None:
        """Reads the tags of a file."""
        tags = None
        if may_have_tags(content):
            tags = await trio.to_thread.run_sync(read_tags_untrusted, content)
            tags = tags if tags.tags or tags.unknown else None
        self.by_oid.put(oid, tags)


class Scanner:
    """The repositories of one owner as they were at the last look. Scanners may share what they know of files."""

    def __init__(
        self,
        api: GitHubApi,
        owner: str,
        known: KnownTags | None = None,
        clock: Callable[[], float] = trio.current_time,
    ) -> None:
        self.api = api
        self.found: dict[int, Found] = {}
        self._known = known or KnownTags()
        self._clock = clock
        self._whole_at = self._retry_at = -inf
        self._newest = ""
        """The time of the newest push that a whole look has seen."""
        self._rest = ByRest(api, owner)
        self._source: Source = ByGraphQL(api, owner) if api.host.graphql and api.token else self._rest

    @property
    def unreadable(self) -> int:
        """The number of repositories that the host could not even list."""
        return self._source.unreadable

    async def look(self) -> list[Found]:
        """Asks what is new. Returns the repositories that are new, or have changed, or could not be read before.

        Raises ApiError where the list cannot be had. What was found until then is kept in `found`.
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
        self._retry_at = -inf  # should this look be cut short, the next one takes up what is left
        is_whole = now >= self._whole_at
        listed: dict[int, str] = {}
        changed: list[Found] = []
        async with aclosing(
            self._source.pages("newest" if not is_whole else "whole" if self.found else "first")
        ) as pages:
            async for page in pages:
                listed |= {each.id: each.pushed_at for each in page}
                changed += await self._take([each for each in page if self._is_new(each)])
                if not is_whole and page and page[-1].pushed_at < self._newest:
                    break
        if is_whole:
            self.found = {id_: found for id_, found in self.found.items() if id_ in listed}
            self._whole_at = now + WHOLE_S
        if now >= retry_at:
            done = {found.repository.id for found in changed}
            unread = [found.repository for id_, found in self.found.items() if found.problem and id_ not in done]
            changed += await self._take(unread)
            retry_at = now + RETRY_S
        self._retry_at, self._newest = retry_at, max(self._newest, *listed.values(), "")
        return changed

    def _is_new(self, listed: FoundRepository) -> bool:
        known = self.found.get(listed.id)
        return known is None or known.repository != replace(listed, files=None)

    async def _take(self, repositories: Sequence[FoundRepository]) -> list[Found]:
        """Reads the workflows of new repositories, asking for files only where nobody has told them yet."""
        files = {each.id: each.files for each in repositories if each.files is not None}
        asked = []
        for each in repositories:
            known = self.found.get(each.id, Found(each, problem=UNREAD))
            self.found[each.id] = Found(replace(each, files=None), known.workflows, UNREAD)
            if each.tree and each.tree == known.repository.tree and not known.problem:
                self.found[each.id] = replace(self.found[each.id], problem="")  # what was pushed is elsewhere
            elif each.files is None:
                asked.append(each)
        files |= await self._source.files(asked) if asked else {}
        for id_, its in files.items():
            self.found[id_] = await self._read(self.found[id_].repository, its)
        return [self.found[each.id] for each in repositories]

    async def _read(self, repository: FoundRepository, files: Iterable[File]) -> Found:
        """The tagged workflows among the files of a repository."""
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
