"""`coterie exec` on three real daemons."""

import hashlib
import os
import re
import signal
import subprocess

import pytest

from coterie.formats.input_index import INDEX_ARTIFACT, SMALL_FILE_BYTES_MAX, InputIndex
from coterie_protocols.formats.unixfs import compute_file_cid
from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.real_daemon import ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("exec"), slots=1, isolation="host", lease_s=10)
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


def test_one_command_has_its_bytes_its_exit_code_and_its_files(user) -> None:
    script = r"""printf '\0\377'; printf '%s' "$KEY $A $RUNNER_NAME" >/dev/stdout
        echo "::error::$KEY" >&2; cp made out; exit 7"""
    options = ("--on", "two", "--secret", "KEY", "--env", "A=${{ 1 }}", "--output", "out", "--setup", "echo x >made")
    stdout, stderr = user.run(*options, "--reveal-secret", "KEY", "--retries", "1", "--", "sh", "-c", script, code=7)
    assert stdout == b"\0\xffhidden-value ${{ 1 }} two"
    assert stderr.count("::error::***") == 2
    assert (user.tree / "out" / "made").read_text() == "x\n"


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["--on", "gpu", "true"], 2, "no machine matches"),
        (["--each", "-", "--state", "a", "true"], 2, "one writer"),
        (["--cron", "0 3 * * *", "true"], 2, "needs --name"),
        (["--each", "-", "true"], 0, "no items"),
        (["--each", "-", "python3", "-c", "print({})"], 2, "part of its code"),
        (["no-such-program"], 127, "cannot run no-such-program"),
        (["echo hi"], 127, "do not quote the whole command"),
        (["--timeout", "1s", "sleep", "600"], 124, "timed out"),
        (["--setup", "exit 3", "true"], 1, "--setup command failed"),
    ],
)
def test_a_problem_is_named(user, arguments: list[str], code: int, message: str) -> None:
    assert message in user.run(*arguments, code=code)[1]


def test_files_travel_with_their_items_and_come_back_only_where_they_are_asked_for(cluster, user, tmp_path) -> None:
    subprocess.run(["git", "init", "--quiet", user.tree], check=True)
    user.write(".gitignore", "*.png\nmodel\n")
    user.tree /= "sub"
    for name in ("-a.png", "b c.png", "model", "out/old"):
        user.write(name, name)
    options = ("--each-file", "*.png", "--include", "model", "--output", "out/", "--batch-size", "1", "--detach")
    script = 'echo $(ls | grep png) out/*; cat "$1" model >"$2"'
    stdout, stderr = user.run(*options, "--", "sh", "-c", script, "sh", "{}", "out/{/.}")
    assert "may go offline" in stderr
    run = stdout.decode().strip()
    assert user.run("--resume", run)[0] == b"-a.png out/*\nb c.png out/*\n"
    assert (user.tree / "out" / "-a").read_text() == "-a.pngmodel"
    other = User(cluster.daemons[1], tmp_path / "bob")
    assert "--output DIR" in other.run("--resume", run, code=1)[1]
    assert not list(other.tree.iterdir())
    other.run("--resume", run, "--output", "out")
    assert (other.tree / "out" / "b c").read_text() == "b c.pngmodel"


@pytest.mark.parametrize(("options", "second"), [((), b"local+"), (("--name", "seeded"), b"seed++")])
def test_only_a_new_state_is_seeded(user, options, second: bytes) -> None:
    user.write("data/file", "seed")
    arguments = (*options, "--state", "data", "--", "sh", "-c", "printf + >>data/file; cat data/file")
    assert user.run(*arguments)[0] == b"seed+"
    user.write("data/file", "local")
    assert user.run(*arguments)[0] == second


