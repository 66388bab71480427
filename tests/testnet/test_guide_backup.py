"""Executes the commands in docs/operation/backup.md, and compares their output with the page."""

import json

import pytest

from support.manual import open_reader

pytestmark = pytest.mark.daemons

PAGE = "operation/backup.md"
RESTORE = "## Restore a backup"


def test_a_restored_machine_has_its_identity_and_the_backed_up_data(tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("backup")) as reader:
        peer = reader.run("office", "coterie up -d").strip()
        reader.run("office", "coterie variable set REGION before-backup")
        reader.follow(PAGE, end=RESTORE)
        reader.run("office", "coterie variable set REGION after-backup")
        reader.follow(PAGE, start=RESTORE)
        reader.run("office", "coterie variable list", "REGION…before-backup")
        assert json.loads(reader.run("office", "coterie status --json"))["peer"] == peer
