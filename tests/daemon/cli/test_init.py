"""`coterie init` tells a newcomer how to go on, before the daemon runs for the first time."""

import io
import shutil
from pathlib import Path

import pytest

from coterie_protocols.membership.invitation import contains_token, extract_token_untrusted
from support.cli_runner import Cli, run_command


@pytest.fixture
def init(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Cli:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("COTERIE_CONFIG", raising=False)
    return lambda *arguments: run_command(capsys, "init", "--data-dir", str(tmp_path / "data"), *arguments)


def test_a_newcomer_reads_how_the_daemon_reaches_out_and_what_turns_it_off(init: Cli, tmp_path: Path) -> None:
    told = init().err
    for setting in (
        "listen: [/ip4/127.0.0.1/",
        "port_mapping: false",
        "local_discovery: false",
        "public_network: false",
    ):
        assert setting in told
    assert str(tmp_path / "coterie" / "coterie.yaml") in told


def test_what_is_turned_off_is_not_told(init: Cli, tmp_path: Path) -> None:
    (tmp_path / "coterie").mkdir()
    settings = tmp_path / "coterie" / "coterie.yaml"
    settings.write_text("port_mapping: false\npublic_network: false\n")
    told = init().err
    assert ("listen on" in told, "router" in told, "IPFS" in told) == (True, False, False)


def test_a_daemon_for_this_machine_alone_has_nothing_to_tell(init: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_LISTEN", "/ip4/127.0.0.1/tcp/0")
    assert "coterie up` will" not in init().err


def test_wrong_settings_do_not_keep_a_coterie_from_being_founded(init: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_SLOTS", "many")
    founded = init()
    assert (founded.code, "COTERIE_SLOTS" in founded.err, "next: coterie up" in founded.err) == (0, True, True)


def test_the_next_command_finds_the_data_and_the_settings_again(init: Cli, tmp_path: Path) -> None:
    settings = tmp_path / "my settings.yaml"
    settings.write_text("slots: 1\n")
    told = init("--config", str(settings)).err
    assert f"next: coterie up --config '{settings}' --data-dir {tmp_path}/data\n" in told
    assert f"settings are kept in {settings};" in told


def test_a_name_typed_as_an_argument_is_told_its_option(init: Cli) -> None:
    refused = init("office")
    assert (refused.code, "--name office" in refused.err) == (2, True)


def test_the_coterie_is_founded_where_the_daemon_will_look_for_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("COTERIE_DATA_DIR", raising=False)
    settings = tmp_path / "mine.yaml"
    settings.write_text(f"data_dir: {tmp_path}/elsewhere\n")
    assert run_command(capsys, "init", "--config", str(settings)).code == 0
    assert (tmp_path / "elsewhere" / "founding.cbor").exists()


def test_a_settings_file_that_is_named_must_be_sound(init: Cli, tmp_path: Path) -> None:
    assert init("--config", str(tmp_path / "none.yaml")).code == 2
    assert not (tmp_path / "data").exists()


def test_who_types_a_token_unseen_by_the_list_of_processes_is_told_how(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    typed = io.StringIO("no token\n")
    monkeypatch.setattr(typed, "isatty", lambda: True)
    monkeypatch.setattr("sys.stdin", typed)
    refused = run_command(capsys, "join", "-", "--data-dir", str(tmp_path / "data"))
    assert refused.err.startswith("paste the token, then press Enter and Ctrl-D\n")
    assert "a token begins with" in refused.err


def test_the_recovery_key_is_shown_to_people_and_programs_and_in_no_log_file(
    init: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "coterie2" not in init().err
    shutil.rmtree(tmp_path / "data")
    founded = init("--json").json()
    token = extract_token_untrusted(founded["recovery_key"])
    assert (token.certificate.coterie, token.certificate.uses) == (founded["coterie"], 1)
    shutil.rmtree(tmp_path / "data")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    told = init()
    assert (contains_token(told.err), "keep it on paper" in told.err, contains_token(told.out)) == (True, True, False)


def test_who_joins_with_a_recovery_key_is_told_to_make_the_next_one(
    init: Cli, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    key = init("--json").json()["recovery_key"]
    told = run_command(capsys, "join", key, "--data-dir", str(tmp_path / "other")).err
    assert ("as admin" in told, "coterie recovery new" in told) == (True, True)
