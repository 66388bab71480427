"""Prints the runtime dependencies from requirements.lock, with their hashes. Usage: `requirements.py 3.11`."""

import re
import sys
from collections.abc import Container, Iterator
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

LOCK = Path(__file__).resolve().parents[2] / "requirements.lock"


def collect_dependencies(python: str, locked: Container[str]) -> set[str]:
    """Return the locked dependencies of Coterie and its extras, without the build tools."""
    visited: set[tuple[str, str]] = set()
    pending = [("coterie", "mcp"), ("coterie", "notify"), ("coterie", "otel")]
    while pending:
        name, extra = pending.pop()
        if (name, extra) in visited or (name != "coterie" and name not in locked):
            continue
        visited.add((name, extra))
        for text in metadata.requires(name) or ():
            requirement = Requirement(text)
            if _matches_marker(requirement, python, extra):
                pending += [(canonicalize_name(requirement.name), more) for more in ("", *requirement.extras)]
    return {name for name, _ in visited} - {"coterie"}


def read_lock_entries(python: str) -> Iterator[tuple[str, str]]:
    """Yield the name and text of each lock file entry that applies to a Python version."""
    for block in re.split(r"\n(?=\S)", LOCK.read_text(encoding="utf-8")):
        if not block.startswith("#"):
            requirement = Requirement(block.partition("\\\n")[0])
            if _matches_marker(requirement, python):
                yield canonicalize_name(requirement.name), block.strip()


def _matches_marker(requirement: Requirement, python: str, extra: str = "") -> bool:
    environment = {"python_version": python, "python_full_version": f"{python}.0", "extra": extra}
    return requirement.marker is None or requirement.marker.evaluate(environment)


if __name__ == "__main__":
    blocks = dict(read_lock_entries(sys.argv[1]))
    sys.stdout.write("\n".join(blocks[name] for name in sorted(collect_dependencies(sys.argv[1], blocks))) + "\n")