def test_a_failure_says_what_it_has_replaced_and_notifies_nobody(user) -> None:
    good = find_run(user.run("--output", "out", "sh", "-c", "echo good >out/model")[1])
    stderr = user.run("--output", "out", "sh", "-c", "false >out/model", code=1)[1]
    assert "has replaced out/model" in stderr
    assert user.daemon.client.run(find_run(stderr))["is_trial"]
    user.run("--resume", good, "--force")
    assert (user.tree / "out" / "model").read_text() == "good\n"


def test_a_machine_without_items_gets_only_its_share_of_the_copies(cluster, user) -> None:
    for name in "abcd":
        user.write(f"in/{name}", name)
    own = user.daemon.client.status()["name"]
    run = user.run("--on", own, "--each-file", "in/*", "--batch-size", "1", "--detach", "cat")[0].decode().strip()
    assert user.run("--resume", run)[0] == b"abcd"
    index = InputIndex.decode_untrusted(b"".join(user.daemon.client.artifact(run, INDEX_ARTIFACT)))
    assert [count_copies(cluster, blob) for blob in index.packs] == [2]


def count_copies(cluster, blob: str) -> int:
    return sum(any(daemon.data_dir.glob(f"blobs/*/{blob}")) for daemon in cluster.daemons)


@pytest.mark.parametrize("is_detached", [False, True])
def test_a_large_input_gets_a_second_copy_only_with_detach(cluster, user, is_detached: bool) -> None:
    content = os.urandom(SMALL_FILE_BYTES_MAX + 1)
    (user.tree / "large.in").write_bytes(content)
    command = ("--on", user.daemon.client.status()["name"], "--each-file", "*.in", "--", "wc", "-c")
    stdout, _ = user.run("--resume", user.detach(*command)) if is_detached else user.run(*command)
    assert stdout == b"%d large.in\n" % len(content)
    assert count_copies(cluster, compute_file_cid(content)) == 1 + is_detached


def test_large_and_small_inputs_arrive_intact_and_can_be_edited(user) -> None:
    expected = ""
    for number in range(12):
        path = user.tree / f"{number:02}.in"
        path.write_bytes(os.urandom(100) if number % 3 else b"x" * (SMALL_FILE_BYTES_MAX + 1))
        expected += f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n"
    script = 'sha256sum "$1"; printf y | dd of="$1" conv=notrunc status=none'
    command = ("--on", "two", "--each-file", "*.in", "--discard", "*.in", "--", "sh", "-c", script, "sh")
    assert user.run(*command)[0].decode() == expected


def test_a_sparse_input_stays_sparse_and_a_large_chunk_is_standard_input(user) -> None:
    with (user.tree / "sparse.in").open("wb") as file:
        file.write(b"data")
        file.truncate(4 * SMALL_FILE_BYTES_MAX)
    size, blocks = user.run("--each-file", "*.in", "--", "stat", "-c", "%s %b")[0].split()
    assert int(size) == 4 * SMALL_FILE_BYTES_MAX
    assert int(blocks) * 512 < SMALL_FILE_BYTES_MAX
    [blob] = user.daemon.data_dir.glob(f"blobs/*/{compute_file_cid((user.tree / 'sparse.in').read_bytes())}")
    assert blob.stat().st_blocks * 512 < SMALL_FILE_BYTES_MAX
    (user.tree / "sparse.in").unlink()
    user.write("lines", ("x" * 99 + "\n") * 25_000)
    assert user.run("--each-chunk", "lines", "--chunk-size", "12000", "--", "wc", "-l")[0] == b"12000\n12000\n1000\n"


def test_a_large_source_file_is_stored_once_and_keeps_its_mode_and_time(cluster, user) -> None:
    content = os.urandom(2 * SMALL_FILE_BYTES_MAX)
    model = user.tree / "models" / "large"
    model.parent.mkdir()
    model.write_bytes(content)
    model.chmod(0o750)
    os.utime(model, (1000, 1000))
    expected = f"750 1000\n{hashlib.sha256(content).hexdigest()}  -\n".encode()
    script = "stat -c '%a %Y' models/large; sha256sum <models/large"
    assert user.run("--on", "two", "--", "sh", "-c", script)[0] == expected
    user.write("list", "a\n")
    assert user.run("--on", "two", "--each", "list", "--", "sh", "-c", script)[0] == expected
    for daemon in cluster.daemons:
        large = (path for path in daemon.data_dir.glob("blobs/??/*") if path.stat().st_size >= len(content))
        assert sum(content in path.read_bytes() for path in large) <= 1


