"""The items of `coterie exec --each` on real daemons."""

import hashlib
import json
import os
import random
import re
from io import BytesIO
from zipfile import ZipFile

import pytest

from coterie.client.calls.client import GIT_TIMEOUT_S
from coterie_protocols.formats.unixfs import compute_file_cid
from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.git_repository import WorkTree
from support.real_daemon import ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

SETTINGS = {"slots": 1, "isolation": "host", "lease_s": 10}
MIB = 1024**2


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("lists"), **SETTINGS)
    yield cluster
    cluster.kill()


@pytest.fixture
def user(cluster, tmp_path) -> User:
    return User(cluster.founder, tmp_path / "ann")


def each(user, items, script: str) -> tuple[str, ...]:
    """Return the last arguments of a command that runs `script` with each item as $1."""
    user.write("list", "".join(f"{item}\n" for item in items))
    return "--each", "list", "--", "sh", "-c", script, "sh", "{}"


def read_records(stdout: bytes) -> list[dict]:
    return [json.loads(line) for line in stdout.splitlines()]


@pytest.mark.parametrize(("options", "slow", "printed"), [((), "b", "abc"), (("--unordered",), "a", "bca")])
def test_results_arrive_while_an_item_still_runs(user, options, slow: str, printed: str) -> None:
    gate = user.home / "gate"
    os.mkfifo(gate)
    script = f"[ $1 != {slow} ] || cat {gate}; echo $1 | tee out/$1"
    process = user.start(*options, "--output", "out", *each(user, "abc", script))
    early = os.read(process.stdout.fileno(), 2)
    assert (user.tree / "out" / early.decode().strip()).read_bytes() == early
    gate.write_text("")
    lines = (early + finish(process, 0)[0]).decode().split()
    assert sorted(lines) == sorted(printed)
    assert lines[0] != slow
    assert options or lines == list(printed)


def test_only_the_last_try_of_an_item_is_delivered(user) -> None:
    script = f"ls out; mkdir {user.home}/$1 && {{ echo early; touch out/$1.partial; exit 3; }}; echo $1 | tee out/$1"
    records = read_records(user.run("--retries", "1", "--json", "--output", "out", *each(user, "ab", script))[0])
    assert [(record["output"], record["tries"], record["files"]) for record in records] == [
        ("a\n", 2, ["out/a"]),
        ("b\n", 2, ["out/b"]),
    ]
    assert sorted(os.listdir(user.tree / "out")) == ["a", "b"]


def test_tolerated_failures_are_listed_and_resumed(user) -> None:
    script = f"echo $1; [ $1 != 3 ] || [ -e {user.home}/repaired ]"
    stdout, stderr = user.run("--max-failures", "25%", "--failed", "rest", *each(user, range(4), script))
    assert stdout == b"0\n1\n2\n"
    assert (user.tree / "rest").read_text() == "3\n"
    failed = read_records(user.read("--json")[0])[3]
    assert (failed["status"], failed["exit_code"], failed["output"]) == ("failure", 1, "3\n")
    assert "4 3 | failed: exit code 1" in finish(user.start("last", verb="logs"), 0)[0].decode()
    (user.home / "repaired").touch()
    assert user.run("--resume", find_run(stderr))[0] == b"0\n1\n2\n3\n"


def test_the_failure_after_the_limit_stops_the_list(user) -> None:
    stdout = user.run("--max-failures", "1", "--jobs", "1", "--json", *each(user, range(50), "false"), code=1)[0]
    assert [record["status"] for record in read_records(stdout)] == ["failure"] * 2 + ["unfinished"] * 48


def test_a_machine_whose_setup_fails_is_named_and_its_items_move(user) -> None:
    setup = '[ "$RUNNER_NAME" != two ]'
    script = f"until [ -e {user.home}/gate ]; do sleep 0.05; done"
    process = user.start("--setup", setup, "--json", *each(user, range(9), script))
    assert any(b"warning" in line and b"two" in line for line in process.stderr)
    (user.home / "gate").touch()
    assert "two" not in {record["machine"] for record in read_records(finish(process, 0)[0])}


