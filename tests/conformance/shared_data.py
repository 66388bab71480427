"""Locates the conformance data. It is third-party data, so it is stored outside the checkout."""

import json
import os
from pathlib import Path

import pytest

from coterie_protocols.workflow.model import Json

CHECKOUT = Path(__file__).resolve().parents[2]


def find_data() -> Path:
    """Return the directory that CONFORMANCE_DIR names, or else the nearest `shared/conformance` above the checkout."""
    if configured := os.environ.get("CONFORMANCE_DIR"):
        if not Path(configured, "expressions").is_dir():
            raise FileNotFoundError(
                f"CONFORMANCE_DIR={configured} has no conformance data; see docs/contributing/tests.md"
            )
        return Path(configured).resolve()
    candidates = [parent / "shared" / "conformance" for parent in CHECKOUT.parents]
    return next(filter(Path.is_dir, candidates), candidates[0])


CONFORMANCE_DIR = find_data()

needs_shared_data = pytest.mark.skipif(
    not CONFORMANCE_DIR.is_dir(),
    reason="the conformance data was not found: set CONFORMANCE_DIR (see docs/contributing/tests.md)",
)


def load_json(name: str) -> Json:
    """Load a JSON file from the conformance directory."""
    content: Json = json.loads((CONFORMANCE_DIR / name).read_text(encoding="utf-8"))
    return content


def list_data_files(pattern: str) -> list[str]:
    """Return the relative paths of the matching data files, or an empty list if the directory is missing."""
    return sorted(str(path.relative_to(CONFORMANCE_DIR)) for path in CONFORMANCE_DIR.glob(pattern))
