"""Repository listing through the REST API, for Gitea, Forgejo and GitHub tokens that cannot use GraphQL."""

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
"""The directories that each forge searches for workflows. The first one that exists is used."""
NOT_FOUND: Final = 404
_NEWEST_FIRST: Final = {"sort": "pushed", "direction": "desc"}


class ByRest:
    """A `RepositorySource` for one owner that uses one request per repository to list files."""

    def __init__(self, api: GitHubApi, owner: str) -> None:
        self._api = api
        self._owner = owner
        self.unreadable = 0
        self._list: tuple[str, dict[str, str | int]] | None = None

    async def pages(self, mode: Look) -> AsyncGenerator[Sequence[FoundRepository]]:
        self.unreadable = 0
        if self._list is None:
            self._list = await self._find_list()
        async with aclosing(self._api.pages(*self._list)) as responses:
            async for response in responses:
                document = response.json()
                nodes = document.get("data") if isinstance(document, dict) else document
                if not isinstance(nodes, list):
                    raise response.odd()
                repositories, malformed = readable(nodes, _repository)
                self.unreadable += malformed
                yield [repository for repository in repositories if repository is not None]

    async def files(self, repositories: Sequence[FoundRepository]) -> dict[int, tuple[File, ...]]:
        """Return the workflow files of each readable repository, by repository ID. Raise RateLimited if rate
        limited.
        """
        files_by_id = {}
        for repository in repositories:
            try:
                files_by_id[repository.id] = await self._files(repository)
            except Limited:
                raise
            except ApiError:  # omit the broken repository, which signals the failure, and continue with the others
                continue
        return files_by_id

    async def content(self, repository: FoundRepository, file: File) -> bytes:
        """Download a file. Raise ApiError on failure."""
        path = f"/repos/{repository.full_name}/git/blobs/{file.oid}"
        if self._api.host.kind == "github":
            return (await self._api.get(path, accept=RAW)).body
        return base64.b64decode((await self._api.get(path)).document().get("content") or "")

    async def _find_list(self) -> tuple[str, dict[str, str | int]]:
        """Return the path and parameters that list the owner's repositories. They differ for organizations and
        users.
        """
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
        login = (await self._api.get("/user")).document().get("login") if self._api.token else ""
        if str(login).lower() == name.lower():  # /users/NAME/repos lists only public repositories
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
        for directory in FOLDERS[self._api.host.kind]:
            try:
                entries = (await self._api.get(f"/repos/{repository.full_name}/contents/{directory}")).json()
            except ApiError as error:
                if error.status != NOT_FOUND:
                    raise
                continue
            files, _ = readable(entries if isinstance(entries, list) else [], _file)
            return tuple(file for file in files if file is not None)
        return ()


def _file(node: Mapping[str, Any]) -> File | None:
    """Parse a directory entry. Return None for a directory, symlink or submodule."""
    return File(node["path"], node["sha"], node["size"]) if node["type"] == "file" else None


def _repository(node: Mapping[str, Any]) -> FoundRepository | None:
    """Parse a repository. Return None if it is archived."""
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
