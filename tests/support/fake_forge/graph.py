"""A GraphQL endpoint that answers any selection with plausible values, for tests that run the real `gh`.

It has one repository, `acme/app`, with issue 1 and pull request 2. IDs that start with `other` belong to another one.
"""

from typing import Any

import graphql
from graphql import FieldNode, InlineFragmentNode, SelectionSetNode

NODES = {
    "R": ("Repository", 0),
    "I": ("Issue", 1),
    "PR": ("PullRequest", 2),
    "IC": ("IssueComment", 3),
    "U": ("User", 0),
    "L": ("Label", 0),
}
_ID_BY_FIELD = {
    **dict.fromkeys(("repository", "headRepository"), "R"),
    **dict.fromkeys(("issue", "issues", "issueOrPullRequest", "search"), "I"),
    **dict.fromkeys(("pullRequest", "pullRequests"), "PR"),
    **dict.fromkeys(("comments", "commentEdge", "issueComment"), "IC"),
    **dict.fromkeys(("viewer", "author", "owner", "headRepositoryOwner", "assignableUsers"), "U"),
    "labels": "L",
}
_VALUES = {
    **dict.fromkeys(("hasIssuesEnabled", "viewerDidAuthor"), True),
    "login": "acme",
    "state": "OPEN",
    "title": "A title",
    "viewerPermission": "ADMIN",
    "headRefName": "existing",
    "baseRefName": "main",
    "totalCount": 1,
    "issueCount": 1,
    "fullDatabaseId": "3",
    "tagName": "v1",
    "body": "",
}
_EMPTY = frozenset({"fields", "enumValues", "reactionGroups", "issueTemplates", "pullRequestTemplates", "milestone"})


def answer(query: str, variables: dict[str, Any]) -> dict[str, Any]:
    """Return the response to a GraphQL request."""
    definitions = graphql.parse(query).definitions
    fragments = {item.name.value: item for item in definitions if isinstance(item, graphql.FragmentDefinitionNode)}
    [operation] = (item for item in definitions if isinstance(item, graphql.OperationDefinitionNode))

    def select(selections: SelectionSetNode, id_: str) -> dict[str, Any]:
        kind, number = NODES.get(id_.removeprefix("other"), ("", 0))
        values = _VALUES | {"__typename": kind, "id": id_, "number": number, "name": "bot" if id_ == "L" else "app"}
        values["nameWithOwner"] = "acme/other" if id_.startswith("other") else "acme/app"
        values["url"] = f"https://github.com/acme/app/{'pull' if id_ == 'PR' else 'issues'}/{number}"
        result: dict[str, Any] = {}
        for item in selections.selections:
            if not isinstance(item, FieldNode):
                fragment = item if isinstance(item, InlineFragmentNode) else fragments[item.name.value]
                result |= select(fragment.selection_set, id_) if fragment.type_condition.name.value == kind else {}
                continue
            name, key = item.name.value, (item.alias or item.name).value
            if item.selection_set is None or name in _EMPTY:
                result[key] = values.get(name)
                continue
            arguments = {arg.name.value: graphql.value_from_ast_untyped(arg.value, variables) for arg in item.arguments}
            child = arguments.get("id") or _ID_BY_FIELD.get(name, id_ if name in ("nodes", "edges", "node") else "")
            child = "PR" if name == "issueOrPullRequest" and arguments["number"] == 2 else child
            value = select(item.selection_set, "otherR" if id_.startswith("other") else child)
            result[key] = ([value] if child else []) if name in ("nodes", "edges") else value
        return result

    return {"data": select(operation.selection_set, "")}
