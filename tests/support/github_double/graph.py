"""Exposes the fake forge's state through GitHub's GraphQL API."""

from typing import Any

from support.github_double.double import Call, Reply, document, refused
from support.github_double.query import Execution, Parser, QueryError, arguments_named
from support.github_double.world import Repo, oid_of, rfc3339


def graphql(call: Call) -> Reply:
    """Execute a query. A query whose page size exceeds `page_max` fails with status 502."""
    query, variables = call.body["query"], call.body.get("variables") or {}
    if not call.token:
        return refused(401, "This endpoint requires you to be authenticated.")
    try:
        sizes = list(arguments_named("first", Parser(query, variables).query()))
    except QueryError as error:
        return document({"errors": [{"message": str(error)}]})
    quota = call.double.quota(call.token, "graphql")
    if max(sizes, default=0) > call.double.page_max:
        quota.remaining -= 10
        return Reply(502, {"Content-Type": "text/html"}, (b"<html>Unicorn!</html>",))
    limit = {"__typename": "RateLimit", "cost": 1, "remaining": quota.remaining - 1, "resetAt": rfc3339(quota.reset)}
    root = {
        "__typename": "Query",
        "repositoryOwner": lambda login: _owner(call, login),
        "repository": lambda owner, name, **_: _named(call, owner, name),
        "rateLimit": {**limit, "limit": quota.limit, "used": quota.limit - quota.remaining},
    }
    response = Execution(call.double.description.graphql).run(query, variables, root)
    is_forbidden = any(error.get("type") == "FORBIDDEN" for error in response.get("errors", ()))
    sso_header = "required; url=https://github.com/orgs/acme/sso?authorization_request=A1"
    return document(response, headers={"X-GitHub-SSO": sso_header} if is_forbidden else {})


def _owner(call: Call, login: str) -> Any:
    repos = call.double.world.of_owner(login)
    if login in call.double.sso:
        return RuntimeError("Resource protected by organization SAML enforcement.", "FORBIDDEN")
    if not repos and login.lower() not in call.double.world.users:
        return None

    def connection(first: int, after: str | None = None, **filters: Any) -> dict[str, Any]:
        matching = [repo for repo in repos if filters.get("isArchived") in (None, repo.archived)]
        start = int(after or 0)
        info = {"__typename": "PageInfo", "endCursor": str(start + first), "hasNextPage": start + first < len(matching)}
        nodes = [_node(repo) for repo in matching[start : start + first]]
        return {"__typename": "RepositoryConnection", "totalCount": len(matching), "pageInfo": info, "nodes": nodes}

    return {"__typename": "Organization", "login": login, "repositories": connection}


def _named(call: Call, owner: str, name: str) -> Any:
    repo = call.double.world.repos.get(f"{owner}/{name}".lower())
    missing = RuntimeError(f"Could not resolve to a Repository with the name '{owner}/{name}'.", "NOT_FOUND")
    return _node(repo) if repo else missing


def _node(repo: Repo) -> Any:
    if repo.fails:
        return RuntimeError("Something went wrong while executing your query.")
    commit = {"__typename": "Commit", "oid": repo.commit}
    return {
        "__typename": "Repository",
        "databaseId": repo.id,
        "name": repo.name,
        "nameWithOwner": repo.full_name,
        "isPrivate": repo.private,
        "isArchived": repo.archived,
        "isDisabled": False,
        "isEmpty": not repo.files,
        "isFork": repo.fork,
        "pushedAt": rfc3339(repo.pushed),
        "defaultBranchRef": {"__typename": "Ref", "name": repo.branch, "target": commit} if repo.files else None,
        "object": lambda expression=None, oid=None: _object(repo, expression, oid),
    }


def _object(repo: Repo, expression: str | None, oid: str | None) -> Any:
    if oid:
        content = next((text for text in repo.files.values() if oid_of("blob", text) == oid), None)
        return _blob(content) if content is not None else None
    path = (expression or "").partition(":")[2]
    entries = repo.entries(path)
    if not entries:
        return None
    nodes = [
        {
            "__typename": "TreeEntry",
            "name": name,
            "type": "tree" if text is None else "blob",
            "oid": repo.tree_oid(f"{path}/{name}") if text is None else oid_of("blob", text),
            "object": {"__typename": "Tree", "oid": "", "entries": []} if text is None else _blob(text),
        }
        for name, text in entries.items()
    ]
    return {"__typename": "Tree", "oid": repo.tree_oid(path), "entries": nodes}


def _blob(text: bytes) -> dict[str, Any]:
    is_binary = b"\0" in text
    is_truncated = len(text) > 512_000
    decoded = None if is_binary else text.decode("utf-8", "replace")[: 512_000 if is_truncated else None]
    return {
        "__typename": "Blob",
        "oid": oid_of("blob", text),
        "byteSize": len(text),
        "isBinary": is_binary,
        "isTruncated": is_truncated,
        "text": decoded,
    }
