"""Repository listing through the REST API, for Gitea, Forgejo and GitHub tokens that cannot use GraphQL."""

import base64
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from typing import Any, Final, NamedTuple

from coterie.forge.client.api import RAW, GitHubApi
from coterie.forge.client.responses import ApiError, NoSuchOwner, RateLimited
from coterie.forge.discovery.models import ListedRepository, RepositoryFile, ScanMode, parse_entries

NOT_FOUND: Final = 404
_NEWEST_FIRST: Final = {"sort": "pushed", "direction": "desc"}


class Endpoint(NamedTuple):
    """The request that lists an owner's repositories, newest first, and the path of the owner itself."""

    path: str
    params: Mapping[str, str | int]
    owner_path: str


class RestSource:
    """A `RepositorySource` for one owner that uses one request per repository to list files."""

    def __init__(self, api: GitHubApi, owner: str) -> None:
        self._api = api
        self._owner = owner
        self.unreadable = 0
        self._endpoint: Endpoint | None = None

    async def iter_pages(self, mode: ScanMode) -> AsyncGenerator[Sequence[ListedRepository]]:
        self.unreadable = 0
        if self._endpoint is None:
            self._endpoint = await self.find_endpoint()
        async with aclosing(self._api.iter_pages(self._endpoint.path, self._endpoint.params)) as responses:
            async for response in responses:
                document = response.json()
                nodes = document.get("data") if isinstance(document, dict) else document
                if not isinstance(nodes, list):
                    raise response.build_format_error()
                repositories, malformed = parse_entries(nodes, _parse_repository)
                self.unreadable += malformed
                yield [repository for repository in repositories if repository is not None]

    async def fetch_files(self, repositories: Sequence[ListedRepository]) -> dict[int, tuple[RepositoryFile, ...]]:
        """Return the workflow files of each readable repository, by repository ID.

        Raise RateLimited if the rate limit is exceeded.
        """
        files_by_id = {}
        for repository in repositories:
            try:
                files_by_id[repository.id] = await self._list_files(repository)
            except RateLimited:
                raise
            except ApiError:  # the caller treats an omitted repository as unreadable
                continue
        return files_by_id

    async def fetch_content(self, repository: ListedRepository, file: RepositoryFile) -> bytes:
        """Download a file. Raise ApiError on failure."""
        path = f"/repos/{repository.full_name}/git/blobs/{file.oid}"
        if self._api.host.dialect.has_raw_blobs:
            return (await self._api.get(path, accept=RAW)).body
        return base64.b64decode((await self._api.get(path)).json_object().get("content") or "")

    async def find_endpoint(self) -> Endpoint:
        """Organizations and users have different endpoints. Raise ApiError on failure."""
        name, organization, user = self._owner, f"/orgs/{self._owner}", f"/users/{self._owner}"
        if self._api.host.dialect.needs_repository_search:
            for path in (organization, user):
                if (owner := await self._get_or_none(path)) is not None:
                    params = {"uid": owner.get("id", 0), "exclusive": "true", "sort": "updated", "order": "desc"}
                    return Endpoint("/repos/search", params, path)
            raise NoSuchOwner(self._api.host.name, name)
        owner = await self._get_or_none(user)
        if owner is None:
            raise NoSuchOwner(self._api.host.name, name)
        if owner.get("type") == "Organization":
            return Endpoint(f"{organization}/repos", _NEWEST_FIRST, organization)
        login = (await self._api.get("/user")).json_object().get("login") if self._api.token else ""
        if str(login).lower() == name.lower():  # /users/NAME/repos lists only public repositories
            return Endpoint("/user/repos", {**_NEWEST_FIRST, "affiliation": "owner"}, user)
        return Endpoint(f"{user}/repos", _NEWEST_FIRST, user)

    async def _get_or_none(self, path: str) -> dict[str, Any] | None:
        try:
            return (await self._api.get(path)).json_object()
        except ApiError as error:
            if error.status != NOT_FOUND:
                raise
            return None

    async def _list_files(self, repository: ListedRepository) -> tuple[RepositoryFile, ...]:
        for directory in self._api.host.dialect.workflow_dirs:
            try:
                entries = (await self._api.get(f"/repos/{repository.full_name}/contents/{directory}")).json()
            except ApiError as error:
                if error.status != NOT_FOUND:
                    raise
                continue
            files, _ = parse_entries(entries if isinstance(entries, list) else [], _parse_file)
            return tuple(file for file in files if file is not None)
        return ()


def _parse_file(node: Mapping[str, Any]) -> RepositoryFile | None:
    """Parse a directory entry. Return None for a directory, symlink or submodule."""
    return RepositoryFile(node["path"], node["sha"], node["size"]) if node["type"] == "file" else None


def _parse_repository(node: Mapping[str, Any]) -> ListedRepository | None:
    """Parse a repository. Return None if it is archived."""
    if node.get("archived"):
        return None
    return ListedRepository(
        id=node["id"],
        full_name=node["full_name"],
        pushed_at=node.get("pushed_at") or node.get("updated_at") or "",
        branch=node.get("default_branch") or "",
        is_private=node["private"],
        is_fork=node["fork"],
        is_mirror=bool(node.get("mirror") or node.get("mirror_url")),
        files=() if node.get("empty") else None,
        is_empty=bool(node.get("empty")),
        owner_id=str(node["owner"]["id"]),
    )
