"""A member that floods another gets no more than its share, and others are served all the same."""

from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

ALONE = {"public_network": False, "local_discovery": False, "port_mapping": False}
DISK = 2 * 1024**2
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


def guest(host: DaemonProcess, folder: Path, name: str) -> DaemonProcess:
    """A member that only submits."""
    token = host.client.invite({"roles": ["submit"], "uses": 1, "valid_s": 600.0})["token"]
    join(folder / name, token, name, (), 0)
    return DaemonProcess(folder / name, settings={**ALONE, "slots": 0})


def test_who_floods_a_machine_fills_its_share_and_is_told_and_others_are_served(tmp_path: Path) -> None:
    (tmp_path / "flood.yml").write_text(FLOOD)
    (tmp_path / "small.yml").write_text(SMALL)
    init_coterie(tmp_path / "host", "home")
    host = DaemonProcess(tmp_path / "host", settings={**ALONE, "policy": {"limits": {"disk": DISK}}})
    with kill_on_exit(host):
        host.start().wait_until_ready()
        flooder, other = guest(host, tmp_path, "flooder"), guest(host, tmp_path, "other")
        with kill_on_exit(flooder, other):
            for each in (flooder, other):
                each.start().wait_until_ready()
                until(each.client.status, lambda it: it["connected"], START_S_MAX)
            flooder.submit(tmp_path / "flood.yml")
            log = tmp_path / "host.log"
            until(log.read_text, lambda text: "member has used up its disk quota" in text, 60.0)
            assert other.wait_until_finished(other.submit(tmp_path / "small.yml"))["status"] == "success"
            assert host.wait_until_finished(host.submit(tmp_path / "small.yml"))["status"] == "success"
            told = until(
                lambda: flooder.run_command("workflow", "submit", tmp_path / "flood.yml", "--no-source"),
                lambda ended: ended.code != 0,  # once it has heard of it
                30.0,
            )
            told.assert_error(75, "you have reached your limits (host: ", "of the per-member disk quota of 2 MiB")
            stored = sum(file.stat().st_size for file in (host.data_dir / "blobs").rglob("baf*"))
            assert stored < DISK
