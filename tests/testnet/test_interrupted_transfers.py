"""Tests that a job gets exactly its files although the daemon that sends or receives them is killed."""

import hashlib
import json
import os
import signal
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons
SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False}
SLOW = {"transfer_bytes_per_s_max": 500_000}
"""Applies to the victim until it is killed, so that the transfer cannot end before that."""
CONTENT_BYTES = 20_000_000
PARTIAL_BYTES_MIN = 1_500_000


def write_project(project: Path) -> Path:
    """Return a workflow that fails unless its checkout is exact."""
    project.mkdir()
    (project / "data").write_bytes(content := os.urandom(CONTENT_BYTES))
    check = f"echo '{hashlib.sha256(content).hexdigest()}  data' | sha256sum --check"
    job = {"runs-on": "ubuntu-latest", "steps": [{"uses": "actions/checkout@v4"}, {"run": check}]}
    (project / "ci.yml").write_text(json.dumps({"on": "push", "jobs": {"check": job}}))
    return project / "ci.yml"


def find_partial_files(daemon: DaemonProcess) -> list[Path]:
    return [path for path in daemon.data_dir.glob("blobs/incoming/*.part") if path.stat().st_size >= PARTIAL_BYTES_MIN]


@pytest.mark.parametrize(("killed", "is_damaged"), [("sender", False), ("receiver", False), ("receiver", True)])
def test_job_gets_its_files_after_a_kill(tmp_path: Path, killed: str, is_damaged: bool) -> None:
    workflow = write_project(tmp_path / "project")
    settings = {"sender": {**SETTINGS, "slots": 0}, "receiver": SETTINGS}
    sender, receiver = (DaemonProcess(tmp_path / name, settings=values) for name, values in settings.items())
    victim = sender if killed == "sender" else receiver
    victim.settings = {**settings[killed], **SLOW}
    init_coterie(sender.data_dir, "pair")
    with kill_on_exit(sender, receiver):
        sender.start().wait_until_ready()
        token = sender.client.invite({"roles": ["work"], "uses": 1, "valid_s": 600.0})["token"]
        join(receiver.data_dir, token, "receiver", (), 2)
        receiver.start().wait_until_ready()
        until(sender.client.status, lambda status: status["connected"] == 1, START_S_MAX)
        result = sender.run_command("submit", workflow, "--json", "--no-wait")
        assert result.code == 0, result.stderr

        [partial] = until(lambda: find_partial_files(receiver), bool, START_S_MAX)
        victim.stop(signal.SIGKILL)
        assert partial.stat().st_size < CONTENT_BYTES
        if is_damaged:
            damaged = bytearray(partial.read_bytes())
            damaged[PARTIAL_BYTES_MIN - 1] ^= 1
            partial.write_bytes(damaged)
        victim.settings = settings[killed]
        victim.start().wait_until_ready()

        run = sender.wait_until_finished(json.loads(result.stdout)["run"], START_S_MAX)
        assert run["status"] == "success", run
        assert not partial.exists()
