"""Tests the voters of three real daemons: a handover, a restore from a backup, and the loss of the quorum."""

import json
from pathlib import Path

import pytest

from support.real_daemon import START_S_MAX, DaemonProcess, ThreeDaemonCluster, run_coterie, until

PRINT_TOKEN = 'on: push\njobs: {ship: {runs-on: ubuntu-latest, steps: [{run: echo "token=$COTERIE_FENCING_TOKEN"}]}}\n'


def submit_protected(daemon: DaemonProcess, file: Path) -> str:
    return json.loads(daemon.run_command("workflow", "submit", file, "--care", "at-most-once", "--json").stdout)["run"]


def wait_for_token(daemon: DaemonProcess, run: str) -> int:
    assert daemon.run_command("workflow", "watch", run, "--final").code == 0
    return int(daemon.run_command("workflow", "logs", run).stdout.rpartition("token=")[2].split()[0])


def wait_for_voters(daemon: DaemonProcess, *reachable: bool) -> None:
    def get_states() -> list[bool]:
        return sorted(voter["reachable"] for voter in daemon.client.list_voters()["voters"])

    until(get_states, lambda states: states == sorted(reachable), START_S_MAX)


@pytest.mark.usefixtures("short_leases")
@pytest.mark.daemons
def test_fencing_tokens_increase_across_a_restore_and_a_forced_change(tmp_path: Path) -> None:
    file, archive = tmp_path / "ship.yml", tmp_path / "one.tar.gz"
    file.write_text(PRINT_TOKEN)
    cluster = ThreeDaemonCluster(tmp_path)
    try:
        one, two, three = cluster.daemons
        wait_for_voters(one, True, True, True)
        assert run_coterie("backup", archive, "--data-dir", one.data_dir, home=tmp_path).code == 0
        tokens = [wait_for_token(two, submit_protected(two, file))]

        one.stop()
        tokens.append(wait_for_token(two, submit_protected(two, file)))
        assert run_coterie("restore", archive, "--data-dir", one.data_dir, "--replace", home=tmp_path).code == 0
        one.start().wait_until_ready()
        tokens.append(wait_for_token(one, submit_protected(one, file)))

        two.run_command("voters", "reset").assert_error(4, "only an admin")
        two.kill()
        three.kill()
        wait_for_voters(one, True, False, False)
        waiting = submit_protected(one, file)
        assert "no quorum" in one.run_command("voters", "list").stderr
        assert one.client.run(waiting)["status"] == "queued"
        assert one.run_command("voters", "set", one.wait_until_ready()["peer"], "--force", "--yes").code == 0
        tokens.append(wait_for_token(one, waiting))
        assert tokens == sorted(set(tokens))
    finally:
        cluster.kill()
