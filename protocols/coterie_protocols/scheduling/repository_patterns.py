"""Patterns that select repositories of one owner, such as `github.com/acme/*` or `github.com/acme/web-*`."""

from fnmatch import fnmatchcase


def is_pattern(name: str) -> bool:
    """Return whether a name has an owner and a wildcard in its last part. No forge allows `*` in a name."""
    owner, _, repository = name.rpartition("/")
    return bool(owner) and "*" not in owner and "*" in repository


def matches_pattern(pattern: str, name: str) -> bool:
    """Return whether a repository matches, ignoring case. Only `*` is special, and it never matches another owner."""
    owner, _, wildcard = pattern.lower().rpartition("/")
    other_owner, _, repository = name.lower().rpartition("/")
    literal = wildcard.replace("[", "[[]").replace("?", "[?]")
    return is_pattern(pattern) and owner == other_owner and fnmatchcase(repository, literal)