def test_a_detached_list_with_large_files_ends_without_its_submitter(tmp_path) -> None:
    cluster = ThreeDaemonCluster(tmp_path, slots=1, isolation="host", lease_s=10)
    try:
        user = User(cluster.founder, tmp_path / "ann")
        user.write("model", "m" * (SMALL_FILE_BYTES_MAX + 1))
        user.write("in/a", "a")
        for name in "bc":
            user.write(f"in/{name}", name * (SMALL_FILE_BYTES_MAX + 1))
        gate = tmp_path / "gate"
        script = f'until [ -e {gate} ]; do sleep 0.1; done; cat "$1" model | tr -s bcm'
        _, stderr = user.run("--detach", "--on", "two", "--each-file", "in", "--", "sh", "-c", script, "sh")
        assert "may go offline" in stderr
        run = cluster.founder.client.runs(1)["runs"][0]["run"]
        cluster.founder.kill()
        gate.touch()
        assert User(cluster.daemons[2], tmp_path / "bob").read(run, "--follow")[0] == b"ambmcm"
    finally:
        cluster.kill()


def test_a_schedule_has_its_items(user) -> None:
    user.write("in/a", "x")
    user.run("--cron", "0 3 1 1 *", "--name", "listed", "--each-file", "in/*", "--output", "out", "cp", "{}", "out/")
    assert user.daemon.run_command("trigger", "workflow_dispatch", "-w", "listed").code == 0
    user.run("--resume", "listed")
    assert (user.tree / "out" / "a").read_text() == "x"


def test_an_interrupted_run_keeps_its_finished_items(user) -> None:
    started = user.home / "started"
    started.touch()
    user.write("list", "a\nb\nc\n")
    script = f'trap "exit 0" TERM INT; echo $1 | tee -a {started}; [ $(wc -l <{started}) != 2 ] || sleep 600'
    options = ("--each", "list", "--jobs", "1", "--failed", "rest", "--exclude", str(started))
    process = user.start(*options, "--", "sh", "-c", script, "sh")
    until(started.read_text, lambda text: "b" in text, WAIT_S_MAX)
    process.send_signal(signal.SIGINT)
    stdout, stderr = finish(process, 130)
    assert stdout == b"a\n"
    assert (user.tree / "rest").read_text() == "b\nc\n"
    run = find_run(stderr)
    for _ in range(2):
        assert user.run("--resume", run)[0] == b"a\nb\nc\n"
    assert started.read_text().split() == ["a", "b", "b", "c"]


def test_reading_a_run_starts_and_cancels_nothing(user) -> None:
    gate = user.home / "gate"
    os.mkfifo(gate)
    script = f"echo waiting >&2; cat {gate} | tee out/file; echo no products >&2; exit 3"
    run = user.detach("--output", "out", "sh", "-c", script)
    assert user.read(run, code=75)[0] == b""
    follower = user.start(run, "--follow", verb="output")
    assert b"waiting\n" in follower.stderr
    follower.send_signal(signal.SIGINT)
    finish(follower, 130)
    gate.write_text("row")
    assert user.read(run, "--follow", code=3)[0] == b"row"
    assert user.read(code=3)[0] == b"row"
    assert (user.tree / "out" / "file").read_text() == "row"
    assert user.daemon.client.runs(1)["runs"][0]["run"] == run
    assert "no products" in user.daemon.run_command("list").stdout


