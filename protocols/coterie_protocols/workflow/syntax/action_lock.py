"""Reads `.github/workflows/actions.lock`, which pins the actions of the workflows that it lists to commits.

Source: docs.github.com, "Workflow dependency lockfiles".
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from posixpath import normpath
from typing import Final

from coterie_protocols.errors import UserError
from coterie_protocols.formats.commit_ids import is_commit_id
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction, read_reference
from coterie_protocols.workflow.syntax.node_values import get_fields, get_items
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping as MappingNode
from coterie_protocols.workflow.syntax.yaml_nodes import Node, Scalar
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted

LOCK_FILE: Final = ".github/workflows/actions.lock"
KNOWN_VERSIONS: Final = ("v0.0.2", "v0.0.3")
REGENERATE_HINT: Final = "run `gh actions-lock`, and commit the result"
_COMMIT: Final = re.compile(r"sha1-([0-9a-f]{40})")
_TOP_LEVEL_KEYS: Final = frozenset({"version", "workflows", "dependencies"})
_CHARS_SHOWN: Final = 40


class UnknownLockVersion(UserError):
    """The lockfile has a format that this release cannot enforce."""


@dataclass(frozen=True, slots=True)
class ActionLock:
    """The commit of each action that one workflow may use, directly or through other actions."""

    commits: Mapping[str, str]

    def find_commit(self, action: RepositoryAction) -> str | None:
        """Return the commit to which an action is pinned, or None if the workflow's entry does not cover it."""
        return self.commits.get(_build_key(action))


def read_action_lock_untrusted(data: bytes, workflow: str) -> ActionLock | None:
    """Return the pins of the workflow with this path, or None if the lockfile does not list it.

    Raise UnknownLockVersion, or UserError if the file is invalid.
    """
    root, problems = read_yaml_untrusted(data)
    if problems:
        raise UserError(f"{LOCK_FILE}:{problems[0].position.line}: {problems[0].message}", REGENERATE_HINT)
    fields = get_fields(root)
    if (version := _read_text(fields.get("version"))) not in KNOWN_VERSIONS:
        raise UnknownLockVersion(
            f"{LOCK_FILE} has the unknown version {version[:_CHARS_SHOWN]!r}",
            "upgrade Coterie, or set `action_lock_ignore_unknown: true` to run without the lockfile",
        )
    for key in sorted(fields.keys() - _TOP_LEVEL_KEYS):  # it may hold pins that would not be enforced
        raise UserError(f"{LOCK_FILE} has the unknown key {key[:_CHARS_SHOWN]!r}", REGENERATE_HINT)
    workflows = fields.get("workflows")
    if not isinstance(workflows, MappingNode) and _list_keys(workflows):
        raise UserError(f"{LOCK_FILE}: `workflows` is not a mapping", REGENERATE_HINT)
    entries = [node for path, node in get_fields(workflows).items() if normpath(path) == normpath(workflow)]
    if not entries:
        return None
    dependencies = {_normalize(key): get_fields(node) for key, node in get_fields(fields.get("dependencies")).items()}
    commits: dict[str, str] = {}
    pending = [key for entry in entries for key in _list_keys(entry)]
    while pending:
        if (key := pending.pop()) not in commits:
            dependency = dependencies.get(key, {})
            match = _COMMIT.fullmatch(_read_text(dependency.get("commit")).lower())
            if match is None:
                raise UserError(f"{LOCK_FILE} has no valid commit for {key!r}", REGENERATE_HINT)
            if is_commit_id(ref := key.rpartition("@")[2].lower()) and ref != match[1]:
                raise UserError(f"{LOCK_FILE} has another commit for {key!r}, which names one itself", REGENERATE_HINT)
            commits[key] = match[1]
            pending += _list_keys(dependency.get("uses"))
    return ActionLock(commits)


def _list_keys(node: Node | None) -> list[str]:
    if node is None or (isinstance(node, Scalar) and node.value is None):
        return []
    return [_normalize(_read_text(item)) for item in get_items(node)]


def _read_text(node: Node | None) -> str:
    return node.text if isinstance(node, Scalar) else ""


def _normalize(key: str) -> str:
    reference = read_reference(key)
    return _build_key(reference) if isinstance(reference, RepositoryAction) else key


def _build_key(action: RepositoryAction) -> str:
    """All actions in one repository share a key."""
    return f"{action.repository.lower()}@{action.ref}"
