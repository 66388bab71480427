"""Lists in a coterie whose machines and clients have different releases."""

import subprocess

import pytest

from bench.installations import install_versions
from coterie.app.init_and_join import join
from support.exec_user import WAIT_S_MAX, User, find_run
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

SETTINGS = {"slots": 1, "isolation": "host"}
LIST = ("--each", "list", "--output", "out", "--", "sh", "-c", "echo $1 $RUNNER_NAME | tee out/$1", "sh", "{}")


@pytest.fixture(scope="module")
def daemons(tmp_path_factory):
    """One of 0.6.0, and one of this release."""
    directory = tmp_path_factory.mktemp("releases")
    _, release = install_versions(directory, "0.6.0")
    old = DaemonProcess(directory / "earlier", settings=SETTINGS, python=release.python)
    new = DaemonProcess(directory / "current", settings=SETTINGS)
    program = "import pathlib, sys, coterie.app.init_and_join as app; app.init_coterie(pathlib.Path(sys.argv[1]), 'a')"
    subprocess.run([release.python, "-I", "-c", program, old.data_dir], check=True)
    with kill_on_exit(old, new):
        old.start().wait_until_ready()
        token = old.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(new.data_dir, token, "current", (), 1)
        new.start().wait_until_ready()
        for daemon in (old, new):
            until(daemon.client.members, lambda found: all(member["slots"] for member in found["members"]), WAIT_S_MAX)
        yield old, new


def check_list(user: User, machine: str, *options: str) -> str:
    user.write("list", "a\nb\n")
    stdout, stderr = user.run(*options, *LIST)
    assert stdout.decode() == f"a {machine}\nb {machine}\n"
    assert (user.tree / "out" / "b").read_text() == f"b {machine}\n"
    return stderr


def test_an_earlier_machine_gets_batches_and_refuses_the_new_options(daemons, tmp_path) -> None:
    user = User(daemons[1], tmp_path)
    check_list(user, "earlier", "--on", "earlier")
    assert "before 0.7.0: earlier" in user.run("--on", "earlier", "--unordered", *LIST, code=2)[1]


def test_the_batches_of_an_earlier_client_run_here(daemons, tmp_path) -> None:
    old, new = daemons
    run = find_run(check_list(User(old, tmp_path / "ann", old.python), "current", "--on", "current"))
    assert User(new, tmp_path / "bob").read(run, "--output", "out")[0] == b"a current\nb current\n"


def test_an_earlier_machine_is_named_and_its_client_never_succeeds_without_the_output(daemons, tmp_path) -> None:
    old, new = daemons
    stderr = check_list(User(new, tmp_path / "ann"), "current")
    assert "not helping: earlier" in stderr
    run = find_run(stderr)
    old.wait_until_finished(run)
    for daemon in daemons:
        reader = User(daemon, tmp_path / daemon.data_dir.name, old.python)
        assert "upgrade Coterie" in reader.run("--resume", run, "--output", "out", code=2)[1]
