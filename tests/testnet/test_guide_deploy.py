"""Executes the commands in docs/guides/deploy.md, and compares their output with the page."""

import time

import pytest

from support.guide_repository import start_in_added_clone
from support.manual import Reader, open_reader
from support.real_daemon import COMMAND_S_MAX

pytestmark = pytest.mark.daemons

PAGE = "guides/deploy.md"
APPROVE_ROLLBACK = "The rollback needs a new approval"


def wait_for_approval_request(reader: Reader) -> None:
    deadline = time.monotonic() + COMMAND_S_MAX
    while "waiting for approval" not in (runs := reader.run("office", "coterie list")):
        assert time.monotonic() < deadline, runs


def push_version(reader: Reader, version: int) -> None:
    reader.run(
        "office", f"echo {version} > version && git add . && git commit -qm v{version} && git push -q origin HEAD"
    )
    wait_for_approval_request(reader)


def test_the_guide_deploys_approves_and_rolls_back(tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("deploy")) as reader:
        home = start_in_added_clone(reader, "office")
        (home / "deploy.key").write_text("private-key")
        deployed, script = home / "deployed", home / "shop/deploy.sh"
        script.write_text(f'#!/bin/sh\necho "$(cat version) $DEPLOY_KEY" >> {deployed}\n')
        script.chmod(0o755)
        reader.follow(PAGE, end="## Approve a deployment")

        push_version(reader, 1)
        assert not deployed.exists()
        reader.placeholders["RUN"] = reader.run("office", "coterie approve").strip()
        reader.run("office", "coterie watch")

        push_version(reader, 2)
        reader.follow(PAGE, start="## Approve a deployment", end=APPROVE_ROLLBACK)
        wait_for_approval_request(reader)
        reader.follow(PAGE, start=APPROVE_ROLLBACK)
        assert deployed.read_text().splitlines() == ["1 private-key", "2 private-key", "1 private-key"]
