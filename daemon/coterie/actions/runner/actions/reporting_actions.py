"""Actions that only report to an outside service, and the `skip_actions` setting that leaves them out."""

from collections.abc import Iterable, Mapping
from typing import Final

from coterie_protocols.policy import matches_pattern
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction

_HARDEN_RUNNER: Final = "step-security/harden-runner"
REPORTING_ACTIONS: Final = (
    *("codecov/*", "coverallsapp/*", "github/codeql-action", "ossf/scorecard-action", "codacy/*", "sonarsource/*"),
    *("paambaati/codeclimate-action", "qltysh/qlty-action", "actions/dependency-review-action"),
    _HARDEN_RUNNER,
)
"""Patterns for the actions that need an account with a service, and that no later step usually depends on."""


def find_matching_pattern(patterns: Iterable[str], action: RepositoryAction) -> str | None:
    """Return the first pattern that matches any version of the action, or of its whole repository."""
    names = (action.key, action.repository.lower())
    return next((pattern for pattern in patterns if any(matches_pattern(pattern, name) for name in names)), None)


def format_skip_hint(action: RepositoryAction, inputs: Mapping[str, str]) -> str:
    """Return the instruction that skips an action, and what the job would lose."""
    line = f"skip_actions: [{action.repository.lower()}]"
    caveat = format_skip_caveat(action, inputs)
    if action.repository.lower() == _HARDEN_RUNNER and not caveat:
        caveat = " (this also skips the steps that block egress, and then nothing enforces their `allowed-endpoints`)"
    return f"add this line to coterie.yaml on the machines that run the job: {line}{caveat}"


def format_skip_caveat(action: RepositoryAction, inputs: Mapping[str, str]) -> str:
    """Return a parenthetical if the step asks harden-runner to block egress, which is its default, or else ""."""
    policy = next((value for name, value in inputs.items() if name.lower() == "egress-policy"), "block")
    if action.repository.lower() != _HARDEN_RUNNER or policy.strip() == "audit":
        return ""
    return " (this step is meant to block egress, and without it nothing enforces its `allowed-endpoints` list)"
