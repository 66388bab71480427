"""A command with `--state` loses nothing when it is stopped or retried, and says so when it may have."""

import os
import signal
import sqlite3
import sys
from contextlib import closing

import pytest

from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.real_daemon import ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

CRAWLER = """
import pathlib, signal, subprocess, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
log = pathlib.Path("data/log")

def finish(page):
    print(page)
    pathlib.Path("out", page).touch()
    log.write_text(page)

if log.exists():
    finish(f"after-{log.read_text()}")
else:
    finish("first")
    subprocess.run(["coterie", "state", "save"], check=True)
    pathlib.Path(sys.argv[1]).touch()
    signal.sigwait([signal.SIGTERM])
    finish("shutdown")
"""
ALL_PAGES = b"first\nshutdown\nafter-shutdown\n"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("exec"), slots=1, isolation="host", lease_s=10)
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


@pytest.fixture(params=["unnamed", "named"])
def state(request, tmp_path) -> tuple[str, ...]:
    if request.param == "named":
        return ("--state", "data", "--name", tmp_path.name)
    return ("--state", "data")


def start_crawler(user: User, *options: str):
    user.write("crawl.py", CRAWLER)
    ready = user.home / "ready"
    process = user.start(*options, "--output", "out", "sh", "-c", f"{sys.executable} crawl.py {ready}; true")
    until(ready.exists, bool, WAIT_S_MAX)
    return process


def test_a_restart_keeps_the_shutdown_and_all_output(cluster, user, state) -> None:
    process = start_crawler(user, *state, "--on", "two")
    assert cluster.daemons[1].run_command("down").code == 0
    cluster.daemons[1].kill()
    cluster.daemons[1].start().wait_until_ready()
    stdout, stderr = finish(process, 0)
    assert stdout == ALL_PAGES
    assert sorted(path.name for path in user.tree.glob("out/*")) == ["after-shutdown", "first", "shutdown"]
    assert "unclean" not in stderr


def test_a_stop_without_a_quorum_keeps_the_shutdown(cluster, user, state) -> None:
    process = start_crawler(user, *state, "--on", "two")
    first, worker, third = cluster.daemons
    for daemon in (first, third, worker):
        assert daemon.run_command("down").code == 0
        daemon.wait_for_exit()
    for daemon in cluster.daemons:
        daemon.start()
    for daemon in cluster.daemons:
        daemon.wait_until_ready()
    stdout, stderr = finish(process, 0)
    assert stdout == ALL_PAGES
    assert "unclean" not in stderr


def test_a_cancelled_command_can_be_read_and_continued(user, state) -> None:
    process = start_crawler(user, *state)
    process.send_signal(signal.SIGINT)
    run = find_run(finish(process, 130)[1])
    assert user.read(run, "--follow", code=1)[0] == b"first\nshutdown\n"
    stdout, stderr = user.run("--resume", run)
    assert stdout == ALL_PAGES
    assert "unclean" not in stderr


def test_a_crash_keeps_the_last_save_and_warns_twice(cluster, user, state) -> None:
    process = start_crawler(user, *state, "--on", "two")
    cluster.daemons[1].kill()
    cluster.daemons[1].start().wait_until_ready()
    stdout, stderr = finish(process, 0)
    assert stdout == b"first\nafter-first\n"
    assert "continues after an unclean stop" in stderr
    assert "continued after an unclean stop" in stderr


def test_timeouts_and_retries_keep_what_each_try_has_printed(user, state) -> None:
    script = (
        "trap 'echo >>data/tries; exit' TERM; touch data/tries; n=$(wc -l <data/tries); echo $n; "
        "[ $n = 2 ] || sleep 600"
    )
    stdout, stderr = user.run(*state, "--timeout", "2s", "--retries", "1", "sh", "-c", script, code=124)
    assert stdout == b"0\n1\n"
    assert user.run("--resume", find_run(stderr))[0] == b"0\n1\n2\n"


def test_a_new_run_gets_the_state_without_the_output_and_hears_of_a_crash(user) -> None:
    options = ("--state", "data", "--name", "crashed", "sh", "-c")
    user.run(*options, "echo old | tee data/file; kill -9 $$", code=137)
    stdout, stderr = user.run(*options, "ls -A data; echo new >data/file")
    assert stdout == b"file\n"
    assert "unclean" in stderr
    assert "unclean" not in user.run(*options, "true")[1]


