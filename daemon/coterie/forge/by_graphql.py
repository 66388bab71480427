"""Asks GitHub for a hundred repositories and all their workflows at once.

GraphQL gives up after 10 seconds, and says so by 502 or 504 or by parts that are missing; then less is asked for.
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
"""The repositories that may have been pushed to since the last look without a second request."""
FILES_AT_ONCE: Final = 25
"""The number of repositories whose files are asked for at once."""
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
    """The repositories of one owner on GitHub."""

    def __init__(self, api: GitHubApi, owner: str) -> None:
        self._api = api
        self._owner = owner
        self.unreadable = 0

    async def pages(self, look: Look) -> AsyncGenerator[Sequence[FoundRepository]]:
        """See `Source`."""
        sizes, self.unreadable = list(PAGE_SIZES), 0
        after: str | None = None
        while True:
            size = POLL_SIZE if look == "newest" and after is None else sizes[0]
            variables = {"owner": self._owner, "first": size, "after": after, "files": look == "first"}
            answer = await self._ask(_LIST, variables, is_last_try=len(sizes) == 1)
            if answer is None:
                sizes.pop(0)
                continue
            try:
                listed = self._owned(answer)["repositories"]
                nodes, info = listed["nodes"], listed["pageInfo"]
                after = info["endCursor"] if info["hasNextPage"] else None
            except (KeyError, TypeError):
                raise answer.answer.odd() from None
            found, odd = readable(nodes, _repository)
            self.unreadable += odd
            yield found
            if after is None:
                return

    async def files(self, repositories: Sequence[FoundRepository]) -> dict[int, tuple[File, ...]]:
        """See `Source`. Raises ApiError."""
        found: dict[int, tuple[File, ...]] = {}
        waiting, size = list(repositories), FILES_AT_ONCE
        while waiting:
            asked = waiting[:size]
            names = {f"n{index}": each.full_name.partition("/")[2] for index, each in enumerate(asked)}
            parts = [f"r{name}: repository(owner: $owner, name: ${name}) {{ {_TREE % _FILES} }}" for name in names]
            query = (
                f"query($owner: String!, {', '.join(f'${name}: String!' for name in names)}) {{ {' '.join(parts)} }}"
            )
            answer = await self._ask(query, {"owner": self._owner, **names}, is_last_try=size == 1)
            if answer is None:
                size = max(1, size // 2)
                continue
            nodes = [answer.data.get(f"r{name}") for name in names]
            found |= {each.id: _files(node["object"]) for each, node in zip(asked, nodes, strict=True) if node}
            waiting = waiting[size:]
        return found

    async def content(self, repository: FoundRepository, file: File) -> bytes:
        """See `Source`. Raises ApiError."""
        answer = await self._api.get(f"/repos/{repository.full_name}/git/blobs/{file.oid}", accept=RAW)
        return answer.body

    async def _ask(self, query: str, variables: Mapping[str, object], is_last_try: bool) -> GraphQLAnswer | None:
        """The answer; None if less has to be asked for."""
        try:
            answer = await self._api.graphql(query, variables)
        except ApiError as error:
            if error.status in _TOO_MUCH and not is_last_try:
                return None
            raise
        is_cut = any(error.get("type") == _LIMITS_EXCEEDED for error in answer.errors)
        return None if is_cut and not is_last_try else answer

    def _owned(self, answer: GraphQLAnswer) -> Mapping[str, Any]:
        owner: Mapping[str, Any] | None = answer.data["repositoryOwner"]
        if owner is not None:
            return owner
        if answer.errors:  # such as single sign-on
            forbidden = replace(answer.answer, status=FORBIDDEN)  # GraphQL says 200 whatever happens
            refused = refusal("GraphQL", forbidden, self._api.token.source if self._api.token else "")
            raise OwnerRefused(refused.message, refused.hint, forbidden)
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
