"""A machine that is cut off during a run delivers only what the majority accepts."""

import time

import pytest

from namespaces.chaos_cluster import ChaosCluster
from namespaces.lab import Lab, require_lab
from support.exec_user import User, find_run, finish, read_until

pytestmark = [pytest.mark.daemons, pytest.mark.slow]

CUT_S = 30
RANDOM = "od -An -N8 -tx8 /dev/urandom"


def test_a_cut_of_the_submitter_gives_the_accepted_output(tmp_path) -> None:
    """Every try prints something else. With several runs, the lone machine is likely to have a part in one."""
    require_lab()
    with Lab() as lab, (cluster := ChaosCluster(lab, tmp_path, {"lease_s": 12.0, "slots": 3})).running():
        node = cluster.nodes[0]
        user = User(node.daemon, tmp_path / "ann")
        user.write("items", "".join(f"{number}\n" for number in range(40)))
        lists = [user.start("--each", "items", "-j", "3", "sh", "-c", f"sleep 2; {RANDOM}", "{}") for _ in range(3)]
        starts = [process.stdout.raw.readline() for process in lists]
        command = user.start("sh", "-c", f"echo started >&2; sleep 5; {RANDOM}")
        introduction = read_until(command.stderr, "started\n")

        with cluster.faults["isolate"](node):
            time.sleep(CUT_S)

        other = User(cluster.nodes[1].daemon, tmp_path / "bob")
        for process, start in zip([*lists, command], [*starts, b""], strict=True):
            stdout, stderr = finish(process, 0)
            run = find_run(stderr + introduction)
            assert start + stdout == other.read(run, "--follow")[0]
            assert process is command or stderr.count("holding back the results") == 1
