"""Repository listing through GitHub's GraphQL API, which returns up to 100 repositories and their workflows per query.

GitHub aborts a query after 10 seconds, with status 502 or 504 or with partial data. The query is then retried with a
smaller page size.
"""

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, Protocol

from coterie.forge.client.api import RAW, GitHubApi
from coterie.forge.client.responses import ApiError, GraphQLResponse, NoSuchOwner, OwnerUnavailable, build_api_error
from coterie.forge.discovery.models import ListedRepository, RepositoryFile, ScanMode, parse_entries

WORKFLOWS_DIR: Final = ".github/workflows"
PAGE_SIZES: Final = (100, 50, 25, 10)
POLL_SIZE: Final = 25
"""The size of a poll's first page. A second request is needed only if more repositories received pushes."""
FILES_BATCH_SIZE: Final = 25
"""The number of repositories whose files are requested in one query."""
FORBIDDEN: Final = 403
_TIMEOUT_STATUSES: Final = (502, 504)
_LIMITS_EXCEEDED: Final = "RESOURCE_LIMITS_EXCEEDED"

_FILES: Final = "entries { name type oid object { ... on Blob { byteSize isBinary isTruncated text } } }"
_TREE: Final = f'object(expression: "HEAD:{WORKFLOWS_DIR}") {{ ... on Tree {{ oid %s }} }}'
_LIST: Final = f"""
query($owner: String!, $first: Int!, $after: String, $files: Boolean!, %(declarations)s) {{
  %(fields)s
  repositoryOwner(login: $owner) {{
    repositories(
      first: $first, after: $after, ownerAffiliations: [OWNER], isArchived: false,
      orderBy: {{field: PUSHED_AT, direction: DESC}}
    ) {{
      pageInfo {{ endCursor hasNextPage }}
      nodes {{
        databaseId nameWithOwner pushedAt isPrivate isFork isMirror
        owner {{ ... on User {{ databaseId }} ... on Organization {{ databaseId }} }}
        defaultBranchRef {{ name target {{ oid }} }}
        {_TREE % _FILES.replace("entries", "entries @include(if: $files)")}
      }}
    }}
  }}
}}"""


class ExtraQuery(Protocol):
    """Top-level fields that are added to the first request of a listing, which saves them a request of their own."""

    @property
    def variables(self) -> Mapping[str, str]: ...

    @property
    def declarations(self) -> str: ...

    @property
    def fields(self) -> str: ...

    def read(self, response: GraphQLResponse) -> None:
        """Take the result from a response. May raise ApiError."""
        ...


