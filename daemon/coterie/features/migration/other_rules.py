"""The rules, other than required checks, that a move could leave unsatisfiable. Source: GitHub's REST reference."""

from collections.abc import Collection, Iterator
from typing import Final

from coterie.forge.branch_rules import OtherRule
from coterie_protocols.workflow.secrets.secret_usage import ALL

_DEPLOYMENTS: Final = "required_deployments"
_NEED_ACTIONS: Final = frozenset({"workflows", "code_scanning"})
_UNAFFECTED: Final = frozenset(
    {
        *("creation", "update", "deletion", "non_fast_forward", "required_linear_history", "required_signatures"),
        *("pull_request", "merge_queue", "copilot_code_review", "branch_name_pattern", "tag_name_pattern"),
        *("commit_message_pattern", "commit_author_email_pattern", "committer_email_pattern"),
        *("file_path_restriction", "file_extension_restriction", "max_file_path_length", "max_file_size"),
    }
)


def find_required_deployments(rules: Collection[OtherRule], environments: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the obstacles of a workflow that has these environments."""
    used = set(map(str.lower, environments))
    for name in sorted({name for rule in rules for name in rule.environments}):
        if name.lower() in used or ALL in environments:
            reason = f"a rule requires a deployment to {name}, which jobs here do not create on the forge"
            yield reason, "require the job's check instead"


def list_rule_warnings(rules: Collection[OtherRule]) -> Iterator[str]:
    for kind in sorted({rule.kind for rule in rules} - _UNAFFECTED - {_DEPLOYMENTS}):
        if kind in _NEED_ACTIONS:
            yield f"jobs here cannot satisfy the `{kind}` rule of a ruleset, so keep its workflows on the forge"
        else:
            yield f"a ruleset has a rule of the unknown type `{kind}`; check that it does not need the forge's Actions"
