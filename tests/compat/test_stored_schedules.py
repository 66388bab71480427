"""Tests that the lists and maps that 0.6.0 has scheduled in batches deliver what they did with that release."""

import json
import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path

import pytest

from bench.installations import install_versions
from coterie import Client
from coterie.client.calls.connection import RequestRejected
from support.exec_user import WAIT_S_MAX, User
from support.real_daemon import DaemonProcess, kill_on_exit, until
from support.stored_schedules import ARCHIVE

pytestmark = pytest.mark.daemons

SETTINGS = {
    "public_network": False,
    "local_discovery": False,
    "port_mapping": False,
    "ipfs_nodes": [],
    "ip_services": [],
}


def unpack(directory: Path) -> Path:
    with tarfile.open(ARCHIVE) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # missing in Debian 12's Python 3.11.2
        archive.extractall(directory)
    for record in directory.glob("home/**/exec/*.json"):  # the directories to which the schedules deliver
        record.write_text(record.read_text().replace("/tmp/coterie-compat", str(directory)))
    for peer in "ab":  # other copies of this data have the same keys and ports
        with closing(sqlite3.connect(directory / peer / "coterie.db")) as database, database:
            database.executescript("DELETE FROM known_peer; DELETE FROM known_address;")
            database.execute("DELETE FROM note WHERE key = 'tcp-port'")
    return directory


class Stored:
    """Alice has registered all schedules, and bob can run another release."""

    def __init__(self, directory: Path, bobs_python: Path | None = None) -> None:
        self.directory = unpack(directory)
        self.alice = DaemonProcess(directory / "a", settings=SETTINGS)
        self.bob = DaemonProcess(directory / "b", settings=SETTINGS, python=bobs_python)
        self.user = User(self.alice, directory / "home")

    def start(self) -> None:
        status = self.alice.start().wait_until_ready()
        self.bob.settings = {
            **SETTINGS,
            "bootstrap": [f"{status['addresses'][0].partition('/p2p/')[0]}/p2p/{status['peer']}"],
        }
        self.bob.start().wait_until_ready()
        for daemon in (self.alice, self.bob):
            until(daemon.client.members, has_two_upgraded_workers, WAIT_S_MAX)

    def trigger(self, daemon: DaemonProcess, name: str):
        """Return the finished run."""
        result = daemon.run_command("trigger", "-w", name, "--json")
        assert result.code == 0, result.stderr
        [outcome] = json.loads(result.stdout)["outcomes"]
        return self.alice.wait_until_finished(outcome["run"], WAIT_S_MAX)

    def read_expected(self, name: str) -> bytes:
        return (self.directory / "expected" / name).read_bytes()


def has_two_upgraded_workers(found) -> bool:
    return all(member["state"] in ("self", "alive") and member["version"] != "0.6" for member in found["members"])


def has_queue(run) -> bool:
    return any(job.get("is_dispatcher") for job in run["jobs"])


def read_files(directory: Path) -> list[bytes]:
    return [path.read_bytes() for path in sorted(directory.iterdir())]


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    stored = Stored(tmp_path_factory.mktemp("schedules"))
    with kill_on_exit(stored.alice, stored.bob):
        stored.start()
        yield stored


@pytest.fixture(scope="module")
def mixed(tmp_path_factory):
    _, release = install_versions(tmp_path_factory.mktemp("releases"), "0.7.0")
    stored = Stored(tmp_path_factory.mktemp("schedules"), release.python)
    with kill_on_exit(stored.alice, stored.bob):
        stored.start()
        yield stored


@pytest.mark.parametrize("name", ["braces", "files", "options"])
def test_a_list_prints_the_same_from_the_queue(stored, name: str) -> None:
    assert stored.user.read(name)[0] == stored.read_expected(name)  # its run in batches
    assert has_queue(stored.trigger(stored.bob, name))
    stdout, stderr = stored.user.read(name)
    assert stdout == stored.read_expected(name)
    assert "scheduled again" not in stderr


def test_equal_batches_become_groups_and_deliver_to_the_recorded_directory(stored) -> None:
    assert has_queue(stored.trigger(stored.bob, "appends"))
    assert stored.user.read("appends", code=1)[0] == stored.read_expected("appends")
    assert read_files(stored.directory / "lists/out") == read_files(stored.directory / "expected/out")


def test_no_appended_line_is_lost_if_the_user_has_not_chosen_the_batches(stored) -> None:
    assert has_queue(stored.trigger(stored.alice, "divided"))
    stored.user.read("divided", code=1)
    delivered, expected = (read_files(stored.directory / top / "numbers") for top in ("lists", "expected"))
    assert sorted(b"".join(delivered).split()) == sorted(b"".join(expected).split())


@pytest.mark.parametrize(("name", "step"), [("squares", None), ("words", "outputs")])
def test_a_map_returns_the_same_from_the_queue(stored, name: str, step: str | None) -> None:
    run = stored.trigger(stored.alice, name)
    assert has_queue(run)
    assert Client(stored.alice.socket).run(run["run"]).result(step) == json.loads(stored.read_expected(name))


def test_the_items_of_a_map_in_batches_stay_readable_and_its_rerun_says_what_to_do(stored) -> None:
    *_, first = [run["run"] for run in stored.alice.client.runs(50)["runs"] if run["workflow"] == "words"]
    run = Client(stored.alice.socket).run(first)
    assert [(item.input, item.result) for item in run.items("shout")] == [("a", "a!"), ("b", "b!")]
    with pytest.raises(RequestRejected, match="coterie trigger -w"):
        run.rerun()


def test_batches_that_an_earlier_member_starts_are_left_to_it(mixed) -> None:
    run = mixed.trigger(mixed.bob, "files")
    assert not has_queue(run)
    assert {job["peer"] for job in run["jobs"]} == {mixed.bob.client.status()["peer"]}
    assert mixed.user.read("files")[0] == mixed.read_expected("files")


def test_a_schedule_for_an_earlier_member_does_not_wait_for_its_upgrade(mixed) -> None:
    assert not has_queue(mixed.trigger(mixed.alice, "options"))
    assert mixed.user.read("options")[0] == mixed.read_expected("options")


def test_doctor_names_the_schedules_only_while_a_member_may_start_batches(stored, mixed) -> None:
    def list_problems(coterie: Stored) -> list[str]:
        checks = coterie.alice.client.get("/v1/checks")["checks"]
        return [check["value"] for check in checks if check["name"] == "schedules"]

    assert list_problems(stored) == []
    assert any("braces" in problem and problem.endswith(": b") for problem in list_problems(mixed))
