"""Named state on real daemons, with the examples of its guide."""

import importlib
import json
import re
from pathlib import Path

import pytest

from coterie import Client
from coterie.engine.executor import step_state
from coterie_protocols.errors import UserError
from support.cli_runner import run_command
from support.real_daemon import ThreeDaemonCluster, run_coterie, until

pytestmark = pytest.mark.daemons

WAIT_S_MAX = 180.0
GUIDE = (Path(__file__).parents[2] / "docs" / "guides" / "named-state.md").read_text()
COUNTER, TASK = re.findall(r"```(?:yaml|python)\n(.*?)```", GUIDE, re.DOTALL)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = ThreeDaemonCluster(tmp_path_factory.mktemp("named"))
    yield cluster
    cluster.kill()


def write_counter(directory: Path, name: str, then: str = "true") -> Path:
    file = directory / "count.yml"
    file.write_text(COUNTER.replace("prices", name) + f"      - run: {json.dumps(then)}\n")
    return file


def succeed(daemon, *arguments) -> str:
    result = daemon.run_command(*arguments)
    assert result.code == 0, result.stdout + result.stderr
    return result.stdout


def read_count(daemon, name: str, directory: Path) -> int:
    succeed(daemon, "state", "download", name, directory)
    return int((directory / "count").read_text())


def test_twenty_concurrent_runs_count_to_twenty_and_the_commands_change_that(cluster, tmp_path) -> None:
    founder = cluster.founder
    file = write_counter(tmp_path, "prices")
    runs = [cluster.daemons[number % 3].submit(file) for number in range(20)]
    assert {founder.wait_until_finished(run, WAIT_S_MAX)["status"] for run in runs} == {"success"}
    assert "The state prices is new." in succeed(founder, "logs", runs[0])
    assert read_count(founder, "prices", tmp_path / "a") == 20
    founder.run_command("state", "download", "prices", tmp_path / "a").assert_error(2, "would replace it")
    succeed(founder, "state", "upload", "prices", "--version", "19")
    assert read_count(founder, "prices", tmp_path / "b") == 19
    assert "submitted runs" in succeed(founder, "state", "list")
    succeed(founder, "state", "remove", "prices")
    assert "there is no state prices" in founder.run_command("state", "download", "prices", tmp_path / "c").stderr
    succeed(founder, "state", "upload", "prices", tmp_path / "a")
    founder.wait_until_finished(founder.submit(file), WAIT_S_MAX)
    assert read_count(founder, "prices", tmp_path / "c") == 21


def test_an_upload_with_credentials_needs_a_decision(cluster, tmp_path) -> None:
    seed = tmp_path / "seed"
    seed.mkdir()
    for name in ("rows", "id_rsa", ".netrc"):
        (seed / name).write_text(name)
    refused = cluster.founder.run_command("state", "upload", "keys", seed)
    assert refused.code != 0
    assert "every machine can read all of the state" in refused.stderr
    succeed(cluster.founder, "state", "upload", "keys", seed, "--exclude", "id_rsa", "--include", seed / ".netrc")
    succeed(cluster.founder, "state", "download", "keys", tmp_path / "copy")
    assert {path.name for path in (tmp_path / "copy").iterdir()} == {"rows", ".netrc"}


def test_a_failure_keeps_only_its_saves_and_a_refused_final_save_fails(cluster, tmp_path) -> None:
    founder = cluster.founder
    for then in ("coterie state save; exit 1", "exit 1", "mkdir -p data/$(seq -s / 100)"):
        run = founder.wait_until_finished(founder.submit(write_counter(tmp_path, "failing", then)), WAIT_S_MAX)
        assert run["status"] == "failure"
    assert "the state was not saved: the state has more than" in run["jobs"][0]["reason"]
    assert read_count(founder, "failing", tmp_path / "a") == 1


@pytest.mark.parametrize("name", ["'${{ env.NAME }}'", "'a b'", "''"])
def test_a_name_must_be_valid_in_the_plan(cluster, tmp_path, name: str) -> None:
    result = cluster.founder.run_command("submit", "--no-source", write_counter(tmp_path, name))
    assert result.code == 65
    assert "state" in result.stderr


