"""Temporary machines on real daemons. `simulation/test_temporary_members.py` covers their removal."""

import json

import pytest

from support.exec_user import WAIT_S_MAX, User, finish
from support.real_daemon import ThreeDaemonCluster, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow]


class Rented(ThreeDaemonCluster):
    def invite(self) -> str:
        return self.founder.run_command("invite", "--temporary", "--label", "spot").stdout.strip()


@pytest.mark.parametrize("count", [2, pytest.param(10, marks=pytest.mark.nightly)])
def test_machines_vanish_during_a_list_and_leave_nothing_that_waits_or_warns(tmp_path, count: int) -> None:
    cluster = Rented(tmp_path, slots=1, isolation="host", lease_s=10)
    try:
        founder, user = cluster.founder, User(cluster.founder, tmp_path / "ann")
        user.write("list", "".join(f"{number}\n" for number in range(20)))
        assert finish(user.start("--on", "spot", "--each", "list", "--", "echo"), 0)[0].count(b"\n") == 20

        gate = tmp_path / "gate"
        script = f"touch {tmp_path}/busy-$RUNNER_NAME; until [ -e {gate} ]; do sleep 0.2; done; echo $0"
        process = user.start("--each", "list", "--", "sh", "-c", script, "{}")
        for number in range(2, count):
            cluster.add(tmp_path / f"spot-{number}", cluster.invite())
        until(lambda: len(list(tmp_path.glob("busy-*"))), lambda busy: busy > count, WAIT_S_MAX)
        for daemon in cluster.daemons[1:]:
            daemon.kill()
        gate.touch()
        assert finish(process, 0)[0].split() == [b"%d" % number for number in range(20)]
        finish(user.start("--name", "kept", "--state", "state", "--", "touch", "state/file"), 0)

        until(founder.client.status, lambda status: status["vanished"] == count, WAIT_S_MAX)
        assert len(founder.client.list_voters()["voters"]) == 1
        checks = json.loads(founder.run_command("doctor", "--json").stdout)["checks"]
        assert {check["level"] for check in checks if check["name"] in ("members", "voters")} == {"ok"}
        founder.run_command("peer", "remove", "--yes", "two", "typo").assert_error(5, "typo")
        assert founder.run_command("peer", "remove", "--yes", "two", "three").stderr.count("removed t") == 2
    finally:
        cluster.kill()
