"""Actions that only report to an outside service, and the `skip_actions` setting that leaves them out."""

from collections.abc import Iterable
from typing import Final

from coterie_protocols.policy import matches_pattern
from coterie_protocols.workflow.action_reference import RepositoryAction

REPORTING_ACTIONS: Final = (
    *("codecov/*", "coverallsapp/*", "github/codeql-action", "ossf/scorecard-action", "codacy/*", "sonarsource/*"),
    *("paambaati/codeclimate-action", "qltysh/qlty-action", "actions/dependency-review-action"),
    "step-security/harden-runner",
)
"""Patterns for the actions that need an account with a service, and that no later step usually depends on."""


def find_matching_pattern(patterns: Iterable[str], action: RepositoryAction) -> str | None:
    """Return the first pattern that matches any version of the action, or of its whole repository."""
    names = (action.key, action.repository.lower())
    return next((pattern for pattern in patterns if any(matches_pattern(pattern, name) for name in names)), None)


def format_skip_hint(patterns: Iterable[str]) -> str:
    """Return the instruction that skips the actions that match the patterns."""
    return f"add this line to coterie.yaml on the machines that run the job: skip_actions: [{', '.join(patterns)}]"
