"""Resolve the `permissions` of a job, which limit what its `github.token` may do.

Source: docs.github.com, "Workflow syntax", permissions.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.syntax.file_shapes import PERMISSION_SCOPES
from coterie_protocols.workflow.syntax.node_values import get_fields
from coterie_protocols.workflow.syntax.yaml_nodes import Node, Scalar
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted

Permissions = Mapping[str, str]
"""The level of each granted scope, "read" or "write". A scope without access is absent."""

DEFAULT_PERMISSIONS: Final[Permissions] = {"contents": "read", "packages": "read"}
READ_ALL: Final[Permissions] = dict.fromkeys(PERMISSION_SCOPES, "read")
WRITE_ALL: Final[Permissions] = dict.fromkeys(PERMISSION_SCOPES, "write")
PERMISSIVE_DEFAULT: Final[Permissions] = {
    scope: "write" for scope in PERMISSION_SCOPES if scope not in ("id-token", "models")
}
"""The default in a repository whose owner chose write access, like GitHub's "Read and write permissions"."""
_LEVELS: Final = ("read", "write")


def resolve_permissions(
    submission: Submission, job: str, caller: Permissions | None = None, default: Permissions = DEFAULT_PERMISSIONS
) -> Permissions:
    """Return the permissions of the job with the key `job`, or `default` if no workflow sets them.

    `caller` holds the permissions of the job that called this workflow. A called workflow can only reduce them.
    """
    root, _ = read_yaml_untrusted(submission.files.get(submission.plan.file, ""))
    workflow = get_fields(root)
    node = get_fields(get_fields(workflow.get("jobs")).get(job)).get("permissions", workflow.get("permissions"))
    if node is None:
        return default if caller is None else caller
    return intersect_permissions(read_permissions(node), WRITE_ALL if caller is None else caller)


def get_default_permissions(level: str) -> Permissions:
    """Return the permissions for a repository's `default_permissions`. An unknown level means "read"."""
    return PERMISSIVE_DEFAULT if level == "write" else DEFAULT_PERMISSIONS


def may_request_identity(submission: Submission) -> bool:
    """Return whether any job of a run may have `id-token: write`. This spares most jobs from parsing a file again."""
    return any("id-token" in text or "write-all" in text for text in submission.files.values())


def requests_identity(submission: Submission, job: str) -> bool:
    return names_identity(resolve_permissions(submission, job))


def names_identity(permissions: Permissions) -> bool:
    """Return whether a job asks for an OpenID Connect token by name, rather than through `write-all`."""
    return permissions.get("id-token") == "write" and permissions != WRITE_ALL


def read_permissions(node: Node) -> Permissions:
    if isinstance(node, Scalar):
        return {"read-all": READ_ALL, "write-all": WRITE_ALL}.get(str(node.value), {})
    return {scope: str(level.value) for scope, level in get_fields(node).items() if isinstance(level, Scalar)}


def intersect_permissions(first: Permissions, second: Permissions) -> Permissions:
    """Return the access that both sets grant."""
    return {
        scope: min(level, second[scope], key=_LEVELS.index)
        for scope, level in first.items()
        if level in _LEVELS and second.get(scope) in _LEVELS
    }


def merge_permissions(sets: Iterable[Permissions]) -> Permissions:
    """Return the access that at least one of the sets grants."""
    return dict(sorted(grant for permissions in sets for grant in permissions.items()))  # "write" sorts last


def has_permission(permissions: Permissions, scope: str, level: str) -> bool:
    return permissions.get(scope) in (level, "write")
