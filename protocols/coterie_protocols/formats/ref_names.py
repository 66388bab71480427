"""Converts between full refs and short names. A name that starts with `refs/` always means exactly that ref."""

from typing import Final

BRANCH_PREFIX: Final = "refs/heads/"
TAG_PREFIX: Final = "refs/tags/"


def expand_ref(name: str, *prefixes: str) -> list[str]:
    """Return the full refs that a name can mean, in the order of `prefixes`."""
    return [name] if name.startswith("refs/") else [prefix + name for prefix in prefixes]


def shorten_ref(ref: str) -> str:
    """Return the name of a branch or tag, or the full ref if that name would mean another ref."""
    name = ref.removeprefix(TAG_PREFIX if ref.startswith(TAG_PREFIX) else BRANCH_PREFIX)
    return ref if name.startswith("refs/") else name
