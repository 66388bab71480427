"""Tests that the dashboard's vendored modules are listed, licensed and identical to their npm releases."""

import hashlib
import json
from typing import Any

import pytest

from coterie.features.dashboard.files import STATIC_DIR
from support.node_packages import install_node_packages

VENDOR = STATIC_DIR / "vendor"
PACKAGES: list[dict[str, Any]] = json.loads((VENDOR / "packages.json").read_text())


def test_every_module_is_listed_with_its_license() -> None:
    licenses = {path.name for path in VENDOR.glob("*.LICENSE")}
    assert {path.name for path in VENDOR.glob("*.js")} == {entry["file"] for entry in PACKAGES}
    assert {entry["license_file"] for entry in PACKAGES} <= licenses
    assert all(entry in json.dumps(PACKAGES) for entry in licenses)


@pytest.mark.system
@pytest.mark.parametrize("listed", PACKAGES, ids=lambda listed: listed["file"])
def test_module_matches_its_npm_release(listed: dict[str, Any]) -> None:
    data = (VENDOR / listed["file"]).read_bytes()
    assert hashlib.sha256(data).hexdigest() == listed["sha256"]
    package = install_node_packages(f"{listed['package']}@{listed['version']}") / "node_modules" / listed["package"]
    assert (package / listed["path"]).read_bytes() == data
    assert json.loads((package / "package.json").read_text())["license"] == listed["license"]
