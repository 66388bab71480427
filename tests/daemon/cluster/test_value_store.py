"""Tests that the store of secrets and variables is private, durable and bounded, and keeps values out of errors."""

import json
from pathlib import Path

import pytest

from coterie.cluster.secrets.value_store import VALUES_MAX, ValueStore, ValueStores
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.workflow.secrets.sealed_secrets import open_sealed_untrusted
from coterie_protocols.workflow.secrets.secret_usage import find_secret_usage
from protocols.builders import key


def open_store(directory: Path) -> ValueStore:
    return ValueStore(directory / "secrets.json", "secret", lambda: 1_700_000_000_000)


def test_values_are_persisted_and_names_ignore_case(tmp_path: Path) -> None:
    first = open_store(tmp_path)
    first.set("token", "", "hunter2")
    first.set("TOKEN", "Prod", "pr0d")
    first.set("Token", "", "hunter3")
    reloaded = open_store(tmp_path)
    assert reloaded.get_values() == {"": {"TOKEN": "hunter3"}, "prod": {"TOKEN": "pr0d"}}
    assert [(view.name, view.environment, view.value) for view in reloaded.list()] == [
        ("TOKEN", "", None),
        ("TOKEN", "prod", None),
    ]
    reloaded.remove("token", "PROD")
    assert open_store(tmp_path).get_values() == {"": {"TOKEN": "hunter3"}}
    assert (tmp_path / "secrets.json").stat().st_mode & 0o777 == 0o600


def test_the_number_and_size_of_values_are_limited(tmp_path: Path) -> None:
    store = open_store(tmp_path)
    for number in range(VALUES_MAX):
        store.set(f"S{number}", "", "x")
    with pytest.raises(UserError, match="the limit of 100 secrets has been reached"):
        store.set("ONE_MORE", "", "hunter2")
    store.set("S1", "", "y" * 48 * 1024)
    with pytest.raises(UserError, match="the limit is 49152") as raised:
        store.set("S1", "", "hunter2" * 10_000)
    assert "hunter2" not in str(raised.value)


def test_removing_an_unknown_value_raises_not_found(tmp_path: Path) -> None:
    with pytest.raises(NotFound, match="secret A not found in the environment prod"):
        open_store(tmp_path).remove("a", "prod")


@pytest.mark.parametrize("text", ["", "{}", '{"format": "coterie.secrets/1", "values": {"": {"A": "hunter2"}}}', "\0"])
def test_a_corrupt_file_is_reported_and_preserved(tmp_path: Path, text: str) -> None:
    (tmp_path / "secrets.json").write_text(text)
    with pytest.raises(UserError, match="is not a valid secrets file") as raised:
        open_store(tmp_path)
    assert "hunter2" not in str(raised.value)
    assert (tmp_path / "secrets.json").read_text() == text


def test_a_failed_write_changes_nothing(tmp_path: Path) -> None:
    store = open_store(tmp_path)
    store.set("A", "", "1")
    (tmp_path / "secrets.json").unlink()
    (tmp_path / "secrets.json").mkdir()
    with pytest.raises(OSError, match="Is a directory"):
        store.set("A", "", "2")
    assert store.get_values() == {"": {"A": "1"}}


def test_a_run_gets_the_secrets_it_uses_and_explicit_values_win(tmp_path: Path) -> None:
    stores = ValueStores.in_directory(tmp_path, lambda: 0)
    for name, environment in (("A", ""), ("A", "prod"), ("B", ""), ("C", "prod")):
        stores.secrets.set(name, environment, f"{name}-{environment}")
    text = "jobs: {x: {environment: prod, env: {A: '${{ secrets.a }}', C: '${{ secrets.c }}'}}}"
    worker, submitter = key(1), key(2).peer_id
    sealed = stores.seal_secrets(find_secret_usage([text]), {}, submitter, [worker.peer_id])
    assert open_sealed_untrusted(sealed, submitter, worker) == {"": {"A": "A-"}, "prod": {"A": "A-prod", "C": "C-prod"}}
    sealed = stores.seal_secrets(find_secret_usage([text]), {"a": "given"}, submitter, [worker.peer_id])
    assert open_sealed_untrusted(sealed, submitter, worker) == {"": {"A": "given"}, "prod": {"C": "C-prod"}}
    assert stores.seal_secrets(find_secret_usage(["jobs: {}"]), {"a": "given"}, submitter, [worker.peer_id]) == ""
    with pytest.raises(UserError, match="no machine has the `work` role"):
        stores.seal_secrets(find_secret_usage([text]), {}, submitter, [])


def test_the_file_is_editable_json(tmp_path: Path) -> None:
    open_store(tmp_path).set("A", "", "1")
    document = json.loads((tmp_path / "secrets.json").read_text())
    assert document["values"][""]["A"]["value"] == "1"


APP, WEB = "github.com/acme/app", "github.com/acme/web"


def test_repository_values_override_global_values(tmp_path: Path) -> None:
    store = open_store(tmp_path)
    store.set("A", "", "open")
    store.set("A", "prod", "open in prod")
    store.set("B", "", "open")
    store.set("A", "", "app", "https://github.com/Acme/App.git")
    store.set("C", "prod", "web", WEB)
    reloaded = open_store(tmp_path)
    assert reloaded.get_values([APP]) == {"": {"A": "app", "B": "open"}, "prod": {"A": "open in prod"}}
    assert reloaded.get_values([WEB]) == {"": {"A": "open", "B": "open"}, "prod": {"A": "open in prod", "C": "web"}}
    assert reloaded.get_values() == {"": {"A": "open", "B": "open"}, "prod": {"A": "open in prod"}}
    assert [view.repository for view in reloaded.list()] == ["", "", "", APP, WEB]
    reloaded.remove("A", "", "git@github.com:acme/app")
    with pytest.raises(NotFound, match="secret A not found for the repository github"):
        reloaded.remove("A", "", APP)
    assert open_store(tmp_path).get_values([APP]) == reloaded.get_values()


def test_the_most_specific_repository_name_wins(tmp_path: Path) -> None:
    store = open_store(tmp_path)
    store.set("A", "", "clone", "/srv/app")
    store.set("A", "", "origin", APP)
    assert store.get_values([APP, "/srv/app"]) == {"": {"A": "clone"}}


def test_a_repository_without_a_host_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="'acme/app' does not identify a repository"):
        open_store(tmp_path).set("A", "", "hunter2", "acme/app")
    assert not (tmp_path / "secrets.json").exists()


def test_format_1_is_read(tmp_path: Path) -> None:
    stored = {"format": "coterie.secrets/1", "values": {"": {"A": {"value": "1", "updated": 5}}}}
    (tmp_path / "secrets.json").write_text(json.dumps(stored))
    open_store(tmp_path).set("B", "", "2")
    document = json.loads((tmp_path / "secrets.json").read_text())
    assert document["format"] == "coterie.secrets/2"
    assert document["values"][""]["A"] == {"value": "1", "updated": 5}
