"""Executes the commands in docs/start/tutorial.md, and compares their output with the page."""

import pytest

from support.manual import open_reader

pytestmark = pytest.mark.daemons


@pytest.mark.parametrize("end", ["### Find a failure", pytest.param("## Next steps", marks=pytest.mark.nightly)])
def test_the_tutorial_works(end: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("tutorial"), has_terminal=True) as reader:
        try:
            reader.follow("start/tutorial.md", end=end)
        finally:
            reader.get_machine("alpha").run("coterie testnet down --dir ~/trial/lab")
