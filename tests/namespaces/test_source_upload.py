"""Tests that the files of a first submit cross the submitter's uplink about once."""

import random
from pathlib import Path
from typing import Final

import pytest

from namespaces.lab import Lab, require_lab
from namespaces.scattered import LinkProfile, NamespaceCluster, wait_until_all_connected
from support.git_repository import WorkTree

pytestmark = [pytest.mark.daemons, pytest.mark.nightly]

SIZE_BYTES: Final = 4_000_000
WORKFLOW: Final = """
on: push
jobs:
  test:
    strategy: {matrix: {part: [1, 2]}}
    runs-on: [self-hosted, server]
    steps: [{uses: actions/checkout@v4}, {run: test -s data}]
"""


def test_first_submit_uploads_the_files_once(tmp_path: Path) -> None:
    require_lab()
    repository = WorkTree.create(tree := tmp_path / "app")
    (tree / "data").write_bytes(random.Random(1).randbytes(SIZE_BYTES))
    repository.git("add", "data")
    repository.commit({"ci.yml": WORKFLOW})
    with Lab() as lab:
        cluster = NamespaceCluster(lab, tmp_path)
        try:
            for name in ("one", "two"):
                cluster.in_public(name, labels=["server"], slots=1, local_discovery=False)
            cluster.in_public("idle", slots=0, local_discovery=False)
            laptop = cluster.at_home("laptop", line=LinkProfile(delay_ms=20), slots=0, local_discovery=False)
            wait_until_all_connected(*cluster.daemons.values())
            uplink, idle = cluster.machines["laptop"], cluster.machines["idle"]
            sent, received = uplink.read_counters()["tx"]["bytes"], idle.read_counters()["rx"]["bytes"]
            submitted = laptop.run_command("submit", tree / "ci.yml")
            assert "the only copy" not in submitted.stderr
            assert laptop.wait_until_finished(submitted.stdout.strip(), 60.0)["status"] == "success"
            copies = (uplink.read_counters()["tx"]["bytes"] - sent) / SIZE_BYTES
            print(f"uploaded {copies:.2f} times the size of the files")
            assert copies <= 1.3
            assert idle.read_counters()["rx"]["bytes"] - received < SIZE_BYTES / 4
        finally:
            cluster.end()
