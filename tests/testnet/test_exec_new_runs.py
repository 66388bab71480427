"""`coterie output NAME --new`, and the results that are kept for it, on real daemons."""

import json
import signal
import subprocess

import pytest

from support.exec_user import WAIT_S_MAX, User, find_run
from support.real_daemon import ThreeDaemonCluster, make_isolated_env, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow, pytest.mark.needs_sandbox]

NEVER = ("--cron", "0 3 1 1 *")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("new"), slots=2, isolation="auto")
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


def succeed(daemon, *arguments: str) -> str:
    result = daemon.run_command(*arguments)
    assert result.code == 0, result.stderr
    return result.stdout


def run_night(user: User, name: str, code: int = 0) -> str:
    """Return the messages of the run. Reading it without `--new` does not count as its delivery."""
    succeed(user.daemon, "trigger", "workflow_dispatch", "-w", name)
    return user.read("--follow", "--no-files", name, code=code)[1]


def wait_for_undelivered(daemon, name: str, count: int) -> None:
    def count_runs() -> int:
        return sum(entry["runs"] for entry in daemon.client.get("/v1/disk")["undelivered"] if entry["name"] == name)

    until(count_runs, lambda found: found == count, WAIT_S_MAX)


def test_commands_arrive_once_and_in_order_also_after_a_failed_delivery(user) -> None:
    def run(text: str) -> None:
        script = f"echo {text}; echo {text} >out/latest"
        user.read("--follow", "--no-files", user.detach("--name", "single", "--output", "out", "sh", "-c", script))

    run("one")
    run("two")
    user.write("out/latest", "mine")
    stdout, messages = user.read("single", "--new", code=1)
    assert stdout == b"one\n"
    assert "--skip" in messages
    assert user.read("single", "--new", "--force")[0] == b"two\n"
    assert (user.tree / "out/latest").read_text() == "two\n"
    assert user.read("single", "--new")[0] == b""

    user.detach("--name", "single", "sh", "-c", "echo three; exit 3")
    assert user.read("single", "--new", "--follow", code=1)[0] == b"three\n"
    assert user.read("single", "--new")[0] == b""


def test_a_retry_delivers_only_its_new_results_under_its_own_run(user) -> None:
    user.write("list", "a\nb\n")
    script = '[ "$1" = a ] || [ "$GITHUB_RUN_ATTEMPT" = 2 ]'
    first = find_run(user.run("--name", "retried", "--each", "list", "sh", "-c", script, "sh", code=1)[1])
    records = list(map(json.loads, user.read("retried", "--new", "--json", code=1)[0].splitlines()))
    assert [record["status"] for record in records] == ["success", "failure"]
    assert all(record["run"].startswith(first) for record in records)
    second = find_run(user.run("--resume", first)[1])
    [record] = map(json.loads, user.read("retried", "--new", "--json")[0].splitlines())
    assert (record["item"], record["status"]) == ("b", "success")
    assert record["run"].startswith(second)


def test_a_kill_loses_nothing_and_repeats_only_a_part(user) -> None:
    user.write("list", "".join(f"{number}\n" for number in range(300)))
    run = user.detach("--name", "killed", "--each", "list", "printf", "%s %20000s\\n", "{}", "end")
    user.read("--follow", run)
    with user.start("killed", "--new", verb="output") as reader:
        first = [reader.stdout.readline() for _ in range(250)]  # the full pipe stops it soon after these
        reader.send_signal(signal.SIGKILL)
        first += reader.stdout.readlines()
    second = user.read("killed", "--new")[0].splitlines(keepends=True)
    assert {int(line.split()[0]) for line in (*first, *second) if line.endswith(b"end\n")} == set(range(300))
    assert len(second) < 300


@pytest.mark.parametrize("arguments", [("--each", "list", "seq", "{}"), ("seq", "50000")], ids=["list", "command"])
def test_a_file_that_was_cut_is_continued(user, tmp_path, arguments) -> None:
    user.write("list", "30000\n20000\n")
    name = f"cut-{len(arguments)}"
    expected, _ = user.run("--name", name, *arguments)
    command = [user.python, "-m", "coterie.cli", "--socket", user.daemon.socket, "output", name, "--new"]
    env = make_isolated_env(user.home)
    (tmp_path / "log").write_bytes(b"\n" * 5_000_000)
    with (tmp_path / "log").open("ab") as log:
        limited = ["prlimit", "--fsize=5200001", *command]
        assert subprocess.run(limited, cwd=user.tree, env=env, stdout=log, check=False).returncode
        assert (tmp_path / "log").stat().st_size == 5_200_001
        subprocess.run(command, cwd=user.tree, env=env, stdout=log, check=True)
    assert (tmp_path / "log").read_bytes().lstrip() == expected


def test_results_are_kept_until_they_are_delivered_or_their_record_is_removed(cluster, user) -> None:
    other = next(daemon for daemon in cluster.daemons if daemon is not user.daemon)
    user.write("list", "a\nb\n")
    register = (*NEVER, "--name", "news", "--each", "list", "--done", "list.done", "echo")
    user.run(*register)
    run_night(user, "news")
    succeed(user.daemon, "unregister", "news")
    wait_for_undelivered(other, "news", 1)
    assert "kept until delivered: 1 run of news" in succeed(other, "disk")
    assert user.read("news", "--new", "--done", "list.done")[0] == b"a\nb\n"
    wait_for_undelivered(other, "news", 0)

    user.run(*register)
    run_night(user, "news")
    wait_for_undelivered(other, "news", 1)
    succeed(user.daemon, "state", "remove", "news")
    wait_for_undelivered(other, "news", 0)
    run_night(user, "news")
    assert user.read("news", "--new", "--done", "list.done")[0] == b"a\nb\n"


def test_runs_fail_while_undelivered_results_leave_no_room(tmp_path_factory, tmp_path) -> None:
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("full"), slots=1, isolation="auto", keep={"disk": "1MiB"})
    try:
        user = User(cluster.founder, tmp_path / "ann")
        user.write("list", "a\n")
        machine = user.daemon.client.status()["name"]
        options = ("--name", "large", "--each", "list", "--done", "list.done", "--on", machine)
        user.run(*NEVER, *options, "sh", "-c", "head -c 3000000 /dev/urandom")
        run_night(user, "large")
        assert "no room for more results" in run_night(user, "large", code=1)
        assert len(user.read("large", "--new", code=1)[0]) == 3_000_000
        run_night(user, "large")
    finally:
        cluster.kill()


def test_a_schedule_that_could_never_see_a_new_file_is_refused(user) -> None:
    user.write("in/a", "")
    messages = user.run(*NEVER, "--name", "files", "--each-file", "in/*", "--done", "in.done", "cat", code=2)[1]
    assert "later runs would have no items" in messages