def test_standard_input_is_sent_only_on_request(user) -> None:
    user.write("rows", "a\nb\n")
    with (user.tree / "rows").open("rb", buffering=0) as rows:
        stdout, stderr = finish(user.start("cat", stdin=rows), 1)
        assert stdout == b""
        assert stderr.count("add --stdin") == 1
        assert rows.tell() == 0
        assert finish(user.start("--stdin", "--retries", "1", "sh", "-c", "cat; false", stdin=rows), 1)[0] == b"a\nb\n"


def test_files_that_do_not_come_back_are_named(user) -> None:
    options = ("--state", "data", "--output", "out", "--setup", "touch made")
    stderr = user.run(*options, "touch", "data/kept", "out/kept", "lost.csv", code=73)[1]
    assert "do not come back: lost.csv\n" in stderr
    assert (user.tree / "data" / "kept").exists()
    assert "lost.csv" in user.read(code=73)[1]


def test_a_schedules_name_never_gives_the_output_of_another_command(cluster, user, tmp_path) -> None:
    options = ("--name", "nightly", "--state", "data", "sh", "-c")
    user.run("--cron", "0 3 1 1 *", *options, "echo scheduled | tee data/file")
    assert user.daemon.run_command("trigger", "workflow_dispatch", "-w", "nightly").code == 0
    assert "The state nightly is new" in user.read("nightly", "--follow")[1]
    bob = User(cluster.daemons[1], tmp_path / "bob")
    assert "State nightly restored" in bob.run("--take-over", *options, "echo unrelated")[1]
    user.run("--take-over", *options, "echo unrelated")
    assert user.read("nightly")[0] == b"scheduled\n"
    assert user.run("--resume", "nightly")[0] == b"scheduled\n"
    user.run("--cron", "0 3 1 1 *", *options, "echo changed")
    assert "its earlier command" in user.read("nightly")[1]


def choose_voters(daemon, *names: str) -> None:
    assert daemon.run_command("voters", "set", "--yes", *names).code == 0

    def list_voters() -> set[str]:
        return {member["name"] for member in daemon.client.members()["members"] if member["is_voter"]}

    until(list_voters, set(names).__eq__, WAIT_S_MAX)


def test_a_machine_that_the_run_needs_is_told_to_stay(user) -> None:
    own = user.daemon.client.status()["name"]
    assert "no other one that is online can run" in user.run("--detach", "--on", own, "true")[1]
    named = ("--detach", "--name", "voted", "--state", "data", "true")
    assert "may go offline" in user.run(*named)[1]
    choose_voters(user.daemon, own)
    try:
        assert "needs its vote" in user.run(*named)[1]
    finally:
        choose_voters(user.daemon, own, "two", "three")


def test_ten_thousand_items_have_one_result_each_although_a_machine_is_killed(cluster, user) -> None:
    items = [f"{number} '\" $(touch x) ${{{{ github.sha }}}} {{}}" for number in range(10_000)]
    failing = [item for item in items if "99 " in item]
    user.write("list", "\n".join(items))
    started = user.home / "started"
    started.touch()
    script = f"""echo "$RUNNER_NAME" >>{started}; printf '%s\\n' "$1"
        case $1 in *"99 "*) [ -e {user.home}/repaired ] || {{ echo broken >&2; exit 3; }} esac"""
    options = ("--each", "list", "--failed", "failed", "--exclude", str(started))
    process = user.start(*options, "--", "sh", "-c", script, "sh", "{}")
    until(started.read_text, lambda text: "three" in text, WAIT_S_MAX)
    cluster.daemons[2].kill()
    try:
        stdout, stderr = finish(process, 1)
        assert stdout.decode().splitlines() == [item for item in items if item not in failing]
        assert re.search(r"^100 items failed on .*: exit code 3: broken$", stderr, re.MULTILINE)
        assert (user.tree / "failed").read_text().splitlines() == failing
        started.write_text("")
        (user.home / "repaired").touch()
        assert user.run("--resume", find_run(stderr))[0].decode().splitlines() == items
        assert len(started.read_text().split()) == len(failing)
    finally:
        cluster.daemons[2].start().wait_until_ready()
