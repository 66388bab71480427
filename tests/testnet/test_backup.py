"""Tests that a member restored from an old backup recovers its newer events from other members."""

from pathlib import Path

import pytest

from support.real_daemon import START_S_MAX, DaemonProcess, ThreeDaemonCluster, run_coterie, until

QUICK = "on: push\njobs: {quick: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"


def get_digests(daemons: list[DaemonProcess]) -> set[str]:
    return {daemon.client.clock()["digest"] for daemon in daemons}


@pytest.mark.daemons
def test_restoring_an_old_backup_loses_no_runs(tmp_path: Path) -> None:
    file, archive = tmp_path / "quick.yml", tmp_path / "two.tar.gz"
    file.write_text(QUICK)
    cluster = ThreeDaemonCluster(tmp_path)
    try:
        one, two, _ = cluster.daemons
        runs = [two.submit(file)]
        two.wait_until_finished(runs[0])
        assert run_coterie("backup", archive, "--data-dir", two.data_dir, home=tmp_path).code == 0
        for daemon in (two, one, two):
            runs.append(daemon.submit(file))
            daemon.wait_until_finished(runs[-1])
        run_coterie("restore", archive, "--data-dir", two.data_dir, "--replace", home=tmp_path).assert_error(
            2, "another daemon"
        )
        two.stop()
        runs.append(one.submit(file))
        one.wait_until_finished(runs[-1])

        restored = run_coterie("restore", archive, "--data-dir", two.data_dir, "--replace", home=tmp_path)
        assert restored.code == 0, restored.stderr
        two.start().wait_until_ready()
        runs.append(two.submit(file))
        two.wait_until_finished(runs[-1])
        until(lambda: get_digests(cluster.daemons), lambda it: len(it) == 1, START_S_MAX)
        for daemon in cluster.daemons:
            statuses = {run["run"]: run["status"] for run in daemon.client.runs(100)["runs"]}
            assert statuses == dict.fromkeys(runs, "success")
            daemon.assert_store_valid()
    finally:
        cluster.kill()
