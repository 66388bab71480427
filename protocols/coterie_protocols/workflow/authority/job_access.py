"""Read the keys that limit what a job may access and that are not part of its plan.

Source: docs.github.com, "Workflow syntax"; github.blog, "Control GitHub Actions cache access with cache-mode".
"""

from typing import Final, Literal

from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.syntax.node_values import get_fields, read_literal
from coterie_protocols.workflow.syntax.yaml_nodes import Node
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted

CacheAccess = frozenset[Literal["restore", "save"]]
FULL_CACHE_ACCESS: Final[CacheAccess] = frozenset({"restore", "save"})
READ_CACHE_ACCESS: Final[CacheAccess] = frozenset({"restore"})
_CACHE_MODES: Final[dict[str, CacheAccess]] = {
    "read": READ_CACHE_ACCESS,
    "write": FULL_CACHE_ACCESS,
    "write-only": frozenset({"save"}),
}


def read_cache_access(submission: Submission, job: str, default: CacheAccess) -> CacheAccess:
    """Return the access that the `cache-mode` of a job, or else of its workflow, grants. Without one, `default`."""
    if "cache-mode" not in submission.files.get(submission.plan.file, ""):  # avoids parsing most workflows again
        return default
    workflow_keys, job_keys = _read_keys(submission, job)
    node = job_keys.get("cache-mode", workflow_keys.get("cache-mode"))
    return default if node is None else _CACHE_MODES.get(read_literal(node), frozenset())


def declares_environment(submission: Submission, job: str) -> bool:
    """Return whether a job has the key `environment`, even if its value is not known yet."""
    return "environment" in _read_keys(submission, job)[1]


def _read_keys(submission: Submission, job: str) -> tuple[dict[str, Node], dict[str, Node]]:
    root, _ = read_yaml_untrusted(submission.files.get(submission.plan.file, ""))
    workflow_keys = get_fields(root)
    return workflow_keys, get_fields(get_fields(workflow_keys.get("jobs")).get(job))
