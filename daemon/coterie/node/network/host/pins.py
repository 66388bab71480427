"""The one supported version of py-libp2p. An upgrade requires reviewing every call of `patch` in this package."""

from importlib.metadata import version
from typing import Final

PINNED_VERSION: Final = "0.8.1"


def require_pinned_library() -> None:
    """Raise RuntimeError unless the installed py-libp2p is the pinned version."""
    installed = version("libp2p")
    if installed != PINNED_VERSION:
        raise RuntimeError(f"libp2p {installed} is installed, but version {PINNED_VERSION} is required")
