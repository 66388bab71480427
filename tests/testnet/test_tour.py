"""Executes the commands in docs/start/tour.md, and compares their output with the page."""

import pytest

from support.manual import open_reader


@pytest.mark.needs_tool("curl")
@pytest.mark.daemons
def test_the_tour_works(tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("tour")) as reader:
        try:
            reader.follow("start/tour.md")
        finally:
            reader.get_machine("laptop").run("coterie testnet down --dir lab")
