"""Tests that a run's files outlive the submitter's machine, and that a damaged copy is replaced."""

import random
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons
SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False, "slots": 0}
WORKFLOW = "on: push\njobs: {build: {runs-on: ubuntu-latest, steps: [{uses: actions/checkout@v4}]}}\n"


def test_submit_waits_for_a_second_copy(tmp_path: Path) -> None:
    project = tmp_path / "project"
    project.mkdir()
    (project / "ci.yml").write_text(WORKFLOW)
    (project / "data").write_bytes(content := random.Random(1).randbytes(3_000_000))
    init_coterie(tmp_path / "laptop", "pair")
    laptop, server = (DaemonProcess(tmp_path / name, settings=SETTINGS) for name in ("laptop", "server"))
    with kill_on_exit(laptop, server):
        laptop.start().wait_until_ready()
        token = laptop.client.invite({"roles": ["work"], "uses": 1, "valid_s": 600.0})["token"]
        join(server.data_dir, token, "server", (), 0)
        server.start().wait_until_ready()
        until(laptop.client.status, lambda status: status["connected"] == 1, START_S_MAX)
        assert laptop.run_command("submit", project / "ci.yml").code == 0
        [copy] = [path for path in server.data_dir.glob("blobs/??/*") if content in path.read_bytes()]

        intact = copy.read_bytes()
        copy.write_bytes(intact.replace(content[:8], bytes(8)))
        result = server.run_command("store", "verify")
        assert (result.code, "has been replaced" in result.stdout, copy.read_bytes() == intact) == (1, True, True)

        server.stop()
        until(laptop.client.status, lambda status: status["connected"] == 0, START_S_MAX)
        assert "must stay on" in laptop.run_command("submit", project / "ci.yml").stderr
