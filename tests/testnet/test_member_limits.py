"""Tests that per-member limits stop one member from exhausting a machine's disk."""

from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

OFFLINE_SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False}
DISK_QUOTA = 2 * 1024**2
FLOOD = """
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    strategy: {matrix: {part: [1, 2, 3, 4, 5, 6]}}
    steps:
      - run: head -c 500000 /dev/urandom > some
      - uses: actions/upload-artifact@v4
        with: {name: 'some ${{ matrix.part }}', path: some, compression-level: 0}
"""
SMALL = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"


def join_submitter(host: DaemonProcess, directory: Path, name: str) -> DaemonProcess:
    """Add a member that has only the `submit` role."""
    token = host.client.invite({"roles": ["submit"], "uses": 1, "valid_s": 600.0})["token"]
    join(directory / name, token, name, (), 0)
    return DaemonProcess(directory / name, settings={**OFFLINE_SETTINGS, "slots": 0})


def test_member_over_its_quota_is_rejected_while_others_are_served(tmp_path: Path) -> None:
    (tmp_path / "flood.yml").write_text(FLOOD)
    (tmp_path / "small.yml").write_text(SMALL)
    init_coterie(tmp_path / "host", "home")
    host = DaemonProcess(tmp_path / "host", settings={**OFFLINE_SETTINGS, "policy": {"limits": {"disk": DISK_QUOTA}}})
    with kill_on_exit(host):
        host.start().wait_until_ready()
        flooder, other = join_submitter(host, tmp_path, "flooder"), join_submitter(host, tmp_path, "other")
        with kill_on_exit(flooder, other):
            for daemon in (flooder, other):
                daemon.start().wait_until_ready()
                until(daemon.client.status, lambda it: it["connected"], START_S_MAX)
            flooder.submit(tmp_path / "flood.yml")
            log = tmp_path / "host.log"
            until(log.read_text, lambda text: "member has used up its disk quota" in text, 60.0)
            assert other.wait_until_finished(other.submit(tmp_path / "small.yml"))["status"] == "success"
            assert host.wait_until_finished(host.submit(tmp_path / "small.yml"))["status"] == "success"
            rejection = until(
                lambda: flooder.run_command("workflow", "submit", tmp_path / "flood.yml", "--no-source"),
                lambda result: result.code != 0,  # once the quota status has propagated
                30.0,
            )
            rejection.assert_error(75, "you have reached your limits (host: ", "of the per-machine disk quota of 2 MiB")
            stored = sum(file.stat().st_size for file in (host.data_dir / "blobs").rglob("baf*"))
            assert stored < DISK_QUOTA
