"""Forwards the GraphQL requests of a job, such as those of `gh`, if they stay within its repository and permissions.

A mutation is checked and recorded as the REST request that has the same effect. The forge receives a reprinted
document, so it cannot interpret the text differently.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import graphql
from graphql import DocumentNode, FieldNode, FragmentDefinitionNode, GraphQLError, OperationDefinitionNode
from graphql.validation import ASTValidationRule

from coterie.actions.runner.service.http import HttpRequest, Response, build_json_response
from coterie.features.relay.api.api_relay import ApiRelay
from coterie.features.relay.api.graphql_fields import (
    AliasChecker,
    SelectionChecker,
    build_unsupported_error,
    remove_marked,
    require_read,
)
from coterie.features.relay.grant import MERGE_DENIED, RelayError
from coterie.features.relay.ref_rules import RefRules
from coterie.features.relay.upstream import Upstream, read_json

TOKENS_MAX: Final = 5000
LOOKUPS_MAX: Final = 10
_UNAMBIGUITY_RULES: Final[tuple[type[ASTValidationRule], ...]] = (
    *(graphql.UniqueArgumentNamesRule, graphql.UniqueInputFieldNamesRule, graphql.UniqueVariableNamesRule),
    *(graphql.UniqueFragmentNamesRule, graphql.KnownFragmentNamesRule, graphql.NoFragmentCyclesRule),
)
_SEARCH_SCOPE: Final = re.compile(r"\b(?:repo|org|user|owner|enterprise)\s*:", re.IGNORECASE)
_SEARCH_KIND: Final = re.compile(r"\b(?:is|type)\s*:\W*(issue|pr|pull)")
_KIND_QUALIFIERS: Final = {
    "issue": re.compile("(?:is|type):issue"),
    "pr": re.compile(r"(?:is|type):pr|review-requested:@?[\w-]+"),  # `gh pr status` has only the second
}
_LOCATE: Final = """query($id: ID!) { node(id: $id) {
  __typename
  ... on Repository { nameWithOwner }
  ... on Issue { number repository { nameWithOwner } }
  ... on PullRequest { number repository { nameWithOwner } }
  ... on IssueComment { fullDatabaseId repository { nameWithOwner } }
} }"""


class Mutation(NamedTuple):
    """A mutation whose input names its subject in `id_key`, the equivalent REST request, and its other inputs."""

    id_key: str
    method: str
    path: str
    keys: str = ""


_MERGES: Final = ("mergePullRequest", "enablePullRequestAutoMerge", "enqueuePullRequest")
_EDITS: Final = "title body state assigneeIds labelIds milestoneId"
_REVIEWERS: Final = "userIds teamIds botIds userLogins teamSlugs botLogins union"
MUTATIONS: Final = {
    "createIssue": Mutation("repositoryId", "POST", "{repository}/issues", f"{_EDITS} issueTemplate"),
    "updateIssue": Mutation("id", "PATCH", "/issues/{number}", _EDITS),
    "closeIssue": Mutation("issueId", "PATCH", "/issues/{number}", "stateReason"),
    "reopenIssue": Mutation("issueId", "PATCH", "/issues/{number}"),
    "addComment": Mutation("subjectId", "POST", "/issues/{number}/comments", "body"),
    "updateIssueComment": Mutation("id", "PATCH", "/issues/comments/{comment}", "body"),
    "deleteIssueComment": Mutation("id", "DELETE", "/issues/comments/{comment}"),
    "addLabelsToLabelable": Mutation("labelableId", "POST", "/issues/{number}/labels", "labelIds"),
    "removeLabelsFromLabelable": Mutation("labelableId", "DELETE", "/issues/{number}/labels", "labelIds"),
    "replaceActorsForAssignable": Mutation("assignableId", "PUT", "/issues/{number}/assignees", "actorIds actorLogins"),
    "createPullRequest": Mutation(
        "repositoryId", "POST", "{repository}/pulls", "title body baseRefName headRefName draft maintainerCanModify"
    ),
    "updatePullRequest": Mutation("pullRequestId", "PATCH", "/pulls/{number}", f"{_EDITS} baseRefName"),
    "closePullRequest": Mutation("pullRequestId", "PATCH", "/pulls/{number}"),
    "reopenPullRequest": Mutation("pullRequestId", "PATCH", "/pulls/{number}"),
    "markPullRequestReadyForReview": Mutation("pullRequestId", "PATCH", "/pulls/{number}"),
    "convertPullRequestToDraft": Mutation("pullRequestId", "PATCH", "/pulls/{number}"),
    "addPullRequestReview": Mutation("pullRequestId", "POST", "/pulls/{number}/reviews", "body event commitOID"),
    "requestReviews": Mutation("pullRequestId", "POST", "/pulls/{number}/requested_reviewers", _REVIEWERS),
    "requestReviewsByLogin": Mutation("pullRequestId", "POST", "/pulls/{number}/requested_reviewers", _REVIEWERS),
}


@dataclass(frozen=True, slots=True)
class GraphQLRelay:
    """The handler of one GraphQL request that carries the job's token."""

    rules: RefRules
    upstream: Upstream

    async def handle(self, request: HttpRequest) -> Response:
        """Handle a request, and report a denial in the form that GitHub uses. Raise UserError on failure."""
        try:
            return await self._check_and_forward(request, await request.read_json())
        except RecursionError:
            raise RelayError("the GraphQL request is nested too deeply", 400) from None
        except RelayError as error:
            if error.status != 403:
                raise
            # `gh` recognizes GitHub's wording, and continues without optional data such as projects.
            message = f"Resource not accessible by integration: {error}"
            return build_json_response({"data": None, "errors": [{"type": "FORBIDDEN", "message": message}]})

    async def _check_and_forward(self, request: HttpRequest, body: Mapping[str, Any]) -> Response:
        grant, variables = self.rules.grant, body.get("variables") or {}
        if request.method != "POST" or not isinstance(body.get("query"), str) or not isinstance(variables, dict):
            raise RelayError("a GraphQL request must be a POST with `query` and `variables`", 400)
        document, operation = _parse(body["query"])
        graphql.visit(document, AliasChecker())
        fragments = {item.name.value: item for item in document.definitions if isinstance(item, FragmentDefinitionNode)}
        checker = SelectionChecker(grant.permissions, fragments, grant.unreadable_items)
        roots = _list_root_fields(operation)
        for definition in operation.variable_definitions:
            default = definition.default_value and graphql.value_from_ast_untyped(definition.default_value)
            if default is not None:
                variables.setdefault(definition.variable.name.value, default)

        async def forward() -> Response:
            assert grant.host is not None
            checked = json.dumps({"query": graphql.print_ast(document), "variables": variables}).encode()
            url, headers = grant.host.graphql, {"accept-encoding": "identity"} if checker.has_marks else None
            response = await self.upstream.forward(request, url, "", self.rules.api_authorization, checked, headers)
            if not checker.has_marks:
                return response
            return build_json_response(
                remove_marked(await read_json(response), grant.repository.full_name), response.status
            )

        if operation.operation == graphql.OperationType.QUERY:
            if sum(root.name.value == "node" for root in roots) > LOOKUPS_MAX:
                raise build_unsupported_error(f"more than {LOOKUPS_MAX} `node` fields in one query")
            for root in roots:
                await self._check_query(root, _read_arguments(root, variables), checker)
            return await forward()
        if operation.operation != graphql.OperationType.MUTATION or len(roots) != 1:
            raise build_unsupported_error("subscriptions, or several mutations in one request,")
        method, path, fields = await self._translate(roots[0].name.value, _read_arguments(roots[0], variables))
        checker.check(roots[0].selection_set, "repository")

        async def send(checked: Mapping[str, Any]) -> Response:
            for key in ("head", "base"):  # the forge receives the job's own document
                if fields[key] and fields[key] != checked.get(key):
                    raise RelayError(f"`{key}RefName` must be the plain name of a branch, such as {checked.get(key)!r}")
            return await forward()

        return await ApiRelay(self.rules, self.upstream).write(method, path, fields, send)

    async def _check_query(self, root: FieldNode, arguments: Mapping[str, Any], checker: SelectionChecker) -> None:
        permissions = self.rules.grant.permissions
        match root.name.value:
            case "__type" | "__typename" | "__schema" | "rateLimit":
                return
            case "viewer" | "user":
                checker.check(root.selection_set, "identity")
                return
            case "repository":
                self._require_own(f"{arguments.get('owner')}/{arguments.get('name')}")
            case "node":
                kind = (await self._locate(arguments.get("id")))["__typename"]
                scopes = {"Repository": (), "Issue": ("issues",)}.get(kind, ("pull-requests",))
                require_read(permissions, *scopes)
                if kind == "IssueComment" and (lacking := self.rules.grant.unreadable_items):  # of either kind
                    require_read(permissions, lacking)
            case "search" if str(arguments.get("type")).startswith("ISSUE"):
                require_read(permissions, "issues", "pull-requests")
                self._require_confined_search(str(arguments.get("query")))
                checker.check(root.selection_set, "items")
                return
            case name:
                raise build_unsupported_error(f"the query `{name}`")
        checker.check(root.selection_set, "repository")

    def _require_own(self, full_name: str) -> None:
        own = self.rules.grant.repository.full_name
        if full_name.lower() != own.lower():
            raise RelayError(f"the job's token is limited to the repository {own}; pass a token of your own")

    def _require_confined_search(self, query: str) -> None:
        """Require a top-level `repo:` qualifier for this repository, and nothing that could widen it."""
        own = f"repo:{self.rules.grant.repository.full_name}".lower()
        top_level = re.sub(r"\([^()]*\)", "_", re.sub(r'"[^"]*"', "_", query))
        is_confined = own in top_level.lower().split(" ") and len(_SEARCH_SCOPE.findall(query)) == 1
        if re.search(r"(?:^|[\s(])@", re.sub(r'"[^"]*"', "_", query)):
            raise RelayError("a search may read `@NAME` as `user:NAME`, which leaves the repository; put it in quotes")
        if not is_confined or re.search(r'["()]', top_level) or re.search(r"\\|\b(?:OR|NOT)\b", query):
            raise build_unsupported_error(f"a search that has OR or NOT, or is not limited to `{own}`,")
        if unreadable := self.rules.grant.unreadable_items:  # the number of matches would reveal their text
            kind = "pr" if unreadable == "issues" else "issue"
            has_kind = any(map(_KIND_QUALIFIERS[kind].fullmatch, top_level.lower().split(" ")))
            if not has_kind or set(_SEARCH_KIND.findall(query.lower())) - {kind}:
                raise RelayError(f"a search needs `is:{kind}`, or the permission `{unreadable}: read`")

    async def _locate(self, node_id: object) -> Mapping[str, Any]:
        """Return the type and number of a node. Raise RelayError unless it belongs to this repository."""
        node = (await self.rules.create_api().graphql(_LOCATE, {"id": node_id})).data.get("node") or {}
        self._require_own(str((node.get("repository") or node).get("nameWithOwner")))
        return node

    async def _translate(self, name: str, arguments: Mapping[str, Any]) -> tuple[str, str, dict[str, Any]]:
        """Return the method, path and checked fields of the REST request that has the same effect as a mutation."""
        mutation, inputs = MUTATIONS.get(name), arguments.get("input")
        if name in _MERGES:
            raise RelayError(MERGE_DENIED)
        if mutation is None or not isinstance(inputs, dict):
            raise build_unsupported_error(f"the mutation `{name}`")
        allowed_keys = {mutation.id_key, "clientMutationId", *mutation.keys.split()}
        if unknown := [key for key, value in inputs.items() if key not in allowed_keys and value not in (None, [], "")]:
            raise build_unsupported_error(f"the input `{unknown[0]}`")
        node = await self._locate(inputs.get(mutation.id_key))
        path_parts = {
            "repository": "" if node["__typename"] == "Repository" else None,
            "number": node.get("number"),
            "comment": node.get("fullDatabaseId"),
        }
        try:
            path = mutation.path.format_map({key: part for key, part in path_parts.items() if part is not None})
        except KeyError:
            raise RelayError(f"`{mutation.id_key}` cannot be the ID of a {node['__typename']}", 422) from None
        return mutation.method, path, {**inputs, "head": inputs.get("headRefName"), "base": inputs.get("baseRefName")}


