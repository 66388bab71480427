"""Tests the store of secrets and variables: private, durable, bounded, and silent about values in its errors."""

import json
from pathlib import Path

import pytest

from coterie.cluster.secrets.value_store import VALUES_MAX, ValueStore, ValueStores
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.workflow.sealed_secrets import open_sealed_untrusted
from coterie_protocols.workflow.secret_usage import find_secret_usage
from protocols.building import key


def store(folder: Path) -> ValueStore:
    return ValueStore(folder / "secrets.json", "secret", lambda: 1_700_000_000_000)


def test_values_outlive_the_daemon_and_names_ignore_case(tmp_path: Path) -> None:
    first = store(tmp_path)
    first.set("token", "", "hunter2")
    first.set("TOKEN", "Prod", "pr0d")
    first.set("Token", "", "hunter3")
    again = store(tmp_path)
    assert again.get_values() == {"": {"TOKEN": "hunter3"}, "prod": {"TOKEN": "pr0d"}}
    assert [(view.name, view.environment, view.value) for view in again.list()] == [
        ("TOKEN", "", None),
        ("TOKEN", "prod", None),
    ]
    again.remove("token", "PROD")
    assert store(tmp_path).get_values() == {"": {"TOKEN": "hunter3"}}
    assert (tmp_path / "secrets.json").stat().st_mode & 0o777 == 0o600


def test_there_are_bounds(tmp_path: Path) -> None:
    kept = store(tmp_path)
    for number in range(VALUES_MAX):
        kept.set(f"S{number}", "", "x")
    with pytest.raises(UserError, match="there are 100 secrets already"):
        kept.set("ONE_MORE", "", "hunter2")
    kept.set("S1", "", "y" * 48 * 1024)
    with pytest.raises(UserError, match="the limit is 49152") as raised:
        kept.set("S1", "", "hunter2" * 10_000)
    assert "hunter2" not in str(raised.value)


def test_what_is_not_there(tmp_path: Path) -> None:
    with pytest.raises(NotFound, match="no secret A in the environment prod"):
        store(tmp_path).remove("a", "prod")


@pytest.mark.parametrize("text", ["", "{}", '{"format": "coterie.secrets/1", "values": {"": {"A": "hunter2"}}}', "\0"])
def test_a_damaged_file_is_told_and_kept(tmp_path: Path, text: str) -> None:
    (tmp_path / "secrets.json").write_text(text)
    with pytest.raises(UserError, match="does not hold secrets") as raised:
        store(tmp_path)
    assert "hunter2" not in str(raised.value)
    assert (tmp_path / "secrets.json").read_text() == text


def test_a_change_that_the_disk_refuses_changes_nothing(tmp_path: Path) -> None:
    kept = store(tmp_path)
    kept.set("A", "", "1")
    (tmp_path / "secrets.json").unlink()
    (tmp_path / "secrets.json").mkdir()
    with pytest.raises(OSError, match="Is a directory"):
        kept.set("A", "", "2")
    assert kept.get_values() == {"": {"A": "1"}}


def test_a_run_takes_what_it_can_read_and_what_was_given_wins(tmp_path: Path) -> None:
    kept = ValueStores.in_directory(tmp_path, lambda: 0)
    for name, environment in (("A", ""), ("A", "prod"), ("B", ""), ("C", "prod")):
        kept.secrets.set(name, environment, f"{name}-{environment}")
    text = "jobs: {x: {environment: prod, env: {A: '${{ secrets.a }}', C: '${{ secrets.c }}'}}}"
    worker, submitter = key(1), key(2).peer_id
    sealed = kept.seal_secrets(find_secret_usage([text]), {}, submitter, [worker.peer_id])
    assert open_sealed_untrusted(sealed, submitter, worker) == {"": {"A": "A-"}, "prod": {"A": "A-prod", "C": "C-prod"}}
    sealed = kept.seal_secrets(find_secret_usage([text]), {"a": "given"}, submitter, [worker.peer_id])
    assert open_sealed_untrusted(sealed, submitter, worker) == {"": {"A": "given"}, "prod": {"C": "C-prod"}}
    assert kept.seal_secrets(find_secret_usage(["jobs: {}"]), {"a": "given"}, submitter, [worker.peer_id]) == ""
    with pytest.raises(UserError, match="no member may work yet"):
        kept.seal_secrets(find_secret_usage([text]), {}, submitter, [])


def test_the_file_is_json_that_people_can_repair(tmp_path: Path) -> None:
    store(tmp_path).set("A", "", "1")
    document = json.loads((tmp_path / "secrets.json").read_text())
    assert document["values"][""]["A"]["value"] == "1"


APP, WEB = "github.com/acme/app", "github.com/acme/web"


def test_a_repository_has_its_own_values_over_those_that_are_open_to_all(tmp_path: Path) -> None:
    kept = store(tmp_path)
    kept.set("A", "", "open")
    kept.set("A", "prod", "open in prod")
    kept.set("B", "", "open")
    kept.set("A", "", "app", "https://github.com/Acme/App.git")
    kept.set("C", "prod", "web", WEB)
    again = store(tmp_path)
    assert again.get_values([APP]) == {"": {"A": "app", "B": "open"}, "prod": {"A": "open in prod"}}
    assert again.get_values([WEB]) == {"": {"A": "open", "B": "open"}, "prod": {"A": "open in prod", "C": "web"}}
    assert again.get_values() == {"": {"A": "open", "B": "open"}, "prod": {"A": "open in prod"}}
    assert [view.repository for view in again.list()] == ["", "", "", APP, WEB]
    again.remove("A", "", "git@github.com:acme/app")
    with pytest.raises(NotFound, match="no secret A of the repository github"):
        again.remove("A", "", APP)
    assert store(tmp_path).get_values([APP]) == again.get_values()


def test_the_narrowest_name_of_a_repository_counts_most(tmp_path: Path) -> None:
    kept = store(tmp_path)
    kept.set("A", "", "clone", "/srv/app")
    kept.set("A", "", "origin", APP)
    assert kept.get_values([APP, "/srv/app"]) == {"": {"A": "clone"}}


def test_only_a_file_with_values_of_one_repository_keeps_older_programs_out(tmp_path: Path) -> None:
    kept = store(tmp_path)
    kept.set("A", "", "1")
    before = (tmp_path / "secrets.json").read_bytes()
    assert json.loads(before)["format"] == "coterie.secrets/1"
    kept.set("A", "", "2", APP)
    document = json.loads((tmp_path / "secrets.json").read_text())
    assert (document["format"], document["values"][""]["A"]["value"]) == ("coterie.secrets/2", "1")
    kept.remove("A", "", APP)
    assert (tmp_path / "secrets.json").read_bytes() == before


def test_a_repository_without_a_host_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="'acme/app' does not say which repository"):
        store(tmp_path).set("A", "", "hunter2", "acme/app")
    assert not (tmp_path / "secrets.json").exists()
