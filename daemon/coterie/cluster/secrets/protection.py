"""Reports which rules protect the secrets of environments, so that no client has to evaluate rules."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from coterie.cluster.secrets.views import EnvironmentView, ValueView
from coterie_protocols.workflow.secrets.secret_validation import DEPENDABOT_SCOPE
from coterie_protocols.workflow.secrets.value_scopes import contains_scope, rank_scope


@dataclass(frozen=True, slots=True)
class SecretProtectionView:
    """Who can read a secret in `repository`, which is the narrower of its own scope and the requested one.

    No run gets a secret that is `orphaned`, or whose environment is `closed`. It is `restricted` if its `rules` name
    branches, tags or approvers. Otherwise, it is `open` to the trusted jobs of any branch.
    """

    secret: ValueView
    repository: str
    access: Literal["orphaned", "closed", "restricted", "open"]
    rules: EnvironmentView | None = None


@dataclass(frozen=True, slots=True)
class ProtectionView:
    """The secrets of environments in a scope, and the narrower scopes that keep their own rules.

    `overriding_shared` replace shared rules for the whole scope, and `overriding_local` local ones.
    """

    secrets: tuple[SecretProtectionView, ...]
    overriding_shared: tuple[str, ...]
    overriding_local: tuple[str, ...]
    schema: Literal["coterie.protection/1"] = "coterie.protection/1"


def build_protection_view(
    secrets: Sequence[ValueView], environments: Sequence[EnvironmentView], name: str, scope: str
) -> ProtectionView:
    """Describe the environment `name`, or all environments if it is empty."""
    views: list[SecretProtectionView] = []
    for secret in secrets:
        if secret.environment in ("", DEPENDABOT_SCOPE) or name not in ("", secret.environment):
            continue
        repository = scope if _applies(secret, scope) else secret.repository
        if contains_scope(scope, repository):
            views.append(_describe(secret, repository, environments))
    current = [rules for rules in environments if rules.name == name and not rules.is_orphaned]
    narrower = [rules for rules in current if rules.repository != scope and contains_scope(scope, rules.repository)]
    return ProtectionView(
        secrets=tuple(views),
        overriding_shared=tuple(sorted({rules.repository for rules in narrower if rules.is_shared})),
        overriding_local=tuple(sorted({rules.repository for rules in narrower})),
    )


def _describe(secret: ValueView, repository: str, environments: Sequence[EnvironmentView]) -> SecretProtectionView:
    if secret.is_orphaned:
        return SecretProtectionView(secret, repository, "orphaned")
    named = [rules for rules in environments if rules.name == secret.environment]
    if any(repository in rules.closes for rules in named):
        return SecretProtectionView(secret, repository, "closed")
    applicable = [rules for rules in named if _applies(rules, repository) and not rules.is_orphaned]
    # Both kinds of rules apply, but a shared secret also reaches the runs of machines that lack the local ones.
    for is_shared in (True,) if secret.is_shared else (True, False):
        candidates = (rules for rules in applicable if rules.is_shared == is_shared)
        effective = max(candidates, key=lambda rules: rank_scope(rules.repository), default=None)
        if effective is not None and is_restrictive(effective):
            return SecretProtectionView(secret, repository, "restricted", effective)
    return SecretProtectionView(secret, repository, "open")


def is_restrictive(rules: EnvironmentView) -> bool:
    """Return whether rules keep out some pushes. `--protected` alone does not."""
    return bool(rules.branches or rules.tags or rules.approvers)


def _applies(entry: ValueView | EnvironmentView, scope: str) -> bool:
    """A pattern that a release before 0.5.0 stored applies to nothing."""
    is_inactive = "*" in entry.repository and not entry.is_pattern
    return not is_inactive and contains_scope(entry.repository, scope)
