"""Exposes the fake forge's state through GitHub's GraphQL API."""

import zlib
from functools import lru_cache
from typing import Any

import graphql

from support.fake_forge import rest
from support.fake_forge.descriptions import load_graphql_schema
from support.fake_forge.forge import Reply, RouteCall, make_error_reply, make_json_reply
from support.fake_forge.permissions import NOT_ACCESSIBLE
from support.fake_forge.state import Repo, compute_oid, format_rfc3339


class _PageTooLargeError(Exception):
    pass


def handle_graphql(call: RouteCall) -> Reply:
    """Execute a query against the published schema. One whose page size exceeds `page_max` fails with status 502."""
    if not call.token:
        return make_error_reply(401, "This endpoint requires you to be authenticated.")
    document, problems = _parse(call.body["query"])
    if problems:
        return make_json_reply({"errors": [{"message": problem.message} for problem in problems]})
    quota = call.forge.get_quota(call.token, "graphql")
    limit = {"cost": 1, "remaining": quota.remaining - 1, "resetAt": format_rfc3339(quota.reset)}
    root = {
        "repositoryOwner": lambda login: _resolve_owner(call, login),
        "repository": lambda owner, name, **_: _resolve_repository(call, owner, name),
        "rateLimit": {**limit, "limit": quota.limit, "used": quota.limit - quota.remaining},
    }

    def resolve(source: dict[str, Any], info: graphql.GraphQLResolveInfo, **arguments: Any) -> Any:
        if arguments.get("first", 0) > call.forge.page_max:
            raise _PageTooLargeError
        if info.field_name == "repository" and call.body["query"].count("repository(") > call.forge.batch_max:
            raise _PageTooLargeError
        if info.field_name == "pullRequests" and not call.forge.allows(call.token, "pull_requests", "read"):
            return RuntimeError(NOT_ACCESSIBLE, "FORBIDDEN")
        value = source[info.field_name]
        return value(**arguments) if callable(value) else value

    variables = call.body.get("variables")
    result = graphql.execute_sync(load_graphql_schema(), document, root, None, variables, field_resolver=resolve)
    if any(isinstance(error.original_error, _PageTooLargeError) for error in result.errors or ()):
        quota.remaining -= 10
        return Reply(502, {"Content-Type": "text/html"}, (b"<html>Unicorn!</html>",))
    errors = [_format_error(call, error) for error in result.errors or ()]
    sso = {"X-GitHub-SSO": "required; url=https://github.com/orgs/acme/sso?authorization_request=A1"}
    needs_sso = any("SAML" in error["message"] for error in errors)
    return make_json_reply(
        {"data": result.data, **({"errors": errors} if errors else {})}, 200, sso if needs_sso else {}
    )


@lru_cache
def _parse(query: str) -> tuple[Any, list[graphql.GraphQLError]]:
    try:
        document = graphql.parse(query)
    except graphql.GraphQLError as error:
        return None, [error]
    return document, graphql.validate(load_graphql_schema(), document)


def _format_error(call: RouteCall, error: graphql.GraphQLError) -> dict[str, Any]:
    """Format an error as GitHub does. Resolvers return a RuntimeError with the message and, optionally, the type."""
    if not isinstance(error.original_error, RuntimeError):
        call.forge.validation_errors.append(f"GraphQL: {error!r}")
        return {"message": error.message}
    return {"path": error.path, **dict(zip(("message", "type"), error.original_error.args, strict=False))}


def _resolve_owner(call: RouteCall, login: str) -> Any:
    repos = call.forge.state.list_repos(login)
    if login in call.forge.sso:
        return RuntimeError("Resource protected by organization SAML enforcement.", "FORBIDDEN")
    if not repos and login.lower() not in call.forge.state.users:
        return None

    def connection(first: int, after: str | None = None, **filters: Any) -> dict[str, Any]:
        matching = [repo for repo in repos if filters.get("isArchived") in (None, repo.archived)]
        start = int(after or 0)
        info = {"__typename": "PageInfo", "endCursor": str(start + first), "hasNextPage": start + first < len(matching)}
        nodes = [_make_repo_node(repo) for repo in matching[start : start + first]]
        return {"__typename": "RepositoryConnection", "totalCount": len(matching), "pageInfo": info, "nodes": nodes}

    return {"__typename": "Organization", "login": login, "repositories": connection}


