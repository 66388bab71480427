"""Compares the rules of environments, and finds the shared secrets that they leave unprotected."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from coterie.cluster.secrets.views import EnvironmentView
from coterie_protocols.errors import UserError
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.secrets.shared_values import SharedRecord, read_rules
from coterie_protocols.workflow.secrets.value_scopes import (
    contains_scope,
    is_pattern_scope,
    rank_scope,
    selects_repository,
)

SET_ALL_RULES_HINT: Final = (
    "see `coterie environment list`, then run `coterie environment set` with --shared and all rules that should apply"
)
LocalRules = EnvironmentRules | EnvironmentView


@dataclass(frozen=True, slots=True)
class RuleCoverage:
    """Relates scopes. A scope is "", a pattern, a repository's ID, or the name of one that may be added later."""

    repositories: RepositoryQueries

    def contains(self, scope: str, other: str) -> bool:
        """Return whether `scope` includes all repositories of `other`."""
        recorded = self.repositories.get_last_known(other) if is_pattern_scope(scope) else None
        return selects_repository(scope, recorded) if recorded else contains_scope(scope, other)

    def find_effective(self, rules: Iterable[SharedRecord], environment: str, scope: str) -> SharedRecord | None:
        """Return the most specific rules of an environment that apply to all of `scope`."""
        found = (item for item in rules if item.environment == environment and self.contains(item.repository_id, scope))
        return max(found, key=lambda item: rank_scope(item.repository_id), default=None)

    def is_unguarded(
        self,
        secret: SharedRecord,
        environment: str,
        scope: str,
        rules: Iterable[SharedRecord],
        required: LocalRules | None = None,
    ) -> bool:
        """Return whether a repository in `scope` gets an environment's secret without the `required` rules, or any."""
        if secret.environment != environment:
            return False
        rules, both = [item for item in rules if item.environment == environment], (scope, secret.repository_id)
        parts = {*both, *(item.repository_id for item in rules)}
        if all(map(is_pattern_scope, both)):  # they can overlap without one containing the other
            parts.update(item.id for item in self.repositories)
        common = (part for part in parts if all(self.contains(outer, part) for outer in both))
        effective = (self.find_effective(rules, environment, part) for part in common)
        return any(
            item is None or (required is not None and not repeats_rules(read_rules(item), required))
            for item in effective
        )


def repeats_rules(shared: EnvironmentRules, local: LocalRules) -> bool:
    """Return whether `shared` certainly denies everything that `local` denies."""
    return (
        (not (local.branches or local.tags) or _has_same_refs(shared, local))
        and (not local.approvers or (bool(shared.approvers) and set(shared.approvers) <= set(local.approvers)))
        and shared.prevent_self_review >= local.prevent_self_review
        and not (local.protected and shared.protected is False)
    )


def _has_same_refs(shared: EnvironmentRules, local: LocalRules) -> bool:
    return (shared.branches, shared.tags) == (local.branches, local.tags)


def combine_rules(name: str, shared: EnvironmentRules, local: EnvironmentRules) -> EnvironmentRules:
    """Return rules with the restrictions of both. Raise UserError if they have different rules of one kind."""
    if (shared.restricts_refs and local.restricts_refs and not _has_same_refs(shared, local)) or (
        shared.approvers and local.approvers and set(shared.approvers) != set(local.approvers)
    ):
        raise UserError(f"the local and the shared rules of the environment {name} differ", SET_ALL_RULES_HINT)
    refs = local if local.restricts_refs else shared
    protected = shared.protected if local.protected is None else local.protected
    prevent_self_review = local.prevent_self_review or shared.prevent_self_review
    return EnvironmentRules(
        refs.branches, refs.tags, local.approvers or shared.approvers, protected, prevent_self_review
    )
