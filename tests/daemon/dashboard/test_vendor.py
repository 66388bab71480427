"""The modules of others that the page brings along: all are listed, licensed, and what npm has."""

import hashlib
import json
from typing import Any

import pytest

from coterie.dashboard.files import STATIC_DIR
from support.node_packages import install_node_packages

VENDOR = STATIC_DIR / "vendor"
LISTED: list[dict[str, Any]] = json.loads((VENDOR / "packages.json").read_text())


def test_every_module_is_listed_with_its_licence() -> None:
    licences = {path.name for path in VENDOR.glob("*.LICENSE")}
    assert {path.name for path in VENDOR.glob("*.js")} == {each["file"] for each in LISTED}
    assert {each["license_file"] for each in LISTED} <= licences
    assert all(each in json.dumps(LISTED) for each in licences)


@pytest.mark.parametrize("listed", LISTED, ids=lambda listed: listed["file"])
def test_a_module_is_what_npm_has_in_that_version(listed: dict[str, Any]) -> None:
    data = (VENDOR / listed["file"]).read_bytes()
    assert hashlib.sha256(data).hexdigest() == listed["sha256"]
    package = install_node_packages(f"{listed['package']}@{listed['version']}") / "node_modules" / listed["package"]
    assert (package / listed["path"]).read_bytes() == data
    assert json.loads((package / "package.json").read_text())["license"] == listed["license"]
