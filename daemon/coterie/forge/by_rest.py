"""Asks for repositories one by one: Gitea and Forgejo have no GraphQL, and GitHub's is closed to some tokens."""

import base64
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from typing import Any, Final

from coterie.forge.answers import ApiError, Limited, NoSuchOwner
from coterie.forge.api import RAW, GitHubApi
from coterie.forge.found import File, FoundRepository, Look, readable
from coterie.forge.hosts import Kind

FOLDERS: Final[Mapping[Kind, tuple[str, ...]]] = {
    "github": (".github/workflows",),
    "gitea": (".gitea/workflows", ".github/workflows"),
    "forgejo": (".forgejo/workflows", ".gitea/workflows", ".github/workflows"),
}
"""The folders in which each server looks for workflows: the first that there is counts."""
NOT_FOUND: Final = 404
_NEWEST_FIRST: Final = {"sort": "pushed", "direction": "desc"}


class ByRest:
    """The repositories of one owner."""

    def __init__(self, api: GitHubApi, owner: str) -> None:
        self._api = api
        self._owner = owner
        self.unreadable = 0
        self._list: tuple[str, dict[str, str | int]] | None = None

    async def pages(self, look: Look) -> AsyncGenerator[Sequence[FoundRepository]]:
        """See `Source`."""
        self.unreadable = 0
        if self._list is None:
            self._list = await self._find_list()
        async with aclosing(self._api.pages(*self._list)) as answers:
            async for answer in answers:
                listed = answer.json()
                nodes = listed.get("data") if isinstance(listed, dict) else listed
                if not isinstance(nodes, list):
                    raise answer.odd()
                found, odd = readable(nodes, _repository)
                self.unreadable += odd
                yield [each for each in found if each is not None]

    async def files(self, repositories: Sequence[FoundRepository]) -> dict[int, tuple[File, ...]]:
        """See `Source`. Raises Limited."""
        found = {}
        for repository in repositories:
            try:
                found[repository.id] = await self._files(repository)
            except Limited:
                raise
            except ApiError:  # a broken repository stops no other; it is told by being left out
                continue
        return found

    async def content(self, repository: FoundRepository, file: File) -> bytes:
        """See `Source`. Raises ApiError."""
        path = f"/repos/{repository.full_name}/git/blobs/{file.oid}"
        if self._api.host.kind == "github":
            return (await self._api.get(path, accept=RAW)).body
        return base64.b64decode((await self._api.get(path)).document().get("content") or "")

    async def _find_list(self) -> tuple[str, dict[str, str | int]]:
        """The path and parameters of the owner's list: organisations have others than users."""
        name = self._owner
        if self._api.host.kind != "github":
            owner = await self._look_up(f"/orgs/{name}") or await self._look_up(f"/users/{name}")
            if owner is None:
                raise NoSuchOwner(self._api.host.name, name)
            return "/repos/search", {"uid": owner.get("id", 0), "exclusive": "true", "sort": "updated", "order": "desc"}
        owner = await self._look_up(f"/users/{name}")
        if owner is None:
            raise NoSuchOwner(self._api.host.name, name)
        if owner.get("type") == "Organization":
            return f"/orgs/{name}/repos", {**_NEWEST_FIRST}
        own = (await self._api.get("/user")).document().get("login") if self._api.token else ""
        if str(own).lower() == name.lower():  # the list of a user has only what is public
            return "/user/repos", {**_NEWEST_FIRST, "affiliation": "owner"}
        return f"/users/{name}/repos", {**_NEWEST_FIRST}

    async def _look_up(self, path: str) -> dict[str, Any] | None:
        try:
            return (await self._api.get(path)).document()
        except ApiError as error:
            if error.status != NOT_FOUND:
                raise
            return None

    async def _files(self, repository: FoundRepository) -> tuple[File, ...]:
        for folder in FOLDERS[self._api.host.kind]:
            try:
                entries = (await self._api.get(f"/repos/{repository.full_name}/contents/{folder}")).json()
            except ApiError as error:
                if error.status != NOT_FOUND:
                    raise
                continue
            files, _ = readable(entries if isinstance(entries, list) else [], _file)
            return tuple(file for file in files if file is not None)
        return ()


def _file(node: Mapping[str, Any]) -> File | None:
    """None for a folder, a link or another repository."""
    return File(node["path"], node["sha"], node["size"]) if node["type"] == "file" else None


def _repository(node: Mapping[str, Any]) -> FoundRepository | None:
    """None for one that is archived."""
    if node.get("archived"):
        return None
    return FoundRepository(
        id=node["id"],
        full_name=node["full_name"],
        pushed_at=node.get("pushed_at") or node.get("updated_at") or "",
        branch=node.get("default_branch") or "",
        is_private=node["private"],
        is_fork=node["fork"],
        files=() if node.get("empty") else None,
    )
