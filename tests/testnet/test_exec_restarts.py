"""`exec`, `output --follow` and `Client.map` outlast a restart of their own daemon."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from support.exec_user import User, finish, read_until
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, kill_on_exit, make_isolated_env

pytestmark = [pytest.mark.daemons, pytest.mark.slow]

NOTICE = "for the daemon to return"
MAP = """
import os, sys, time
from coterie import Client

def work(number, gate):
    while number > 1 and not os.path.exists(gate):
        time.sleep(0.1)
    return number

for result in Client().map(work, range(6), gate=sys.argv[1], max_parallel=1, source=False):
    print(result, flush=True)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("restarts"), slots=1, lease_s=10)
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


@pytest.fixture
def gate(tmp_path) -> Path:
    return tmp_path / "gate"


def wait_for(gate: Path) -> str:
    return f"until test -e {gate}; do sleep 0.1; done"


def read_run(process: subprocess.Popen) -> str:
    read_until(process.stderr, "waiting for run ")
    return read_until(process.stderr, "\n").strip()


def start_list(user: User, gate: Path) -> subprocess.Popen:
    user.write("items", "".join(f"{number}\n" for number in range(8)))
    script = f'test "$0" -lt 2 || {wait_for(gate)}; echo $0 $$'
    return user.start("--each", "items", "-j", "1", "sh", "-c", script, "{}")


def restart(daemon: DaemonProcess, how: signal.Signals, *followers: subprocess.Popen) -> None:
    daemon.stop(how)
    for follower in followers:
        read_until(follower.stderr, NOTICE)
    daemon.start().wait_until_ready()


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_one_command_and_its_log_continue(user, gate, how) -> None:
    process = user.start(
        "--on", "two", "sh", "-c", f"echo a; echo before >&2; {wait_for(gate)}; echo after >&2; echo b"
    )
    read_until(process.stderr, "before\n")
    restart(user.daemon, how, process)
    gate.touch()
    stdout, stderr = finish(process, 0)
    assert stdout == b"a\nb\n"
    assert "before" not in stderr
    assert "after\n" in stderr
    assert NOTICE not in stderr


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_every_follower_of_a_list_gets_each_item_once(user, gate, how) -> None:
    process = start_list(user, gate)
    run = read_run(process)
    followers = [process, user.start(run, "--follow", verb="output"), user.start("--resume", run)]
    starts = [read_until(follower.stdout, "\n") for follower in followers]
    restart(user.daemon, how, *followers)
    gate.touch()
    outputs = [start + finish(follower, 0)[0].decode() for start, follower in zip(starts, followers, strict=True)]
    accepted = user.read(run)[0].decode()
    assert [line.split()[0] for line in accepted.splitlines()] == list("01234567")
    assert outputs == [accepted] * 3


def start_map(user: User, gate: Path) -> subprocess.Popen:
    process = subprocess.Popen(
        [sys.executable, "-c", MAP, gate],
        cwd=user.tree,
        env={**make_isolated_env(user.home), "COTERIE_SOCKET": str(user.daemon.socket)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )
    read_until(process.stdout, "0\n1\n")
    return process


def test_a_map_continues(user, gate) -> None:
    process = start_map(user, gate)
    restart(user.daemon, signal.SIGKILL, process)
    gate.touch()
    assert finish(process, 0)[0] == b"2\n3\n4\n5\n"


def test_ctrl_c_ends_the_wait_and_the_runs_continue(user, gate) -> None:
    mapper = start_map(user, gate)
    process = user.start("--on", "two", "sh", "-c", f"{wait_for(gate)}; echo done")
    run = read_run(process)
    user.daemon.kill()
    for follower, code in ((process, 130), (mapper, -signal.SIGINT)):
        read_until(follower.stderr, NOTICE)
        follower.send_signal(signal.SIGINT)
        assert "the run continues" in finish(follower, code)[1]
    assert "no daemon is listening" in user.run("true", code=69)[1]
    user.daemon.start().wait_until_ready()
    gate.touch()
    assert user.read(run, "--follow")[0] == b"done\n"


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_a_list_continues_on_the_only_machine(tmp_path, gate, how) -> None:
    """The restart also ends the dispatcher and the pilot."""
    init_coterie(tmp_path / "only", "one")
    with kill_on_exit(daemon := DaemonProcess(tmp_path / "only")):
        daemon.start().wait_until_ready()
        user = User(daemon, tmp_path / "ann")
        process = start_list(user, gate)
        start = read_until(process.stdout, "\n")
        restart(daemon, how, process)
        gate.touch()
        output = start + finish(process, 0)[0].decode()
        assert output == user.read()[0].decode()
        assert len(output.splitlines()) == 8
