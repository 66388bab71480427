"""One command's output directory starts with the local files, and what the command changes there comes back."""

import os
import shutil
import sqlite3
import sys
from contextlib import closing

import pytest

from coterie.features.exec.send.output_seed import SEED_BYTES_MAX
from support.exec_changes import describe_tree, shell
from support.exec_user import User, find_run
from support.real_daemon import ThreeDaemonCluster

pytestmark = pytest.mark.daemons

INSERT = """
import os, sqlite3
database = sqlite3.connect("out/db", isolation_level=None)
database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS rows (x)")
if database.execute("INSERT INTO rows VALUES (1)").lastrowid == 1:
    os._exit(0)
database.close()
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("exec"), slots=1, isolation="host", lease_s=10)
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


def read(user: User, name: str) -> str:
    return (user.tree / name).read_text()


@pytest.mark.parametrize(
    "options",
    [
        ("--output", "out"),
        ("--state", "out"),
        ("--state", "out/job", "--output", "out"),
        ("--state", "out/job", "--output", "out", "--name", "appending"),
        ("--apply", "--output", "out"),
    ],
)
def test_a_second_run_appends(user, options) -> None:
    first = find_run(user.run(*options, "sh", "-c", "echo monday >>out/rows")[1])
    user.run(*options, "sh", "-c", "echo tuesday >>out/rows")
    user.read()
    assert "--force" in user.read(first, code=1)[1]
    assert read(user, "out/rows") == "monday\ntuesday\n"


def test_the_directory_is_as_after_a_local_run(cluster, user, tmp_path) -> None:
    shell(
        user.tree,
        """git init -q; echo out >.gitignore; mkdir -p out/empty out/gone out/to-file; cd out
        for name in same edited deleted mode to-directory gone/a to-file/a .env; do echo $name >$name; done
        chmod 640 same; touch -d @981158400.123456789 same; ln -s same link; ln -s empty latest; ln -s same to-copy
        ln -s /nowhere away""",
    )
    local = shutil.copytree(user.tree, tmp_path / "local", symlinks=True)
    script = """cd out; stat -c '%a %y' same; cat link; ls -d latest/; echo more >>edited; chmod 700 mode
        rm -r deleted gone to-file to-directory to-copy; echo 1 | tee to-file >to-copy; mkdir to-directory"""
    script = f"export TZ=UTC; {script}"
    before = (user.tree / "out/same").stat()
    stdout, stderr = user.run("--output", "out", "sh", "-c", f"test ! -e out/.env || exit; {script}")
    assert stdout.decode() == shell(local, script)
    assert describe_tree(user.tree) == describe_tree(local)
    assert (user.tree / "out/same").stat().st_ctime_ns == before.st_ctime_ns
    [originals] = user.home.rglob("originals-*")
    assert (originals / "out/deleted").read_text() == "deleted\n"
    assert (originals / "out/edited").read_text() == "edited\n"
    other = User(cluster.daemons[1], tmp_path / "bob")
    other.read(find_run(stderr), "--output", "out")
    assert read(other, "out/same") + read(other, "out/edited") == "same\nedited\nmore\n"


@pytest.mark.parametrize("name", ["edited", "deleted", "new"])
def test_a_local_change_holds_back_the_whole_result(user, name: str) -> None:
    shell(user.tree, "mkdir out; touch source out/edited out/deleted out/unchanged out/removed")
    script = "echo 1 | tee out/edited >out/new; rm out/deleted; mv source out/"
    run = user.detach("--apply", "--output", "out", "sh", "-c", script)
    shell(user.tree, f"cd out; echo mine | tee {name} unchanged >other; rm removed")
    before = describe_tree(user.tree)
    assert f"what is here in out/{name}\n" in user.read(run, "--follow", code=1)[1]
    assert describe_tree(user.tree) == before
    user.read(run, "--force")
    assert (
        shell(user.tree, "ls . out; cat out/*")
        == ".:\nout\n\nout:\nedited\nnew\nother\nsource\nunchanged\n1\n1\nmine\nmine\n"
    )


def test_each_try_and_each_attempt_starts_from_the_seed(user) -> None:
    shell(user.tree, "mkdir out; echo seed | tee out/rows >out/kept")
    gate = user.home / "gate"
    script = (
        f"echo row >>out/rows; test -e {gate} && exit; echo failed | tee -a out/rows >out/half; rm out/kept; exit 3"
    )
    run = find_run(user.run("--retries", "1", "--output", "out", "sh", "-c", script, code=3)[1])
    assert shell(user.tree, "ls out; cat out/rows") == "half\nrows\nseed\nrow\nfailed\n"
    gate.touch()
    user.run("--resume", run)
    assert shell(user.tree, "ls out; cat out/rows") == "kept\nrows\nseed\nrow\n"


def test_a_database_travels_with_its_journal(user) -> None:
    for _ in range(2):
        user.run("--output", "out", sys.executable, "-c", INSERT)
    assert os.listdir(user.tree / "out") == ["db"]
    run = user.detach("--output", "out", sys.executable, "-c", INSERT)
    with closing(sqlite3.connect(user.tree / "out/db", isolation_level=None)) as database:
        assert database.execute("INSERT INTO rows VALUES (2)").lastrowid == 3
        assert "out/db-wal" in user.read(run, "--follow", code=1)[1]


def test_a_file_that_cannot_come_back_is_not_deleted(user) -> None:
    user.write("out/a", "mine")
    user.run("--output", "out", "sh", "-c", "rm out/a; mkfifo out/a", code=1)
    assert read(user, "out/a") == "mine"


@pytest.mark.parametrize("output", ["large", "../outside"])
def test_any_other_directory_starts_empty_and_needs_force(user, output: str) -> None:
    user.write("large/data", "")
    os.truncate(user.tree / "large/data", SEED_BYTES_MAX + 1)
    command = ("--output", output, "sh", "-c", 'ls "$1"; echo $2 >>"$1/rows"', "sh", output)
    user.run(*command, "monday")
    stdout, stderr = user.run(*command, "tuesday", code=1)
    assert stdout == b""
    assert read(user, f"{output}/rows") == "monday\n"
    user.read(find_run(stderr), "--force")
    assert read(user, f"{output}/rows") == "tuesday\n"
    assert (user.tree / "large/data").exists()


def test_a_directory_elsewhere_in_the_project_is_seeded_without_its_excluded_files(user) -> None:
    shell(user.tree, "git init -q; mkdir sub out; touch sub/a out/cache; echo 1 >out/rows")
    user.tree /= "sub"
    options = ("--output", "../out", "--exclude", "cache")
    assert user.run(*options, "sh", "-c", 'ls "$1"; echo 2 >>"$1/rows"', "sh", "../out")[0] == b"rows\n"
    assert shell(user.tree, "cd ../out; ls; cat rows") == "cache\nrows\n1\n2\n"


def test_a_schedule_starts_empty_and_replaces_its_earlier_results(user) -> None:
    user.write("out/mine", "")
    script = "ls out; echo $GITHUB_RUN_ID >>out/latest"
    user.run("--cron", "0 3 1 1 *", "--name", "empty", "--output", "out", "sh", "-c", script)
    results = set()
    for _ in range(2):
        assert user.daemon.run_command("trigger", "workflow_dispatch", "-w", "empty").code == 0
        assert user.read("empty", "--follow")[0] == b""
        results.add(read(user, "out/latest"))
    assert len(results) == 2
    assert (user.tree / "out/mine").exists()


def test_a_named_state_replaces_its_earlier_delivery(user) -> None:
    for _ in range(2):
        user.run("--state", "out", "--output", "out", "--name", "returned", "sh", "-c", "echo row >>out/rows")
    assert read(user, "out/rows") == "row\nrow\n"
