"""Executes the commands in docs/guides/secrets.md, and compares their output with the page."""

import pytest

from support.guide_repository import start_in_added_clone
from support.manual import open_reader

pytestmark = pytest.mark.daemons


def test_the_guide_to_secrets_works(tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("secrets")) as reader:
        home = start_in_added_clone(reader, "office")
        (home / "npm-token.txt").write_text("first-value\n")
        (home / "new-token.txt").write_text("second-value\n")
        (home / "show.secrets").write_text("NPM_TOKEN=third-value\n")
        reader.follow("guides/secrets.md")
        reader.run("office", "coterie secret list", "no secrets")
