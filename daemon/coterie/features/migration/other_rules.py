"""The rules, other than required checks, that a move could leave unsatisfiable. Source: GitHub's REST reference."""

from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Final

from coterie.features.migration.state import MigrationState
from coterie.forge.branch_rules import CLASSIC_RULE, OtherRule
from coterie.forge.client.responses import ApiError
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
_CLASSIC_QUERY: Final = """
query($owner: String!, $name: String!) {
  repository(owner: $owner, name: $name) {
    branchProtectionRules(first: 100) { nodes { requiresDeployments requiredDeploymentEnvironments } }
  }
}
"""


async def resolve_classic_rules(state: MigrationState) -> MigrationState:
    """Replace CLASSIC_RULE by the deployments that it requires. It stays, as a warning, if they cannot be read."""
    rules = set(state.other_rules) - {CLASSIC_RULE}
    deploys = any(item.usage.environments - {""} for item in state.assessments.values())
    if CLASSIC_RULE not in state.other_rules or not deploys:
        return replace(state, other_rules=rules)
    owner, _, name = state.repository.full_name.partition("/")
    try:
        answer = await state.actions.api.graphql(_CLASSIC_QUERY, {"owner": owner, "name": name})
        with answer.response.read() as document:
            nodes = document["data"]["repository"]["branchProtectionRules"]["nodes"]
            for node in (node for node in nodes if node["requiresDeployments"]):
                rules.add(OtherRule(_DEPLOYMENTS, tuple(node["requiredDeploymentEnvironments"])))
    except ApiError:
        return state
    return replace(state, other_rules=rules) if nodes else state


def find_required_deployments(rules: Collection[OtherRule], environments: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the obstacles of a workflow that has these environments."""
    used = set(map(str.lower, environments))
    for name in sorted({name for rule in rules for name in rule.environments}):
        if name.lower() in used or ALL in environments:
            reason = f"a rule requires a deployment to {name}, which jobs here do not create on the forge"
            yield reason, "require the job's check instead"


def list_rule_warnings(rules: Collection[OtherRule]) -> Iterator[str]:
    for kind in sorted({rule.kind for rule in rules} - _UNAFFECTED - {_DEPLOYMENTS}):
        if kind == CLASSIC_RULE.kind:
            yield "the branch protection rules could not be read, so check that none requires a deployment"
        elif kind in _NEED_ACTIONS:
            yield f"jobs here cannot satisfy the `{kind}` rule of a ruleset, so keep its workflows on the forge"
        else:
            yield f"a ruleset has a rule of the unknown type `{kind}`; check that it does not need the forge's Actions"
