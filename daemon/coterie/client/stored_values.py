"""Selects the stored secrets, variables and environments that a repository sees."""

from collections.abc import Sequence
from typing import TypeVar

from coterie.formats.documents import EnvironmentDocument, ValueDocument
from coterie_protocols.workflow.secrets.value_scopes import rank_scope

Scoped = TypeVar("Scoped", ValueDocument, EnvironmentDocument)


def filter_by_repository(values: Sequence[Scoped], names: Sequence[str]) -> list[Scoped]:
    """Return the entries that are visible to the repository identified by `names`.

    Entries for all repositories come first, so that a later, more specific entry can override them.
    """
    current: list[Scoped] = [entry for entry in values if not entry["is_orphaned"]]
    patterns: list[Scoped] = [entry for entry in current if not set(names).isdisjoint(entry["matches"])]
    patterns.sort(key=lambda entry: (entry["is_shared"], rank_scope(entry["repository"])))
    own: list[Scoped] = [entry for name in names for entry in current if entry["repository"] == name]
    common: list[Scoped] = [entry for entry in current if not entry["repository"]]
    return common + patterns + own
