"""The GraphQL fields that a job may select with the repository's credential.

GitHub's graph links a repository to everything that the credential can see. A selection is therefore checked in one of
two scopes. In the *repository* scope, it may follow only fields that stay within the job's repository. A field that can
lead elsewhere opens the *identity* scope, in which only names and IDs can be read.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, get_args

from graphql import (
    FieldNode,
    FragmentDefinitionNode,
    FragmentSpreadNode,
    InlineFragmentNode,
    NamedTypeNode,
    NameNode,
    SelectionSetNode,
    Visitor,
)

from coterie.features.relay.grant import RelayError, build_permission_error
from coterie_protocols.workflow.authority.token_permissions import Permissions, has_permission

RepositoryScope = Literal[
    "repository", "commits", "releases", "release", "reviews", "review", "items", "item", "pulls", "pull"
]
"""The last eight are the parts of the repository scope whose answers are filtered, as a list or one by one: releases,
reviews, items that can be either an issue or a pull request, and pull requests that may belong elsewhere. In `commits`,
the author is a line of the commit and not an account."""
IdentityScope = Literal["identity", "references", "reference", "issue-type"]
"""References are linked issues and pull requests, of which those in other repositories are filtered out."""
Scope = RepositoryScope | IdentityScope
_ELEMENT_SCOPES: Final[Mapping[Scope, Scope]] = {
    "releases": "release",
    "reviews": "review",
    "items": "item",
    "pulls": "pull",
    "references": "reference",
}
_STATE_MARK: Final = "coterieState"
_DRAFT_MARK: Final = "coterieIsDraft"
_HIDDEN_MARK: Final = "coterieIsHidden"
_REPOSITORY_MARK: Final = "coterieRepository"
_MARKS: Final = (_STATE_MARK, _DRAFT_MARK, _HIDDEN_MARK, _REPOSITORY_MARK)


def _split(names: str) -> frozenset[str]:
    return frozenset(names.split())


_PAGING_FIELDS: Final = _split("nodes edges node pageInfo")
_PAGING_ARGUMENTS: Final = _split("first last after before")
_FIELDS_BY_PERMISSIONS: Final = {
    (): _split("defaultBranchRef languages primaryLanguage licenseInfo repositoryTopics topic"),
    ("contents",): _split(
        "ref refs target object history release releases latestRelease releaseAssets tagCommit tarballUrl zipballUrl "
        "tag"
    ),
    ("issues",): _split("issue issues"),
    ("pull-requests",): _split(
        "pullRequest pullRequests pullRequestReview pullRequestTemplates baseRef commits commit authors files "
        "mergeCommit potentialMergeCommit reviews latestReviews autoMergeRequest associatedPullRequests"
    ),
    ("issues", "pull-requests"): _split(
        "issueOrPullRequest issueTemplates subIssuesSummary comments commentEdge issueComment label labels "
        "labelable assignable milestone milestones reactionGroups"
    ),
    ("statuses", "checks", "contents"): _split(
        "statusCheckRollup contexts checkRunCountsByState statusContextCountsByState checkSuite workflowRun workflow"
    ),
}
_REPOSITORY_FIELDS: Final = {name: scopes for scopes, names in _FIELDS_BY_PERMISSIONS.items() for name in names}
"""The fields that stay within the repository, each with the permissions of which it needs one."""
_RELEASE_SCOPES: Final[Mapping[str, Scope]] = {"releases": "releases", "release": "release"}
_COMMIT_FIELDS: Final = _split("history commit mergeCommit potentialMergeCommit tagCommit")
_SECRET_VALUE: Final = re.compile(
    r"tempCloneToken|mirrorUrl|viewer(?!Can[A-Z]|(?:DidAuthor|HasReacted|DefaultMergeMethod)$).*"
)
"""The viewer is the credential's owner, whose email addresses are among the values of a repository."""
_LINKS: Final = _split(
    "owner repository author user users assignees assignedActors assignableUsers suggestedActors "
    "headRef headRepository headRepositoryOwner mergedBy enabledBy reviewRequests creator"
)
_LINK_SCOPES: Final[Mapping[str, Scope]] = {
    **dict.fromkeys(_LINKS, "identity"),
    "closingIssuesReferences": "references",
    "closedByPullRequestsReferences": "references",
    "issueType": "issue-type",
}
"""The fields that open the identity scope."""
_IDENTITY_FIELDS: Final = _PAGING_FIELDS | _split("owner repository user organization requestedReviewer")
_IDENTITY_VALUES: Final = _split(
    "__typename id databaseId login name nameWithOwner slug number url totalCount hasNextPage endCursor avatarUrl"
)
_ISSUE_TYPE_VALUES: Final = _IDENTITY_VALUES | _split("description color")
"""Elsewhere, a description could be that of a private repository."""
_OMITTED: Final = _split(
    "branchProtectionRule parent projectCards subIssues blockedBy blocking viewerPermission viewerCanAdminister"
)
"""Fields that `gh` requests, and that show settings or the credential's role, or may belong to other repositories."""


class AliasChecker(Visitor):
    """Raises RelayError for an alias that `remove_marked` would take for a mark."""

    def enter_field(self, node: FieldNode, *_: object) -> None:
        if node.alias is not None and node.alias.value in _MARKS:
            raise RelayError(f"the alias `{node.alias.value}` is reserved; choose another")