def test_a_list_fails_when_no_machine_has_the_program(user) -> None:
    user.write("list", "a\nb\n")
    assert "no-such-program" in user.run("--each", "list", "no-such-program", code=1)[1]


def test_two_items_that_write_one_name_are_reported(user) -> None:
    stdout, stderr = user.run("--json", "--output", "out", *each(user, "ab", "echo $1 >out/name"), code=1)
    assert "both wrote out/name" in stderr
    assert [(user.tree / record["files"][0]).read_text() for record in read_records(stdout)] == ["a\n", "b\n"]


def test_a_group_shares_its_output_directory(user) -> None:
    script = "echo $1 >>out/$(($1 / 2))"
    user.run("--batch-size", "2", "--output", "out", *each(user, range(5), script))
    assert [(user.tree / "out" / name).read_text() for name in "012"] == ["0\n1\n", "2\n3\n", "4\n"]


@pytest.mark.parametrize("options", [(), ("--batch-size", "2")])
@pytest.mark.parametrize(("setup", "top"), [("mkdir build", "build/.."), ("pwd >top", "$(cat top)")])
def test_a_path_from_the_setup_mixes_up_no_files(user, options, setup: str, top: str) -> None:
    names = [str(number) for number in range(6)]
    for name in names:
        user.write(f"in/{name}", name)
    script = f'top={top}; {{ cat "$top/$1"; sleep 0.$(($2 * 7 % 4)); echo; }} >>"$top/out/$2"; echo $2'
    options += ("--on", "two", "--jobs", "3", "--setup", setup, "--each-file", "in/*", "--output", "out")
    stdout, stderr = user.run(*options, "sh", "-c", script, "sh", "{}", "{/}")
    assert stdout.decode().split() == names
    assert {path.name: path.read_text() for path in (user.tree / "out").iterdir()} == {n: f"{n}\n" for n in names}
    assert "one item at a time" in stderr


@pytest.mark.parametrize(
    "script",
    [
        pytest.param("cd build; [ -e $1 ] || { touch $1; echo done $1 >../out/$1; }", id="it is not done twice"),
        pytest.param("echo $1 >out/$1; cd build; find ../out/ -name $1 | xargs -r sed -i 's/^/done /'", id="it reads"),
    ],
)
@pytest.mark.parametrize("jobs", ["1", "3"])
def test_an_item_that_reaches_its_output_through_the_setup_loses_nothing(user, script: str, jobs: str) -> None:
    user.run("--on", "two", "--jobs", jobs, "--setup", "mkdir build", "--output", "out", *each(user, "abcd", script))
    assert {path.name: path.read_text() for path in (user.tree / "out").iterdir()} == {n: f"done {n}\n" for n in "abcd"}


def test_the_files_can_be_downloaded_under_the_names_of_batches(user) -> None:
    run = find_run(user.run("--output", "out", *each(user, "abc", "echo $1 >out/$1"))[1])
    for artifact in user.daemon.client.artifacts(run)["artifacts"]:
        if re.fullmatch(r"command\.batch-\d+\.files", artifact["name"]):
            finish(user.start(run, artifact["name"], "--output", "got", verb="download"), 0)
    assert sorted(os.listdir(user.tree / "got" / "files" / "out")) == ["a", "b", "c"]


def list_holders(cluster, content: bytes) -> list[str]:
    cid = compute_file_cid(content)
    return [daemon.data_dir.name for daemon in cluster.daemons if (daemon.data_dir / "blobs" / cid[-2:] / cid).exists()]