def test_a_python_task_continues_with_either_placement_and_locally(cluster, tmp_path, monkeypatch) -> None:
    (tmp_path / "visits.py").write_text(TASK + "\n@workflow\ndef mapped():\n    return task(state='a')(abs).map([1])\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(step_state, "get_local_state_dir", lambda: tmp_path / "local")
    module = importlib.import_module("visits")
    client = Client(cluster.founder.socket)
    for count, placement in enumerate(("job", "run"), 1):
        assert client.submit(module.nightly.build(), placement=placement).wait(WAIT_S_MAX).result() == count
        assert module.nightly() == count
    with pytest.raises(Exception, match="needs a job"):
        client.submit(module.nightly.build()).wait(WAIT_S_MAX)
    with pytest.raises(UserError, match="items of a map"):
        client.submit(module.mapped.build(), placement="job")


def test_local_runs_keep_their_own(tmp_path) -> None:
    for count in (1, 2):
        result = run_coterie("run", write_counter(tmp_path, "prices", f"grep -x {count} data/count"), home=tmp_path)
        assert result.code == 0, result.stdout + result.stderr


def test_it_survives_when_every_machine_frees_all_that_it_can(cluster, tmp_path, monkeypatch, capsys) -> None:
    founder = cluster.founder
    run = founder.submit(write_counter(tmp_path, "kept"))
    for daemon in cluster.daemons:
        daemon.wait_for_run(run, lambda document: document["finality"] == "final", WAIT_S_MAX)
    monkeypatch.setattr("coterie.cluster.retention.eviction.GRACE_PERIOD_MS", 0)
    monkeypatch.setattr("coterie.features.state.retention.GRACE_PERIOD_MS", 0)
    for daemon in cluster.daemons:
        daemon.stop()
        freed = run_command(
            capsys, "disk", "free", "--data-dir", str(daemon.data_dir), "--socket", str(daemon.socket), "900TB"
        )
        assert re.match(r"deleted [1-9]", freed.out), freed
    for daemon in cluster.daemons:
        daemon.start().wait_until_ready()
    founder.wait_until_finished(founder.submit(write_counter(tmp_path, "kept")), WAIT_S_MAX)
    assert read_count(founder, "kept", tmp_path / "a") == 2


def test_a_killed_writer_is_continued(cluster, tmp_path) -> None:
    founder = cluster.founder
    script = 'coterie state save; echo 10 >data/more; coterie state save; [ "$COTERIE_ATTEMPT" != 1 ] || sleep 600'
    run = founder.submit(write_counter(tmp_path, "killed", script))
    until(lambda: succeed(founder, "state", "list"), re.compile(r"killed\s+submitted runs\s+2").search, WAIT_S_MAX)
    writer = cluster.find_job_daemon(founder.client.run(run), "count")
    writer.kill()
    writer.start().wait_until_ready()
    assert founder.wait_until_finished(run, WAIT_S_MAX)["status"] == "success"
    assert read_count(founder, "killed", tmp_path / "a") == 2


def test_store_verify_replaces_a_damaged_state(cluster, tmp_path) -> None:
    (tmp_path / "count").write_text("123456789123")
    founder = cluster.founder
    directory = founder.data_dir / "named-state"
    succeed(founder, "state", "upload", "damaged", tmp_path)
    [file] = (file for file in directory.glob("*.db") if b"123456789123" in file.read_bytes())
    with file.open("r+b") as stream:
        stream.seek(stream.read().index(b"123456789123"))
        stream.write(b"0")
    founder.run_command("store", "verify")  # it reports the damage unless repair is faster
    assert re.search(r"\d+ states?, all intact", succeed(founder, "store", "verify"))
    assert read_count(founder, "damaged", tmp_path / "a") == 123456789123


def test_a_removal_warns_if_it_may_lose_the_current_version(cluster, tmp_path) -> None:
    (tmp_path / "count").write_text("1")
    founder = cluster.founder
    succeed(founder, "state", "upload", "endangered", tmp_path)
    name = founder.client.status()["name"]
    assert "endangered" not in founder.run_command("peer", "remove", name).stderr
    others = [daemon for daemon in cluster.daemons if daemon is not founder]
    for daemon in others:
        daemon.kill()
    assert "current version of the state endangered" in founder.run_command("peer", "remove", name).stderr
    for daemon in others:
        daemon.start().wait_until_ready()
