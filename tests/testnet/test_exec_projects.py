"""Projects with packages, tables and large files, on real daemons."""

import gzip
import os
import zipfile
from pathlib import Path

import pytest

from support.exec_user import User
from support.real_daemon import ThreeDaemonCluster

pytestmark = [pytest.mark.daemons, pytest.mark.slow, pytest.mark.needs_sandbox]

SLOTS = 2
SHOW_PACKAGE = """
import os, own
assert not os.path.exists("keys.env")
print(own.VALUE, os.environ["api_key"], os.stat(own.__file__).st_mtime_ns)
"""
COUNT_RUNS = ("sh", "-c", "echo >>~/.cache/runs; wc -l <~/.cache/runs")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("projects"), slots=SLOTS, isolation="auto")
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


def write_wheel(directory: Path, value: str) -> None:
    directory.mkdir(exist_ok=True)
    with zipfile.ZipFile(directory / "own-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("own.py", f"VALUE = {value!r}")
        wheel.writestr("own-1.dist-info/RECORD", "")
        wheel.writestr("own-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: own\nVersion: 1\n")
        wheel.writestr("own-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")


def test_an_environment_is_built_once_until_its_inputs_change(user) -> None:
    user.write("lists/prod.txt", "-r base.txt")
    user.write("lists/base.txt", "--no-index\n-f ../wheels\nown")
    user.write("keys.env", "api_key=hidden-value\n")
    user.write("list", "a\nb\n")
    user.write("show.py", SHOW_PACKAGE)
    options = (
        "--on",
        "two",
        "--requirements",
        "lists/prod.txt",
        "--secret-file",
        "keys.env",
        "--reveal-secret",
        "api_key",
    )
    write_wheel(user.tree / "wheels", "old")
    first = user.run(*options, "python3", "show.py")[0]
    assert first.startswith(b"old hidden-value ")
    assert user.run(*options, "--each", "list", "python3", "show.py")[0] == 2 * first
    write_wheel(user.tree / "wheels", "new")
    assert user.run(*options, "python3", "show.py")[0].startswith(b"new ")


def test_what_one_command_installs_reaches_no_other(user) -> None:
    write_wheel(user.tree / "wheels", "extra")
    user.write("requirements.txt", "--no-index\n./wheels/own-1-py3-none-any.whl")
    options = ("--on", "two", "--requirements", "requirements.txt")
    user.run(*options, "pip", "uninstall", "--yes", "own")
    user.run(*options, "--setup", "pip uninstall --yes own", "python3", "-c", "import own", code=1)
    user.run(*options, "python3", "-c", "import own")


@pytest.mark.parametrize(
    ("output", "path"), [("../far", "{home}/far"), ("../far", "../far"), ("out", "{home}/tree/out")]
)
def test_a_column_can_lead_to_the_output_directory(user, output: str, path: str) -> None:
    user.write("jobs.csv", f"target\n{path.format(home=user.home)}/new/copy\n")
    user.run("--each-row", "jobs.csv", "--output", output, "install", "-D", "jobs.csv", "{target}")
    assert (user.tree / output / "new" / "copy").read_text().startswith("target")


def test_a_cache_lasts_for_one_project_and_one_submitter(cluster, user, tmp_path) -> None:
    def count_runs(who: User, *options: str) -> int:
        return int(who.run("--on", "two", *options, *COUNT_RUNS)[0])

    assert [count_runs(user), count_runs(user), count_runs(user, "--no-cache")] == [1, 2, 1]
    assert count_runs(User(cluster.founder, tmp_path / "other")) == 1
    user.daemon = cluster.daemons[2]
    assert count_runs(user) == 1
    user.daemon = cluster.founder
    assert count_runs(user) == 3


def test_a_job_cannot_read_the_cache_of_another_project(user, tmp_path) -> None:
    path = (
        user.run("--on", "two", "sh", "-c", "echo private >~/.cache/file; realpath ~/.cache/file")[0].decode().strip()
    )
    assert Path(path).read_text() == "private\n"
    assert not User(user.daemon, tmp_path / "other").run("--on", "two", "--exclude", path, "cat", path, code=1)[0]


def test_failed_rows_can_be_run_again(user) -> None:
    user.write("jobs.csv", 'name;code\r\n"a;$(b)";0\r\n"two\nlines";3\r\n')
    command = ("sh", "-c", 'printf "%s|" "$1"; exit $(($2 * ${FACTOR:-1}))', "sh", "{name}", "{2}")
    assert user.run("--each-row", "jobs.csv", "--failed", "failed.csv", *command, code=1)[0] == b"a;$(b)|"
    assert user.run("--each-row", "failed.csv", "--env", "FACTOR=0", *command)[0] == b"two\nlines|"


def test_files_elsewhere_give_a_mirrored_tree_elsewhere(user, tmp_path) -> None:
    names = ["a", "x/a", "x/y/b"]
    for name in names:
        (tmp_path / "scans" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "scans" / f"{name}.png").write_text(name)
    output = tmp_path / "new" / "text"
    user.run("--each-file", f"{tmp_path}/scans/**/*.png", "--output", output, "cp", "{}", f"{output}/{{.}}.txt")
    assert [(output / f"{name}.txt").read_text() for name in names] == names
    assert not os.listdir(user.tree)


def test_the_chunks_of_a_file_give_their_output_in_order(user) -> None:
    text = "".join(f"{number}\n" for number in range(500_000))
    user.write("big", text)
    options = ("--each-chunk", "big", "--chunk-size", "300kB")
    stdout, _ = user.run(*options, "sh", "-c", '[ -z "$(ls)" ] && gzip')
    assert gzip.decompress(stdout) == text.encode()


def test_an_item_gets_its_share_of_the_threads(user) -> None:
    user.write("list", "a\nb\n")
    cpus = len(os.sched_getaffinity(0))
    command = ("sh", "-c", "echo ${OMP_NUM_THREADS-none} ${MKL_NUM_THREADS-none}")
    share = str(max(1, cpus // SLOTS))
    assert user.run("--each", "list", *command)[0].decode().split() == 4 * [share]
    assert user.run("--each", "list", "--jobs", "1", *command)[0].decode().split() == 4 * [str(cpus)]
    assert user.run("--each", "list", "--env", "OMP_NUM_THREADS=7", *command)[0] == 2 * b"7 none\n"
    assert user.run(*command)[0] == b"none none\n"


def test_files_keep_their_times_and_modes_and_empty_directories_travel(user) -> None:
    user.write("list", "a\n")
    user.write("src/a", "")
    (user.tree / "src" / "a").chmod(0o400)
    (user.tree / "src" / "empty").mkdir(mode=0o700)
    show = ("sh", "-c", "stat -c '%a %Y' src/a src/empty", "sh")
    for seconds, options in enumerate([(), (), ("--each", "list"), ("--apply",), ("--each", "list", "--apply")], 1):
        for path in (user.tree / "src").iterdir():
            os.utime(path, (seconds, seconds))
        assert user.run("--on", "two", *options, *show)[0].decode() == f"400 {seconds}\n700 {seconds}\n", options
    user.run("--cron", "0 3 1 1 *", "--name", "times", "sh", "-c", "ls -A; stat -c %Y src/empty")
    assert user.daemon.run_command("trigger", "workflow_dispatch", "-w", "times").code == 0
    assert user.run("--resume", "times")[0].decode() == f"list\nsrc\n{seconds}\n"
