"""Tests for `coterie init`, including the guidance that it prints before the daemon first starts."""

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


def test_explains_network_access_and_how_to_disable_it(init: Cli, tmp_path: Path) -> None:
    stderr = init().err
    for setting in (
        "listen: [/ip4/127.0.0.1/",
        "port_mapping: false",
        "local_discovery: false",
        "public_network: false",
    ):
        assert setting in stderr
    assert str(tmp_path / "coterie" / "coterie.yaml") in stderr


def test_network_notice_starts_with_a_complete_sentence(init: Cli) -> None:
    heading = "the daemon is configured to do the following; to disable an item, use the setting next to it:"
    assert heading in init().err.splitlines()


def test_omits_disabled_network_features(init: Cli, tmp_path: Path) -> None:
    (tmp_path / "coterie").mkdir()
    settings = tmp_path / "coterie" / "coterie.yaml"
    settings.write_text("port_mapping: false\npublic_network: false\n")
    stderr = init().err
    assert ("listen on" in stderr, "router" in stderr, "IPFS" in stderr) == (True, False, False)


def test_prints_no_network_notice_for_a_loopback_daemon(init: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_LISTEN", "/ip4/127.0.0.1/tcp/0")
    assert "the daemon is configured to" not in init().err


def test_invalid_settings_do_not_prevent_creating_a_coterie(init: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_SLOTS", "many")
    created = init()
    assert (created.code, "COTERIE_SLOTS" in created.err, "next: coterie up" in created.err) == (0, True, True)


def test_suggested_command_includes_the_config_and_data_dir(init: Cli, tmp_path: Path) -> None:
    settings = tmp_path / "my settings.yaml"
    settings.write_text("slots: 1\n")
    stderr = init("--config", str(settings)).err
    assert f"next: coterie up -d --config '{settings}' --data-dir {tmp_path}/data\n" in stderr
    assert f"settings are read from {settings};" in stderr


def test_the_settings_file_of_the_environment_is_named(init: Cli, tmp_path: Path, monkeypatch) -> None:
    settings = tmp_path / "other.yaml"
    settings.write_text("slots: 1\n")
    monkeypatch.setenv("COTERIE_CONFIG", str(settings))
    assert f"settings are read from {settings};" in init().err


def test_name_argument_suggests_the_name_option(init: Cli) -> None:
    result = init("office")
    assert (result.code, "--name office" in result.err) == (2, True)


def test_uses_the_data_dir_from_the_settings(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("COTERIE_DATA_DIR", raising=False)
    settings = tmp_path / "mine.yaml"
    settings.write_text(f"data_dir: {tmp_path}/elsewhere\n")
    assert run_command(capsys, "init", "--config", str(settings)).code == 0
    assert (tmp_path / "elsewhere" / "founding.cbor").exists()


def test_explicit_settings_file_must_be_valid(init: Cli, tmp_path: Path) -> None:
    assert init("--config", str(tmp_path / "none.yaml")).code == 2
    assert not (tmp_path / "data").exists()


def test_join_prompts_for_a_token_on_a_terminal(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    stdin = io.StringIO("no token\n")
    monkeypatch.setattr(stdin, "isatty", lambda: True)
    monkeypatch.setattr("sys.stdin", stdin)
    result = run_command(capsys, "join", "-", "--data-dir", str(tmp_path / "data"))
    assert result.err.startswith("paste the token, then press Enter and Ctrl-D\n")
    assert "a token starts with" in result.err


def test_recovery_key_is_shown_only_on_a_terminal_or_in_json(
    init: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "coterie2" not in init().err
    shutil.rmtree(tmp_path / "data")
    created = init("--json").json()
    token = extract_token_untrusted(created["recovery_key"])
    assert (token.certificate.coterie, token.certificate.uses) == (created["coterie"], 1)
    shutil.rmtree(tmp_path / "data")
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    result = init()
    assert (contains_token(result.err), "store it safely" in result.err, contains_token(result.out)) == (
        True,
        True,
        False,
    )


def test_joining_with_a_recovery_key_suggests_creating_a_new_one(
    init: Cli, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    key = init("--json").json()["recovery_key"]
    stderr = run_command(capsys, "join", key, "--data-dir", str(tmp_path / "other")).err
    assert "an admin" in stderr
    assert "coterie recovery new" in stderr


def test_joining_with_a_new_key_says_how_to_remove_the_old_one(init: Cli, tmp_path: Path, capsys) -> None:
    key = init("--json").json()["recovery_key"]
    result = run_command(capsys, "join", key, "--replace", "--data-dir", str(tmp_path / "data"))
    assert (result.code, "coterie peer remove NAME" in result.err) == (0, True)
