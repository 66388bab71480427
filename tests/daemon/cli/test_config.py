"""Tests for `coterie config`, which shows default and effective settings."""

from pathlib import Path

import pytest
import yaml

from coterie.settings.settings import Settings, load_settings
from support.cli_runner import run_command


@pytest.fixture(autouse=True)
def _no_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in ("COTERIE_CONFIG", "COTERIE_CONTAINER_ENGINE"):  # CI sets the latter
        monkeypatch.delenv(name, raising=False)


def test_the_output_is_a_settings_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    printed = tmp_path / "printed.yaml"
    printed.write_text(run_command(capsys, "config").out)
    assert load_settings(printed) == Settings()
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
