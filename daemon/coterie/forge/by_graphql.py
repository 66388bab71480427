"""Repository listing through GitHub's GraphQL API, which returns up to 100 repositories and their workflows per query.

GitHub aborts a query after 10 seconds, with status 502 or 504 or with partial data. The query is then retried with a
smaller page size.
"""

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from coterie.forge.answers import ApiError, GraphQLAnswer, NoSuchOwner, OwnerRefused, refusal
from coterie.forge.api import RAW, GitHubApi
from coterie.forge.found import File, FoundRepository, Look, readable

FOLDER: Final = ".github/workflows"
PAGE_SIZES: Final = (100, 50, 25, 10)
POLL_SIZE: Final = 25
"""The size of a poll's first page. A second request is needed only if more repositories than this were pushed to."""
FILES_AT_ONCE: Final = 25
"""The number of repositories whose files are requested in one query."""
FORBIDDEN: Final = 403
_TOO_MUCH: Final = (502, 504)
_LIMITS_EXCEEDED: Final = "RESOURCE_LIMITS_EXCEEDED"

_FILES: Final = "entries { name type oid object { ... on Blob { byteSize isBinary isTruncated text } } }"
_TREE: Final = f'object(expression: "HEAD:{FOLDER}") {{ ... on Tree {{ oid %s }} }}'
_LIST: Final = f"""
query($owner: String!, $first: Int!, $after: String, $files: Boolean!) {{
  repositoryOwner(login: $owner) {{
    repositories(
      first: $first, after: $after, ownerAffiliations: [OWNER], isArchived: false,
      orderBy: {{field: PUSHED_AT, direction: DESC}}
    ) {{
      pageInfo {{ endCursor hasNextPage }}
      nodes {{
        databaseId nameWithOwner pushedAt isPrivate isFork
        defaultBranchRef {{ name target {{ oid }} }}
        {_TREE % _FILES.replace("entries", "entries @include(if: $files)")}
      }}
    }}
  }}
}}"""


class ByGraphQL:
    """A `RepositorySource` for one owner on GitHub."""

    def __init__(self, api: GitHubApi, owner: str) -> None:
        self._api = api
        self._owner = owner
        self.unreadable = 0

    async def pages(self, mode: Look) -> AsyncGenerator[Sequence[FoundRepository]]:
        sizes, self.unreadable = list(PAGE_SIZES), 0
        after: str | None = None
        while True:
            size = POLL_SIZE if mode == "newest" and after is None else sizes[0]
            variables = {"owner": self._owner, "first": size, "after": after, "files": mode == "first"}
            response = await self._ask(_LIST, variables, is_last_try=len(sizes) == 1)
            if response is None:
                sizes.pop(0)
                continue
            try:
                connection = self._owned(response)["repositories"]
                nodes, page_info = connection["nodes"], connection["pageInfo"]
                after = page_info["endCursor"] if page_info["hasNextPage"] else None
            except (KeyError, TypeError):
                raise response.answer.odd() from None
            repositories, malformed = readable(nodes, _repository)
            self.unreadable += malformed
            yield repositories
            if after is None:
                return

    async def files(self, repositories: Sequence[FoundRepository]) -> dict[int, tuple[File, ...]]:
        """Return the workflow files of each repository, by repository ID. Raise ApiError on failure."""
        files_by_id: dict[int, tuple[File, ...]] = {}
        remaining, size = list(repositories), FILES_AT_ONCE
        while remaining:
            batch = remaining[:size]
            names = {f"n{index}": repository.full_name.partition("/")[2] for index, repository in enumerate(batch)}
            parts = [f"r{name}: repository(owner: $owner, name: ${name}) {{ {_TREE % _FILES} }}" for name in names]
            query = (
                f"query($owner: String!, {', '.join(f'${name}: String!' for name in names)}) {{ {' '.join(parts)} }}"
            )
            response = await self._ask(query, {"owner": self._owner, **names}, is_last_try=size == 1)
            if response is None:
                size = max(1, size // 2)
                continue
            nodes = [response.data.get(f"r{name}") for name in names]
            files_by_id |= {
                repository.id: _files(node["object"]) for repository, node in zip(batch, nodes, strict=True) if node
            }
            remaining = remaining[size:]
        return files_by_id

    async def content(self, repository: FoundRepository, file: File) -> bytes:
        """Download a file. Raise ApiError on failure."""
        response = await self._api.get(f"/repos/{repository.full_name}/git/blobs/{file.oid}", accept=RAW)
        return response.body

    async def _ask(self, query: str, variables: Mapping[str, object], is_last_try: bool) -> GraphQLAnswer | None:
        """Run a query. Return None if it has to be retried with a smaller size."""
        try:
            response = await self._api.graphql(query, variables)
        except ApiError as error:
            if error.status in _TOO_MUCH and not is_last_try:
                return None
            raise
        is_truncated = any(error.get("type") == _LIMITS_EXCEEDED for error in response.errors)
        return None if is_truncated and not is_last_try else response

    def _owned(self, response: GraphQLAnswer) -> Mapping[str, Any]:
        owner: Mapping[str, Any] | None = response.data["repositoryOwner"]
        if owner is not None:
            return owner
        if response.errors:  # for example, single sign-on is required
            forbidden = replace(response.answer, status=FORBIDDEN)  # GraphQL returns 200 even for errors
            error = refusal("GraphQL", forbidden, self._api.token.source if self._api.token else "")
            raise OwnerRefused(error.message, error.hint, forbidden)
        raise NoSuchOwner(self._api.host.name, self._owner)


def _repository(node: Mapping[str, Any]) -> FoundRepository:
    branch, tree = node["defaultBranchRef"] or {"name": "", "target": {"oid": ""}}, node["object"] or {}
    return FoundRepository(
        id=node["databaseId"],
        full_name=node["nameWithOwner"],
        pushed_at=node["pushedAt"] or "",
        branch=branch["name"],
        commit=branch["target"]["oid"],
        is_private=node["isPrivate"],
        is_fork=node["isFork"],
        tree=tree.get("oid", ""),
        files=_files(tree) if "entries" in tree or not tree else None,
    )


def _files(tree: Mapping[str, Any] | None) -> tuple[File, ...]:
    return tuple(_file(entry) for entry in (tree or {}).get("entries") or () if entry["type"] == "blob")


def _file(entry: Mapping[str, Any]) -> File:
    blob = entry["object"] or {}
    text = None if blob.get("isTruncated") else blob.get("text")
    content = b"" if blob.get("isBinary") else None if text is None else text.encode("utf-8", "surrogatepass")
    return File(f"{FOLDER}/{entry['name']}", entry["oid"], blob.get("byteSize", 0), content)
