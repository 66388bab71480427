"""Debug runs, whose failed jobs pause so that a user can open a shell in them.

A run is marked when it is requested, so its restrictions hold on every peer before any user can influence it.
"""

from coterie_protocols.workflow.environments import Rules
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secret_usage import ALL, SecretUsage


def find_debug_denials(rules: Rules, used: SecretUsage, git: RunMetadata) -> dict[str, str]:
    """Return the reason for each environment that a run may not use because it is a debug run.

    These are the environments that are protected, restricted to some refs, or in need of approval. The name ALL stands
    for every environment.
    """
    if not git.is_debug:
        return {}
    provenance = git.provenance
    is_protected_by_default = provenance is not None and provenance.is_added

    def is_denied(name: str) -> bool:
        rule = rules.get(name)
        is_protected = is_protected_by_default if rule is None or rule.protected is None else rule.protected
        return is_protected or (rule is not None and bool(rule.branches or rule.tags or rule.approvers))

    return {name: format_debug_denial(name) for name in sorted({*rules, *used.environments} - {""}) if is_denied(name)}


def format_debug_denial(environment: str) -> str:
    subject = "a protected environment" if environment == ALL else f"the protected environment {environment}"
    return f"a debug run cannot use {subject}"
