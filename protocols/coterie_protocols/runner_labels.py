"""What the labels of GitHub's hosted runners, and of other providers of runners, say about a machine."""

import re
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from functools import lru_cache
from typing import Final

X64: Final = "x64"
EXPLICIT_PREFIX: Final = "explicit:"
"""With an x64 label, says that the owner of a machine of another architecture has set that label."""
_X64_LABEL: Final = re.compile(r"ubuntu-(?:latest|slim|\d\d\.\d\d)")
_PROVIDER_LABEL: Final = re.compile(r"(?:blacksmith|ubicloud)(?:-|$)|(?:depot|warp)-ubuntu-")
_VERSION: Final = re.compile(r"-ubuntu-(\d\d)\.?(\d\d)(?:-|$)")
_OTHER_MACHINES: Final = frozenset({"windows", "macos", "gpu"})
_LATEST_ARM_LABEL: Final = "ubuntu-24.04-arm"


@lru_cache(maxsize=1024)
def resolve_provider_label(label: str) -> str:
    """Return the GitHub label that a Linux label of Blacksmith, Depot, WarpBuild or Ubicloud implies.

    Any other lowercase label is returned unchanged. The runner's size and options are ignored.
    """
    name = re.split("[,;]", label, maxsplit=1)[0]
    words = set(name.split("-"))
    if not _PROVIDER_LABEL.match(name) or words & _OTHER_MACHINES:
        return label
    is_arm = bool(words & {"arm", "arm64"})
    if version := _VERSION.search(name):
        return f"ubuntu-{version[1]}.{version[2]}{'-arm' if is_arm else ''}"
    return _LATEST_ARM_LABEL if is_arm else "ubuntu-latest"


def is_x64_label(label: str) -> bool:
    """Return whether a lowercase label names an x64 Linux runner of GitHub or of another provider."""
    return _X64_LABEL.fullmatch(resolve_provider_label(label)) is not None


def is_firewall_label(label: str) -> bool:
    """Return whether a lowercase label names a runner on which GitHub restricts outgoing connections."""
    return label.startswith("ubuntu-") and "firewall" in label.split("-")


def has_other_architecture(offered: AbstractSet[str]) -> bool:
    """Return whether a machine's labels describe a platform, and one that is not x64."""
    return X64 not in offered and "linux" in offered and "self-hosted" in offered


def mark_explicit(labels: Iterable[str]) -> list[str]:
    """Return the labels with which a machine of another architecture says that its owner has set these."""
    return [EXPLICIT_PREFIX + label for label in map(str.lower, labels) if _X64_LABEL.fullmatch(label)]