def _parse(query: str) -> tuple[DocumentNode, OperationDefinitionNode]:
    """Return a document and its only operation. Raise RelayError if it is invalid or ambiguous."""
    try:
        document = graphql.parse(query, no_location=True, max_tokens=TOKENS_MAX)
        for error in graphql.validate(graphql.GraphQLSchema(assume_valid=True), document, _UNAMBIGUITY_RULES):
            raise error
    except GraphQLError as error:
        raise RelayError(f"invalid GraphQL: {error.message}", 400) from None
    others = [item for item in document.definitions if not isinstance(item, FragmentDefinitionNode)]
    if len(others) != 1 or not isinstance(others[0], OperationDefinitionNode):
        raise RelayError("a GraphQL request must contain exactly one operation", 400)
    return document, others[0]


def _list_root_fields(operation: OperationDefinitionNode) -> list[FieldNode]:
    fields = [item for item in operation.selection_set.selections if isinstance(item, FieldNode)]
    if len(fields) != len(operation.selection_set.selections):
        raise build_unsupported_error("a fragment at the top level")
    return fields


def _read_arguments(node: FieldNode, variables: dict[str, Any]) -> dict[str, Any]:
    return {item.name.value: graphql.value_from_ast_untyped(item.value, variables) for item in node.arguments}
