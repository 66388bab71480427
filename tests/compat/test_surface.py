"""Tests that the public interface still includes everything from earlier releases."""

from inspect import signature
from pathlib import Path
from unittest.mock import Mock

import pytest

from compat.surface import collect_surface
from coterie.api.routes.application import create_app

RELEASES = sorted(Path(__file__).parent.glob("surface-*.txt"))


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.stem)
def test_released_interface_is_still_available(release):
    released = set(release.read_text().splitlines())
    assert len(released) > 1000
    assert sorted(released - collect_surface()) == []


def test_module_qualified_schema_names_are_stable():
    dependencies = [name for name in signature(create_app).parameters if name != "version"]
    api = create_app(**dict.fromkeys(dependencies, Mock()), version="0").openapi()
    qualified = {name for name in api["components"]["schemas"] if "__" in name}
    assert qualified == {"coterie__views__StepView", "coterie__executions__views__StepView"}