COUNTER = "echo >>data/rows; wc -l <data/rows; test -e {gate}"


def test_the_output_starts_over_with_a_removed_state(user) -> None:
    gate = user.home / "gate"
    options = ("--state", "data", "--output", "data", "--name", "removed", "sh", "-c", COUNTER.format(gate=gate))
    run = find_run(user.run(*options, code=1)[1])
    run = find_run(user.run("--resume", run, code=1)[1])
    assert user.daemon.run_command("state", "remove", "removed").code == 0
    gate.touch()
    assert user.run("--resume", run)[0] == b"1\n"


def test_a_command_fails_at_its_end_if_its_state_was_rolled_back(user) -> None:
    gate = user.home / "gate"
    options = ("--state", "data", "--name", "rolled-back", "sh", "-c")
    user.run(*options, "touch data/rows")
    run = find_run(user.run(*options, COUNTER.format(gate=gate), code=1)[1])
    run = find_run(user.run("--resume", run, code=1)[1])
    assert user.daemon.run_command("state", "upload", "rolled-back", "--version", "1").code == 0
    gate.touch()
    stdout, stderr = user.run("--resume", run, code=1)
    assert stdout == b"1\n2\n1\n"
    assert "error: rows may be repeated or missing" in stderr


def test_the_state_can_be_inside_the_output(user, state) -> None:
    options = [option.replace("data", "out/job") for option in state]
    script = "echo row >>out/rows; mkdir out/job/done 2>/dev/null && exit 3; true"
    run = find_run(user.run(*options, "--output", "out", "sh", "-c", script, code=3)[1])
    user.run("--resume", run)
    assert (user.tree / "out" / "rows").read_text() == "row\nrow\n"


def test_a_new_run_points_to_the_output_of_the_cancelled_one(user) -> None:
    state = ("--state", "data", "--name", "repeated")
    process = start_crawler(user, *state)
    process.send_signal(signal.SIGINT)
    run = find_run(finish(process, 130)[1])
    stdout, stderr = user.run(*state, "--output", "out", sys.executable, "crawl.py")
    assert stdout == b"after-shutdown\n"
    assert f"coterie output {run}" in stderr
    assert "unclean" not in stderr


INSERTER = """
import os, sqlite3
database = sqlite3.connect("data/rows.db", isolation_level=None)
database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS rows (x)")
if database.execute("INSERT INTO rows VALUES (1)").lastrowid == 1:
    os._exit(3)
database.close()
"""


def test_the_journal_of_an_earlier_delivery_does_not_roll_a_database_back(user) -> None:
    run = find_run(user.run("--state", "data", "--output", "data", sys.executable, "-c", INSERTER, code=3)[1])
    user.run("--resume", run)
    assert os.listdir(user.tree / "data") == ["rows.db"]
    with closing(sqlite3.connect(user.tree / "data" / "rows.db")) as database:
        assert database.execute("SELECT count(*) FROM rows").fetchone() == (2,)


def test_a_rerun_waits_for_the_last_save_of_the_cancelled_job(user) -> None:
    gate = user.home / "gate"
    os.mkfifo(gate)
    script = f"cat data/file && exit; trap 'cat {gate} >data/file; exit' TERM; (echo ready >&2; sleep 600) & wait"
    process = user.start("--state", "data", "sh", "-c", script)
    assert b"ready\n" in process.stderr
    process.send_signal(signal.SIGINT)
    finish(process, 130)
    user.read(code=75)
    assert user.daemon.run_command("rerun", "last", "--failed").code == 0
    follower = user.start("--follow", verb="output")
    assert b"Waiting for the cancelled job to stop and save its state.\n" in follower.stderr
    gate.write_text("shutdown")
    assert finish(follower, 0)[0] == b"shutdown"


def test_a_command_fails_if_its_state_continues_without_its_output(cluster, user) -> None:
    script = "test -e data/done || { echo row; touch data/done; exit 3; }"
    run = find_run(user.run("--state", "data", "--name", "parted", "sh", "-c", script, code=3)[1])
    for daemon in cluster.daemons:
        daemon.kill()
        for path in daemon.data_dir.glob("job-state/*.db"):
            path.unlink()
    for daemon in cluster.daemons:
        daemon.start().wait_until_ready()
    assert "the output is incomplete" in user.run("--resume", run, code=1)[1]
