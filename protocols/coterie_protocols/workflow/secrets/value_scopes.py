"""The repositories to which a secret, a variable or an environment's rules apply: all, those of a pattern, or one."""

from typing import TYPE_CHECKING, Final

from coterie_protocols.scheduling.repository_patterns import is_pattern, matches_pattern

if TYPE_CHECKING:  # `coterie submit` imports this module
    from coterie_protocols.scheduling.repositories import Repository

ALL_LEVEL: Final = 0
PATTERN_LEVEL: Final = 1
REPOSITORY_LEVEL: Final = 2


def is_pattern_scope(scope: str) -> bool:
    """Return whether a scope is a pattern. The path of a directory never is."""
    return is_pattern(scope) and not scope.startswith("/")


def rank_scope(scope: str) -> tuple[int, int, str]:
    """Return a key that starts with the scope's level, and is greatest for the scope that takes precedence."""
    level = PATTERN_LEVEL if is_pattern_scope(scope) else REPOSITORY_LEVEL if scope else ALL_LEVEL
    return level, len(scope.replace("*", "")), scope


def contains_scope(scope: str, other: str) -> bool:
    """Return whether `scope` includes all repositories of `other`, going by their names."""
    return matches_pattern(scope, other) if is_pattern_scope(scope) else scope in ("", other)


def selects_repository(pattern: str, repository: "Repository | None", *, private_only: bool = False) -> bool:
    """Return whether a pattern applies to a recorded repository.

    Only a poller's record counts, because a run can claim any name. Adding a directory can give it any name.
    """
    if repository is None or repository.host_type == "directory":
        return False
    return matches_pattern(pattern, repository.name) and (repository.visibility == "private" or not private_only)
