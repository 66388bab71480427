"""Tests for `coterie config`, which shows default and effective settings."""

import json
from pathlib import Path

import pytest
import yaml

from coterie.settings.settings import get_settings_model, load_settings
from support.cli_runner import run_command


@pytest.fixture(autouse=True)
def _no_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("coterie.system.locations.SYSTEM_SOCKET", tmp_path / "system.sock")
    for name in ("COTERIE_CONTAINER_ENGINE", "COTERIE_SOCKET"):  # see support/environment.py
        monkeypatch.delenv(name, raising=False)


def test_the_output_is_a_settings_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    printed = tmp_path / "printed.yaml"
    printed.write_text(run_command(capsys, "config").out)
    assert load_settings(printed) == get_settings_model()()
    document = run_command(capsys, "config", "--json").json()
    assert {setting["name"]: setting["default"] for setting in document["settings"]} == yaml.safe_load(
        printed.read_text()
    )
    assert [setting["name"] for setting in document["settings"] if len(setting["comment"]) < 10] == []


def test_shows_one_setting_with_its_comment(capsys: pytest.CaptureFixture[str]) -> None:
    output = run_command(capsys, "config", "log_level", "listen").out
    assert output.splitlines()[:2] == ["# debug, info, warning or error", "log_level: info"]
    assert output.endswith("listen:\n  - /ip4/0.0.0.0/tcp/7411\n")
    unknown = run_command(capsys, "config", "isolaton")
    assert (unknown.code, "coterie config isolation" in unknown.err) == (5, True)


def test_shows_effective_values_and_their_sources(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "coterie").mkdir()
    file = tmp_path / "coterie" / "coterie.yaml"
    file.write_text("# mine\nlabels: [gpu, big]\nlease_s: 4\n")
    monkeypatch.setenv("COTERIE_LEASE_S", "5")
    lines = run_command(capsys, "config", "--current", "labels", "lease_s", "grace_s").lines
    assert [line.split(maxsplit=2) for line in lines[1:]] == [
        ["labels", f"{file}:2", "gpu, big"],
        ["lease_s", "COTERIE_LEASE_S", "5.0"],
        ["grace_s", "default", "10.0"],
    ]
    (setting,) = run_command(capsys, "config", "--current", "--json", "labels").json()["settings"]
    assert (setting["value"], setting["from"]) == (["gpu", "big"], f"{file}:2")


LOGINS = ("ci:hunter2", "hunter2", "ci:p@hunter2", "ci:1/hunter2", "hunter2/x", "ci:hunter2, #?'\\[ hunter2")


@pytest.mark.slow
@pytest.mark.parametrize("login", LOGINS)
@pytest.mark.parametrize(
    "template",
    [
        {"action_url": "https://LOGIN@git.example.org"},
        {"action_url": "ftp://LOGIN@git.example.org"},
        {"action_url": ["https://LOGIN@git.example.org"]},
        {"otel_endpoint": "http://LOGIN@127.0.0.1:4318"},
        {"ip_services": ["https://a.example.org", "https://LOGIN@b.example.org"]},
        {"ip_services": "https://a.example.org,https://LOGIN@b.example.org"},
        {"github": {"owners": ["https://LOGIN@git.example.org/acme"]}},
        {"policy": {"repositories": ["https://LOGIN@git.example.org/acme/app"]}},
        {"run_links": {"url": "https://a.org", "sign_in": {"forge": "https://LOGIN@b.org", "client_id": "x"}}},
        {"slots": "https://LOGIN@git.example.org"},
    ],
    ids=str,
)
def test_no_output_has_the_password_of_a_setting(
    template: dict[str, object], login: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch
) -> None:
    ((name, value),) = json.loads(json.dumps(template).replace("LOGIN", json.dumps(login)[1:-1])).items()
    (file := tmp_path / "c.yaml").write_text(json.dumps({name: value}))
    monkeypatch.setenv("COTERIE_CONFIG", str(file))
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "socket"))
    text = value if isinstance(value, str) else json.dumps(value)
    for arguments in (("--current",), ("--current", "--json"), ("set", name, text), (name, text), ("set", text)):
        result = run_command(capsys, "config", *arguments)
        assert result.code in (0, 2, 5)
        assert "hunter2" not in result.out + result.err


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("action_url: https://ci:hunter2@git.example.org/base", "https://…@git.example.org/base"),
        ("action_url: ci:hunter2@git.example.org", "invalid Git server URL `…@git.example.org`"),
        ("action_url: hunter2@git.example.org", "invalid Git server URL `…@git.example.org`"),
        ("otel_endpoint: https://example.org?token=hunter2", "invalid collector URL `https://example.org?token=…`"),
        ("otel_endpoint: https://ci:hunter2#@example.org", "`otel_endpoint`: a URL's user name or password"),
        ("notify: [{url: 'https://example.org', secret: *hunter2}]", "c.yaml:1: invalid YAML: found undefined alias"),
        ("action_url: file:///srv/a@b", "file:///srv/a@b"),
        ("name: me@desk", "me@desk"),
        ("action_overrides: {a/b@v1: /srv/a@b}", '{"a/b@v1": "/srv/a@b"}'),
    ],
)
def test_only_credentials_are_hidden(line: str, shown: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (file := tmp_path / "c.yaml").write_text(line)
    result = run_command(capsys, "config", "--config", str(file))
    assert shown in result.out + result.err
    assert "hunter2" not in result.out + result.err