class GraphQLSource:
    """A `RepositorySource` for one owner on GitHub. The next listing takes `extra`, and drops it if it times out."""

    def __init__(self, api: GitHubApi, owner: str) -> None:
        self._api = api
        self._owner = owner
        self.unreadable = 0
        self.extra: ExtraQuery | None = None

    async def iter_pages(self, mode: ScanMode) -> AsyncGenerator[Sequence[ListedRepository]]:
        sizes, self.unreadable = list(PAGE_SIZES), 0
        after: str | None = None
        while True:
            size = POLL_SIZE if mode == "newest" and after is None else sizes[0]
            variables = {"owner": self._owner, "first": size, "after": after, "files": mode == "first"}
            extra, self.extra = self.extra, None
            parts = {"declarations": extra.declarations if extra else "", "fields": extra.fields if extra else ""}
            variables |= extra.variables if extra else {}
            response = await self._query(_LIST % parts, variables, is_last_try=len(sizes) == 1)
            if response is None:
                sizes.pop(0)
                continue
            try:
                connection = self._extract_owner(response)["repositories"]
                nodes, page_info = connection["nodes"], connection["pageInfo"]
                after = page_info["endCursor"] if page_info["hasNextPage"] else None
            except (KeyError, TypeError):
                raise response.response.build_format_error() from None
            if extra is not None:
                extra.read(response)
            repositories, malformed = parse_entries(nodes, _parse_repository)
            self.unreadable += malformed
            yield repositories
            if after is None:
                return

    async def fetch_files(self, repositories: Sequence[ListedRepository]) -> dict[int, tuple[RepositoryFile, ...]]:
        """Return the workflow files of each repository, by repository ID. Raise ApiError on failure."""
        files_by_id: dict[int, tuple[RepositoryFile, ...]] = {}
        remaining, size = list(repositories), FILES_BATCH_SIZE
        while remaining:
            batch = remaining[:size]
            names = {f"n{index}": repository.full_name.partition("/")[2] for index, repository in enumerate(batch)}
            parts = [f"r{name}: repository(owner: $owner, name: ${name}) {{ {_TREE % _FILES} }}" for name in names]
            query = (
                f"query($owner: String!, {', '.join(f'${name}: String!' for name in names)}) {{ {' '.join(parts)} }}"
            )
            response = await self._query(query, {"owner": self._owner, **names}, is_last_try=size == 1)
            if response is None:
                size = max(1, size // 2)
                continue
            nodes = [response.data.get(f"r{name}") for name in names]
            files_by_id |= {
                repository.id: _parse_files(node["object"])
                for repository, node in zip(batch, nodes, strict=True)
                if node
            }
            remaining = remaining[size:]
        return files_by_id

    async def fetch_content(self, repository: ListedRepository, file: RepositoryFile) -> bytes:
        """Download a file. Raise ApiError on failure."""
        response = await self._api.get(f"/repos/{repository.full_name}/git/blobs/{file.oid}", accept=RAW)
        return response.body

    async def _query(self, query: str, variables: Mapping[str, object], is_last_try: bool) -> GraphQLResponse | None:
        """Run a query. Return None if it has to be retried with a smaller size."""
        try:
            response = await self._api.graphql(query, variables)
        except ApiError as error:
            if error.status in _TIMEOUT_STATUSES and not is_last_try:
                return None
            raise
        is_truncated = any(error.get("type") == _LIMITS_EXCEEDED for error in response.errors)
        return None if is_truncated and not is_last_try else response

    def _extract_owner(self, response: GraphQLResponse) -> Mapping[str, Any]:
        owner: Mapping[str, Any] | None = response.data["repositoryOwner"]
        if owner is not None:
            return owner
        if response.errors:  # for example, single sign-on is required
            forbidden = replace(response.response, status=FORBIDDEN)  # GraphQL returns 200 even for errors
            error = build_api_error("GraphQL", forbidden, self._api.token.source if self._api.token else "")
            raise OwnerUnavailable(error.message, error.hint, forbidden)
        raise NoSuchOwner(self._api.host.name, self._owner)


def _parse_repository(node: Mapping[str, Any]) -> ListedRepository:
    branch, tree = node["defaultBranchRef"] or {"name": "", "target": {"oid": ""}}, node["object"] or {}
    return ListedRepository(
        id=node["databaseId"],
        full_name=node["nameWithOwner"],
        pushed_at=node["pushedAt"] or "",
        branch=branch["name"],
        commit=branch["target"]["oid"],
        is_private=node["isPrivate"],
        is_fork=node["isFork"],
        is_mirror=bool(node.get("isMirror")),
        owner_id=str(node.get("owner", {}).get("databaseId") or ""),
        tree=tree.get("oid", ""),
        files=_parse_files(tree) if "entries" in tree or not tree else None,
    )


def _parse_files(tree: Mapping[str, Any] | None) -> tuple[RepositoryFile, ...]:
    return tuple(_parse_file(entry) for entry in (tree or {}).get("entries") or () if entry["type"] == "blob")


def _parse_file(entry: Mapping[str, Any]) -> RepositoryFile:
    blob = entry["object"] or {}
    text = None if blob.get("isTruncated") else blob.get("text")
    content = b"" if blob.get("isBinary") else None if text is None else text.encode("utf-8", "surrogatepass")
    return RepositoryFile(f"{WORKFLOWS_DIR}/{entry['name']}", entry["oid"], blob.get("byteSize", 0), content)
