"""Changes to the internals of py-libp2p and hypercorn, which fail if the library no longer has the changed name.

A plain assignment or override would silently do nothing after the library renames its target.
"""

from collections.abc import Callable
from typing import TypeVar

Method = TypeVar("Method", bound=Callable[..., object])


class PatchTargetMissing(RuntimeError):
    """A library lacks an attribute that Coterie replaces."""


def patch(owner: object, /, **replacements: object) -> None:
    """Replace attributes of a library's module, class or instance. Raise PatchTargetMissing if one does not exist."""
    for name in replacements:
        _require_attribute(owner, name)
    for name, replacement in replacements.items():
        setattr(owner, name, replacement)


def overrides(base: type) -> Callable[[Method], Method]:
    """Decorate a method that overrides one of `base`. Raise PatchTargetMissing if `base` has none with that name."""

    def check(method: Method) -> Method:
        _require_attribute(base, method.__name__)
        return method

    return check


def _require_attribute(owner: object, name: str) -> None:
    if not hasattr(owner, name):
        label = getattr(owner, "__name__", type(owner).__name__)
        raise PatchTargetMissing(
            f"cannot patch {label}.{name}, which the installed library lacks: install the versions in requirements.lock"
        )
