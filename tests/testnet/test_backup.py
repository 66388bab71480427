"""A machine that goes back to an old backup gets from the others what it wrote since, and writes on from there."""

from pathlib import Path

import pytest

from support.real_daemon import START_S_MAX, DaemonProcess, ThreeDaemonCluster, run_coterie, until

QUICK = "on: push\njobs: {quick: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"


def digests(daemons: list[DaemonProcess]) -> set[str]:
    return {daemon.client.clock()["digest"] for daemon in daemons}


@pytest.mark.daemons
def test_nothing_is_lost_when_a_member_restores_a_backup_older_than_what_others_hold(tmp_path: Path) -> None:
    file, archive = tmp_path / "quick.yml", tmp_path / "two.tar.gz"
    file.write_text(QUICK)
    three = ThreeDaemonCluster(tmp_path)
    try:
        one, two, _ = three.daemons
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
        until(lambda: digests(three.daemons), lambda it: len(it) == 1, START_S_MAX)
        for daemon in three.daemons:
            known = {run["run"]: run["status"] for run in daemon.client.runs(100)["runs"]}
            assert known == dict.fromkeys(runs, "success")
            daemon.assert_store_valid()
    finally:
        three.kill()
