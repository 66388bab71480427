"""Tests that this version offers all that releases offered, so that nobody's scripts and programs break."""

from inspect import signature
from pathlib import Path
from unittest.mock import Mock

import pytest

from compat.surface import collect_surface
from coterie.api.routes.application import create_app

RELEASES = sorted(Path(__file__).parent.glob("surface-*.txt"))


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.stem)
def test_nothing_of_a_release_is_gone(release):
    promised = set(release.read_text().splitlines())
    assert len(promised) > 1000
    assert sorted(promised - collect_surface()) == []


def test_schemas_that_are_called_after_modules_keep_their_names():
    parts = [name for name in signature(create_app).parameters if name != "version"]
    api = create_app(**dict.fromkeys(parts, Mock()), version="0").openapi()
    qualified = {name for name in api["components"]["schemas"] if "__" in name}
    assert qualified == {"coterie__views__StepView", "coterie__executions__views__StepView"}
