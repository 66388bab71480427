"""Executes the commands in docs/guides/schedules.md, and compares their output with the page."""

import pytest

from support.manual import open_reader

pytestmark = pytest.mark.daemons


def test_a_registered_workflow_runs_without_a_forge(tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("schedules")) as reader:
        reader.follow("guides/schedules.md")