@pytest.mark.parametrize("options", [(), ("--batch-size", "2")])
def test_large_results_are_blobs_of_their_content_and_become_artifacts_on_demand(cluster, user, options) -> None:
    content = random.Random(repr(options)).randbytes(2 * MIB)
    (user.tree / "content").write_bytes(content)
    script = "echo $1 | cat - content >out/$1; echo $1 >out/$1.txt; tail -c +2 out/$1"
    files = {name: f"{name}\n".encode() + content for name in "ab"}
    stdout, stderr = user.run("--on", "two", *options, "--output", "out", *each(user, "ab", script))
    assert stdout == 2 * (b"\n" + content)
    for name, expected in files.items():
        assert (user.tree / "out" / name).read_bytes() == expected
        assert list_holders(cluster, expected) == ["one", "two"]
    files |= {"a.txt": b"a\n", "b.txt": b"b\n"}

    run = find_run(stderr)
    assert not [name for name in user.daemon.client.list_stored_artifacts(run) if name.endswith(".files")]
    with ZipFile(BytesIO(b"".join(user.daemon.client.artifact(run, "command.batch-001.files")))) as archive:
        assert archive.read("stdout/data") == (stdout if options else b"\n" + content)
    until(lambda: cluster.daemons[2].client.run(run), lambda document: document["status"] == "success", WAIT_S_MAX)
    artifacts = user.daemon.client.artifacts(run)["artifacts"]
    assert cluster.daemons[2].client.artifacts(run)["artifacts"] == artifacts
    finish(user.start(run, "--output", "got", verb="download"), 0)
    assert {path.name: path.read_bytes() for path in user.tree.glob("got/*.files/files/out/*")} == files


def test_a_delivered_result_is_the_next_input_until_it_is_edited(cluster, user) -> None:
    script = "head -c 2M /dev/urandom >out/$1; touch -d 2020-01-01 out/$1"
    user.run("--on", "two", "--output", "out", *each(user, "ab", script))
    contents = [(user.tree / "out" / name).read_bytes() for name in "ab"]
    cached = "".join(path.read_text() for path in user.home.rglob("file-cids/*"))
    assert compute_file_cid(contents[0]) in cached

    contents[1] = contents[1][::-1]
    (user.tree / "out" / "b").write_bytes(contents[1])
    assert user.run("--on", "two", "--each-file", "out/*", "cat")[0] == b"".join(contents)
    assert list_holders(cluster, contents[0]) == ["one", "two"]


def test_a_damaged_large_result_is_not_delivered_and_only_its_item_runs_again(cluster, user) -> None:
    script = f"head -c 2M /dev/urandom >out/$1; [ $1 != c ] || [ -e {user.home}/repaired ]"
    run = find_run(user.run("--on", "two", "--output", "out", *each(user, "abc", script), code=1)[1])
    before = {name: (user.tree / "out" / name).read_bytes() for name in "ab"}
    (user.tree / "out" / "b").unlink()
    for daemon in cluster.daemons:
        for blob in daemon.data_dir.glob(f"blobs/*/{compute_file_cid(before['b'])}"):
            blob.write_bytes(before["b"][::-1])

    assert "results are unavailable" in user.read(run, code=75)[1]
    assert os.listdir(user.tree / "out") == ["a"]
    (user.home / "repaired").touch()
    user.run("--resume", run)
    assert (user.tree / "out" / "a").read_bytes() == before["a"]
    assert (user.tree / "out" / "b").stat().st_size == 2 * MIB


def test_a_sparse_result_stays_sparse(user) -> None:
    user.run("--output", "out", *each(user, "a", "echo start >out/$1; truncate -s 16M out/$1"))
    path = user.tree / "out" / "a"
    assert path.read_bytes() == b"start\n".ljust(16 * MIB, b"\0")
    assert path.stat().st_blocks * 512 < 2 * MIB


def test_the_large_file_of_a_failed_item_is_kept_apart(user) -> None:
    user.run("--output", "out", *each(user, "a", "seq 500000 >out/$1; seq 400000; false"), code=1)
    assert (user.tree / "out.failed" / "a").read_text().split() == [str(number + 1) for number in range(500000)]
    assert not (user.tree / "out" / "a").exists()
    assert read_records(user.read("--json", code=1)[0])[0]["output"].endswith("\n400000\n")