@dataclass(slots=True)
class SelectionChecker:
    """Checks the selections of one document, whose fragments must not form cycles."""

    permissions: Permissions
    fragments: Mapping[str, FragmentDefinitionNode]
    unreadable_items: str = ""
    """See `Grant.unreadable_items`."""
    has_marks: bool = False
    """Whether the document has been changed so that its answer must pass through `remove_marked`."""
    _checked: set[tuple[str, Scope]] = field(default_factory=set[tuple[str, Scope]])

    def check(self, selections: SelectionSetNode | None, scope: Scope) -> None:
        """Remove the omitted fields, and raise RelayError if any other field is not allowed."""
        if selections is None:
            return
        kept = tuple(
            item for item in selections.selections if not (isinstance(item, FieldNode) and item.name.value in _OMITTED)
        )
        # An empty selection would be printed without braces, and so mean something else.
        selections.selections = kept or (FieldNode(name=NameNode(value="__typename"), arguments=()),)
        for selection in selections.selections:
            if isinstance(selection, FieldNode):
                inner = self._enter(selection, scope)
                self.check(selection.selection_set, inner)
                if selection.selection_set is not None and (mark := self._build_mark(inner)) is not None:
                    selection.selection_set.selections = (*selection.selection_set.selections, mark)
                    self.has_marks = True
            elif isinstance(selection, InlineFragmentNode):
                self.check(selection.selection_set, scope)
            elif isinstance(selection, FragmentSpreadNode) and (selection.name.value, scope) not in self._checked:
                self._checked.add((selection.name.value, scope))
                self.check(self.fragments[selection.name.value].selection_set, scope)

    def _build_mark(self, scope: Scope) -> FieldNode | InlineFragmentNode | None:
        """Return a selection whose value identifies the objects that the job may not see."""
        if scope == "release":
            return FieldNode(alias=NameNode(value=_DRAFT_MARK), name=NameNode(value="isDraft"), arguments=())
        if scope == "review":
            return FieldNode(alias=NameNode(value=_STATE_MARK), name=NameNode(value="state"), arguments=())
        if scope in ("pull", "reference"):
            name = SelectionSetNode(selections=(FieldNode(name=NameNode(value="nameWithOwner"), arguments=()),))
            alias = NameNode(value=_REPOSITORY_MARK)
            return FieldNode(alias=alias, name=NameNode(value="repository"), arguments=(), selection_set=name)
        if scope != "item" or not self.unreadable_items:
            return None
        mark = FieldNode(alias=NameNode(value=_HIDDEN_MARK), name=NameNode(value="__typename"), arguments=())
        kind = NameNode(value="Issue" if self.unreadable_items == "issues" else "PullRequest")
        return InlineFragmentNode(
            type_condition=NamedTypeNode(name=kind), selection_set=SelectionSetNode(selections=(mark,))
        )

    def _enter(self, node: FieldNode, scope: Scope) -> Scope:
        """Return the scope of a field's own selections."""
        name, is_value = node.name.value, node.selection_set is None
        if scope in get_args(IdentityScope):
            is_lookup = any(argument.name.value not in _PAGING_ARGUMENTS for argument in node.arguments)
            values = _ISSUE_TYPE_VALUES if scope == "issue-type" else _IDENTITY_VALUES
            if not is_lookup and name in (values if is_value else _IDENTITY_FIELDS):
                return _enter_page(scope, name) if name in _PAGING_FIELDS else "identity"
        elif name in _REPOSITORY_FIELDS:
            require_read(self.permissions, *_REPOSITORY_FIELDS[name])
            if name in ("issueOrPullRequest", "associatedPullRequests"):
                return "item" if name == "issueOrPullRequest" else "pulls"
            if name == "reviews" and not has_permission(self.permissions, "pull-requests", "write"):
                return "reviews"
            if name in _COMMIT_FIELDS:
                return "commits"
            if has_permission(self.permissions, "contents", "write"):
                return "repository"
            return _RELEASE_SCOPES.get(name, "repository")
        elif scope == "commits" and name in ("author", "committer"):
            return "repository"
        elif name in _LINK_SCOPES:
            return _LINK_SCOPES[name]
        elif not _SECRET_VALUE.fullmatch(name) if is_value else name in _PAGING_FIELDS:
            return _enter_page(scope, name)
        raise build_unsupported_error(f"the field `{name}`")


def _enter_page(scope: Scope, name: str) -> Scope:
    return _ELEMENT_SCOPES.get(scope, scope) if name in ("node", "nodes") else scope


def remove_marked(value: object, full_name: str) -> object:
    """Return an answer without the objects that are marked as hidden from a job of `full_name`, and without marks."""
    if isinstance(value, list):
        return [remove_marked(item, full_name) for item in value if not _is_marked(item, full_name)]
    if not isinstance(value, dict):
        return value
    if _is_marked(value, full_name):
        return None
    return {key: remove_marked(item, full_name) for key, item in value.items() if key not in _MARKS}


def _is_marked(value: object, full_name: str) -> bool:
    if not isinstance(value, dict):
        return False
    owner = value.get(_REPOSITORY_MARK, {"nameWithOwner": full_name}) or {}
    is_unpublished = value.get(_DRAFT_MARK) or value.get(_STATE_MARK) == "PENDING"
    return bool(is_unpublished or value.get(_HIDDEN_MARK)) or owner.get("nameWithOwner") != full_name


def require_read(permissions: Permissions, *scopes: str) -> None:
    """Raise RelayError unless the job may read one of `scopes`, or there are none."""
    if scopes and not any(has_permission(permissions, scope, "read") for scope in scopes):
        raise build_permission_error(scopes[0], "read")


def build_unsupported_error(subject: str) -> RelayError:
    return RelayError(
        f"the job's token cannot use {subject} of the GraphQL API, because the relay forwards only what it can limit "
        "to this repository and the job's permissions; configure a GitHub App, or pass a token of your own"
    )