def _resolve_repository(call: RouteCall, owner: str, name: str) -> Any:
    repo = call.forge.state.repos.get(f"{owner}/{name}".lower())
    missing = RuntimeError(f"Could not resolve to a Repository with the name '{owner}/{name}'.", "NOT_FOUND")
    if repo is None or repo.fails:
        return _make_repo_node(repo) if repo else missing

    def collaborators(login: str, **_: Any) -> dict[str, Any]:
        role, user = repo.collaborators.get(login, "none"), {"databaseId": call.forge.state.accounts.get(login)}
        return {"edges": [] if role == "none" else [{"permission": role.upper(), "node": user}]}

    rule = {
        "requiresDeployments": bool(repo.required_deployments),
        "requiredDeploymentEnvironments": repo.required_deployments,
    }
    visibility = "PRIVATE" if repo.private else "PUBLIC"
    return {
        **_make_repo_node(repo),
        "collaborators": collaborators,
        "visibility": visibility,
        "branchProtectionRules": {"nodes": [] if repo.protection is None else [rule]},
    }


def _make_repo_node(repo: Repo) -> Any:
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
        "isMirror": repo.mirror,
        "owner": {"__typename": "Organization", "databaseId": rest.OWNER_ID, "login": repo.owner},
        "id": f"R_{repo.id}",
        "sshUrl": f"git@github.test:{repo.full_name}.git",
        **dict.fromkeys(("description", "parent", "viewerPermission")),
        **dict.fromkeys(("hasIssuesEnabled", "hasWikiEnabled"), True),
        **dict.fromkeys(("mergeCommitAllowed", "rebaseMergeAllowed", "squashMergeAllowed"), True),
        "pushedAt": format_rfc3339(repo.pushed_at),
        "defaultBranchRef": {"__typename": "Ref", "name": repo.branch, "target": commit} if repo.files else None,
        "pullRequests": lambda first, **_: _make_connection("PullRequest", repo.pulls, first),
        "releases": lambda first, **_: _make_connection("Release", repo.releases, first),
        "object": lambda expression=None, oid=None: _resolve_object(repo, expression, oid),
    }


def _make_connection(kind: str, items: list[dict[str, Any]], first: int) -> dict[str, Any]:
    """Return the newest pull requests or releases. Any change to an item changes its `updatedAt`."""
    nodes = [
        {
            "__typename": kind,
            "number": item.get("number"),
            "databaseId": item.get("id"),
            "headRefOid": item.get("head", {}).get("sha"),
            "isDraft": item.get("draft", False),
            "updatedAt": format_rfc3339(zlib.crc32(repr(item).encode())),
        }
        for item in items[::-1][:first]
    ]
    return {"__typename": f"{kind}Connection", "totalCount": len(items), "nodes": nodes}


def _resolve_object(repo: Repo, expression: str | None, oid: str | None) -> Any:
    if oid:
        content = next((text for text in repo.files.values() if compute_oid("blob", text) == oid), None)
        return _make_blob_node(content) if content is not None else None
    path = (expression or "").partition(":")[2]
    entries = repo.list_entries(path)
    if not entries:
        return None
    nodes = [
        {
            "__typename": "TreeEntry",
            "name": name,
            "type": "tree" if text is None else "blob",
            "oid": repo.compute_tree_oid(f"{path}/{name}") if text is None else compute_oid("blob", text),
            "object": {"__typename": "Tree", "oid": "", "entries": []} if text is None else _make_blob_node(text),
        }
        for name, text in entries.items()
    ]
    return {"__typename": "Tree", "oid": repo.compute_tree_oid(path), "entries": nodes}


def _make_blob_node(text: bytes) -> dict[str, Any]:
    is_binary = b"\0" in text
    is_truncated = len(text) > 512_000
    decoded = None if is_binary else text.decode("utf-8", "replace")[: 512_000 if is_truncated else None]
    return {
        "__typename": "Blob",
        "oid": compute_oid("blob", text),
        "byteSize": len(text),
        "isBinary": is_binary,
        "isTruncated": is_truncated,
        "text": decoded,
    }
