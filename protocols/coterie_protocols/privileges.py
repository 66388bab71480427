"""What an invitation can grant to temporary members. Every other member has all of these privileges."""

from collections.abc import Iterable, Mapping
from typing import Final, Literal

Privilege = Literal["files", "protected", "secrets", "state"]
PRIVILEGES: Final[Mapping[Privilege, str]] = {
    "files": "the files of other runs",
    "protected": "protected jobs",
    "secrets": "shared secrets or those of environments",
    "state": "named state",
}
"""Each privilege, with what a member does not get without it."""
PRIVILEGE_LABEL_PREFIX: Final = "coterie:grant:"
"""A certificate grants a privilege with a label, because all releases sign and pass on those."""


def format_privilege_labels(privileges: Iterable[Privilege]) -> tuple[str, ...]:
    return tuple(PRIVILEGE_LABEL_PREFIX + privilege for privilege in sorted(set(privileges)))


def parse_privilege_labels(labels: Iterable[str]) -> frozenset[Privilege]:
    listed = set(labels)
    return frozenset(privilege for privilege in PRIVILEGES if PRIVILEGE_LABEL_PREFIX + privilege in listed)


def explain_missing_privilege(privilege: Privilege) -> str:
    """Return a phrase that follows the name of a machine."""
    return f"is temporary, and does not get {PRIVILEGES[privilege]}: its invitation lacks `--grant {privilege}`"
