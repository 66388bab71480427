"""Locates the conformance data. It is third-party data, so it is stored next to the checkout rather than in it."""

import json
from pathlib import Path

import pytest

from coterie_protocols.workflow.model import Json

CHECKOUT = Path(__file__).resolve().parents[2]
CONFORMANCE_DIR = next(
    (path for parent in CHECKOUT.parents if (path := parent / "shared" / "conformance").is_dir()),
    CHECKOUT.parent / "shared" / "conformance",
)

needs_shared_data = pytest.mark.skipif(
    not CONFORMANCE_DIR.is_dir(),
    reason="the conformance data was not found next to the checkout (../shared/conformance)",
)


def load_json(name: str) -> Json:
    """Load a JSON file from the conformance directory."""
    content: Json = json.loads((CONFORMANCE_DIR / name).read_text(encoding="utf-8"))
    return content


def list_data_files(pattern: str) -> list[str]:
    """Return the relative paths of the matching data files, or an empty list if the directory is missing."""
    return sorted(str(path.relative_to(CONFORMANCE_DIR)) for path in CONFORMANCE_DIR.glob(pattern))