@pytest.mark.parametrize(
    ("size_mib", "limits"),
    [(5, {"blob_bytes_max": MIB, "log_bytes_max": MIB}), pytest.param(3072, {}, marks=pytest.mark.nightly)],
)
def test_a_file_that_is_larger_than_a_blob_goes_out_and_comes_back(tmp_path, size_mib: int, limits: dict) -> None:
    cluster = ThreeDaemonCluster(tmp_path, **SETTINGS, **limits)
    try:
        user = User(cluster.founder, tmp_path / "ann")
        generator = random.Random(0)
        digest = hashlib.sha256()
        with (user.tree / "large").open("wb") as file:
            for _ in range(size_mib):
                digest.update(chunk := generator.randbytes(MIB))
                file.write(chunk)
        process = user.start("--on", "two", "--each-file", "large", "--output", "out", "cp", "{}", "out/")
        process.wait(10 * WAIT_S_MAX)
        finish(process, 0)
        with (user.tree / "out" / "large").open("rb") as file:
            assert hashlib.file_digest(file, "sha256").digest() == digest.digest()
    finally:
        cluster.kill()


CI = "on: push\njobs: {check: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}"
TOTAL = 20_000


def test_every_item_has_one_result_while_machines_come_and_go(tmp_path) -> None:
    cluster = ThreeDaemonCluster(tmp_path, **SETTINGS)
    try:
        check_churn(cluster, tmp_path)
    finally:
        cluster.kill()


def check_churn(cluster: ThreeDaemonCluster, tmp_path) -> None:
    """From each 5,000th item on, all wait for a gate, so that the list outlasts each change."""
    work = WorkTree.create(tmp_path / "app")
    work.commit({".github/workflows/ci.yml": CI})
    for daemon in cluster.daemons:
        daemon.client.post("/v1/repositories", {"directory": str(work.directory)}, timeout_s=GIT_TIMEOUT_S)
    token = cluster.invite()
    user = User(cluster.founder, tmp_path / "ann")
    script = f"""gate={tmp_path}/gate-$((($1 + 1) / 5000))
        until [ -e $gate ]; do echo >$gate.reached; sleep 0.05; done
        echo $1 $$ >out/$1; echo $1 $$"""

    def open_gate(number: int) -> None:
        (tmp_path / f"gate-{number}").touch()
        until((tmp_path / f"gate-{number + 1}.reached").exists, bool, WAIT_S_MAX)

    run = user.detach("--output", "out", *each(user, range(TOTAL), script))
    open_gate(0)
    dispatcher = cluster.find_job_daemon(cluster.founder.client.run(run), "command")
    staying, drained = (daemon for daemon in cluster.daemons if daemon is not dispatcher)
    reader = User(staying, tmp_path / "bob")
    with (tmp_path / "records").open("wb") as records:
        follower = reader.start(run, "--follow", "--json", "--output", "out", verb="output", stdout=records)
    fourth = cluster.add(tmp_path / "four", token)
    fourth.wait_until_ready()
    # It knows only the founder's address at first, and the founder may be the machine that is killed.
    until(fourth.client.status, lambda status: status["connected"] == 3, WAIT_S_MAX)
    (tmp_path / "gate-1").touch()
    dispatcher.kill()
    open_gate(1)
    assert drained.run_command("peer", "drain", "--no-wait").code == 0
    work.commit({"change": ""})
    open_gate(2)
    open_gate(3)

    def list_pushes() -> list[str]:
        """While the drain moves the polling, two machines can start the push. Only one of those runs counts."""
        runs = staying.client.runs(10)["runs"]
        counting = (run for run in runs if "was started for the same trigger" not in run["jobs"][0]["reason"])
        return [run["status"] for run in counting if run["event"] == "push"]

    until(list_pushes, ["success"].__eq__, WAIT_S_MAX)
    (tmp_path / "gate-4").touch()
    finish(follower, 0)
    records = read_records((tmp_path / "records").read_bytes())
    assert [record["item"] for record in records] == [str(number) for number in range(TOTAL)]
    assert "four" in {record["machine"] for record in records}
    files = {path.name: path.read_text() for path in (reader.tree / "out").iterdir()}
    assert files == {record["item"]: record["output"] for record in records}
