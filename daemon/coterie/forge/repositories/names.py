"""The names of a repository's workflows in registrations and trigger keys."""

import hashlib
from typing import Final

from coterie_protocols.scheduling.repositories import Repository

NAME_CHARS_MAX: Final = 100
PREFIX_CHARS: Final = NAME_CHARS_MAX - 17
"""The number of leading characters that are retained when a name is shortened."""


def shorten_name(name: str, chars_max: int = NAME_CHARS_MAX) -> str:
    """Shorten a name to fit in a trigger key, by replacing the end of a long name with a hash."""
    digest = hashlib.sha256(name.encode()).hexdigest()[:16]
    return name if len(name) <= chars_max else f"{name[: chars_max - len(digest) - 1]}~{digest}"


def get_canonical_name(repository: Repository) -> str:
    """Return the name that qualifies a repository's workflows.

    On github.com, a watched clone has the same name, so the clone and the original count as one repository.
    """
    return repository.full_name if repository.name.startswith("github.com/") else repository.name


def build_name_prefix(repository: Repository) -> str:
    """Return the prefix that the names of all workflows of a repository share."""
    return f"{get_canonical_name(repository)}:"[:PREFIX_CHARS]
