"""Lists and schedules while the machines of a coterie are upgraded from 0.7.0."""

import subprocess
from functools import partial

import pytest

from bench.installations import install_versions
from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

SETTINGS = {"slots": 2, "isolation": "host"}
ITEMS_PER_STAGE = 6
JOIN = "import pathlib, sys, coterie.app.init_and_join as a; a.join(pathlib.Path(sys.argv[1]), *sys.argv[2:], (), 1)"
WRITE = 'echo "$1" | tee "out/$1"'


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return install_versions(tmp_path_factory.mktemp("release"), "0.7.0")[1]


@pytest.fixture
def daemons(release, tmp_path):
    """Three of 0.7.0."""
    first, *others = daemons = [
        DaemonProcess(tmp_path / name, settings=SETTINGS, python=release.python) for name in "abc"
    ]
    release.run("init", "--data-dir", first.data_dir)
    with kill_on_exit(*daemons):
        first.start().wait_until_ready()
        for daemon in others:
            token = first.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
            subprocess.run([release.python, "-I", "-c", JOIN, daemon.data_dir, token, daemon.data_dir.name], check=True)
            daemon.start()
        wait_until_connected(daemons)
        yield daemons


def wait_until_connected(daemons) -> None:
    def are_working(found) -> bool:
        return sum(each["state"] in ("self", "alive") and each["slots"] > 0 for each in found["members"]) == len(
            daemons
        )

    for daemon in daemons:
        daemon.wait_until_ready()
    for daemon in daemons:
        until(daemon.client.members, are_working, WAIT_S_MAX)


def upgrade(daemon, daemons) -> None:
    assert daemon.stop().code == 0
    daemon.python = None
    daemon.start()
    wait_until_connected(daemons)


def has_finished(count: int, run) -> bool:
    return run["maps"][0]["done"] == count


def create_user(daemon, home) -> User:
    return User(daemon, home, daemon.python) if daemon.python else User(daemon, home)


def test_a_list_and_a_schedule_continue_while_each_machine_is_upgraded(daemons, tmp_path) -> None:
    items = [str(number) for number in range(4 * ITEMS_PER_STAGE)]
    submitter = create_user(daemons[2], tmp_path / "submitter")
    submitter.write("list", "".join(f"{item}\n" for item in items))
    submitter.write("short", "x\ny\n")
    gated = f'until [ -e "{tmp_path}/open-$(($1 / {ITEMS_PER_STAGE}))" ]; do sleep 0.1; done; {WRITE}'
    run = submitter.detach("--each", "list", "-j", "3", "--output", "out", "--", "sh", "-c", gated, "sh")
    submitter.run("--cron", "0 3 29 2 *", "--name", "nightly", "--each", "short", "echo")

    for stage in range(4):
        (tmp_path / f"open-{stage}").touch()
        finished = items[: (stage + 1) * ITEMS_PER_STAGE]
        reader = create_user(daemons[2], tmp_path / f"reader-{stage}")
        daemons[2].wait_for_run(run, partial(has_finished, len(finished)), WAIT_S_MAX)
        finish(reader.start("-w", "nightly", verb="trigger"), 0)
        assert reader.read("nightly", "--follow")[0] == b"x\ny\n"
        options = ["--follow"] if stage == 3 else []
        stdout, _ = reader.read(run, "--output", "out", *options, code=0 if stage == 3 else 75)
        assert stdout.decode().split() == finished
        assert {path.name for path in (reader.tree / "out").iterdir()} == set(finished)
        if stage < 3:
            upgrade(daemons[stage], daemons)


def test_each_release_runs_the_lists_that_it_can_read(daemons, tmp_path) -> None:
    new, old, _ = daemons
    upgrade(new, daemons)
    ann, bob = create_user(new, tmp_path / "ann"), create_user(old, tmp_path / "bob")
    command = ("--each", "list", "--output", "out", "--", "sh", "-c", 'echo "$1 $RUNNER_NAME" | tee "out/$1"', "sh")
    for user in (ann, bob):
        user.write("list", "x\ny\n")

    stdout, stderr = bob.run("--on", "a", *command)
    assert stdout == b"x a\ny a\n"
    assert ann.read(find_run(stderr), "--output", "out")[0] == stdout

    stdout, stderr = ann.run(*command)
    assert stdout == b"x a\ny a\n"
    assert "not helping: b: it runs 0.7" in stderr
    old.wait_until_finished(find_run(stderr))
    assert "newer release" in bob.read(find_run(stderr), code=2)[1]

    waiting = ann.detach("--on", "b", "echo", "late")
    until(lambda: new.run_command("explain", waiting).stdout, lambda text: "needs 0.8" in text, WAIT_S_MAX)
    upgrade(old, daemons)
    assert ann.read(waiting, "--follow")[0] == b"late\n"
