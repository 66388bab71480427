"""Debug runs, whose failed jobs pause so that a user can open a shell in them.

A run is marked when it is requested, so its restrictions hold on every peer before any user can influence it.
"""

from collections.abc import Mapping
from dataclasses import replace

from coterie_protocols.clock.provenance import read_provenance, replace_provenance
from coterie_protocols.workflow.environments import Rules
from coterie_protocols.workflow.model import DEBUG_KEY
from coterie_protocols.workflow.secret_usage import ALL, SecretUsage


def mark_debug_run(git: Mapping[str, str], pause_s: int) -> dict[str, str]:
    """Return the git metadata of a run whose failed jobs pause for `pause_s` seconds, or of a normal run if it is 0.

    A debug run is not a run of the commit that a poller fetched, because its user can change any file.
    """
    unmarked = {name: value for name, value in git.items() if name != DEBUG_KEY}
    if not pause_s:
        return unmarked
    provenance = read_provenance(git)
    return {
        **replace_provenance(unmarked, provenance and replace(provenance, is_fetched=False)),
        DEBUG_KEY: str(pause_s),
    }


def find_debug_denials(rules: Rules, used: SecretUsage, git: Mapping[str, str]) -> dict[str, str]:
    """Return the reason for each environment that a run may not use because it is a debug run.

    These are the environments that are protected, restricted to some refs, or in need of approval. The name ALL stands
    for every environment.
    """
    if DEBUG_KEY not in git:
        return {}
    provenance = read_provenance(git)
    is_protected_by_default = provenance is not None and provenance.is_added

    def is_denied(name: str) -> bool:
        rule = rules.get(name)
        is_protected = is_protected_by_default if rule is None or rule.protected is None else rule.protected
        return is_protected or (rule is not None and bool(rule.branches or rule.tags or rule.approvers))

    return {name: format_debug_denial(name) for name in sorted({*rules, *used.environments} - {""}) if is_denied(name)}


def format_debug_denial(environment: str) -> str:
    subject = "a protected environment" if environment == ALL else f"the protected environment {environment}"
    return f"a debug run cannot use {subject}"
