"""The rules of a deployment environment: which refs may use it, who approves, and whether it is protected."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.formats.ref_names import BRANCH_PREFIX, TAG_PREFIX, shorten_ref
from coterie_protocols.names import PeerId
from coterie_protocols.scheduling.authority.approval import APPROVERS_MAX, join_approvers, split_approvers
from coterie_protocols.workflow.events.filter_pattern import PATTERN_CHARS_MAX, find_including_pattern, validate_pattern

PATTERNS_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class EnvironmentRules:
    """The protection rules of an environment: allowed branch and tag patterns, and who can approve a job.

    If there are no patterns, all refs are allowed. If there are approvers, one of them must approve each job.
    Read `protected` through `is_protected`, which supplies the default.
    """

    branches: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    approvers: tuple[PeerId, ...] = ()
    protected: bool | None = None
    prevent_self_review: bool = False

    @property
    def stored_approvers(self) -> tuple[PeerId, ...]:
        return join_approvers(self.approvers, self.prevent_self_review)

    @property
    def restricts_refs(self) -> bool:
        return bool(self.branches or self.tags)

    def allows(self, ref: str) -> bool:
        """Return whether jobs for this git ref can use the environment.

        The ref of a pull request has the form `refs/pull/12/merge`.
        """
        if not self.restricts_refs:
            return True
        patterns = self.tags if ref.startswith(TAG_PREFIX) else self.branches
        return bool(ref) and find_including_pattern(patterns, shorten_ref(ref)) is not None

    def explain_denial(self, name: str, ref: str) -> str:
        """Return why the environment `name` does not allow a ref."""
        allowed = _format_allowed_refs(self)
        return f"the environment {name} is restricted to {allowed}, but this run is for {_format_ref(ref)}"


Rules = Mapping[str, EnvironmentRules]
"""Protection rules by lower-case environment name."""


def serialize_rules(rules: Rules) -> dict[str, dict[str, list[str] | bool]]:
    """Convert the rules to JSON values."""
    return {
        name: {
            "branches": list(rule.branches),
            "tags": list(rule.tags),
            "approvers": list(rule.stored_approvers),
            **({} if rule.protected is None else {"protected": rule.protected}),
        }
        for name, rule in rules.items()
    }


def parse_rules_untrusted(value: object) -> EnvironmentRules:
    """Parse the rules of one environment from a decoded JSON value. Raise BadMessage if they are invalid."""
    fields = Fields(value, "environment")
    branches, tags = (fields.strings(kind, PATTERNS_MAX, PATTERN_CHARS_MAX) for kind in ("branches", "tags"))
    for problem in filter(None, map(validate_pattern, (*branches, *tags))):
        raise BadMessage(f"environment: {problem}")
    approvers, prevent_self_review = split_approvers(tuple(map(PeerId, fields.strings("approvers", APPROVERS_MAX))))
    protected = fields.flag("protected") if fields.has("protected") else None
    return EnvironmentRules(branches, tags, approvers, protected, prevent_self_review)


def _format_allowed_refs(rule: EnvironmentRules) -> str:
    kinds = (("branch", "branches", rule.branches), ("tag", "tags", rule.tags))
    return " and ".join(
        f"the {plural if patterns[1:] else singular} {', '.join(patterns)}"
        for singular, plural, patterns in kinds
        if patterns
    )


def _format_ref(ref: str) -> str:
    if not ref:
        return "no branch or tag"
    return (
        f"the tag {ref.removeprefix(TAG_PREFIX)}"
        if ref.startswith(TAG_PREFIX)
        else f"the branch {ref.removeprefix(BRANCH_PREFIX)}"
    )
