"""Tests that the settings of a feature work like those of the core, and that a feature can be left out."""

import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest
import yaml

from coterie import features
from coterie.settings.job_settings import CACHE_FILE, load_job_settings
from coterie.settings.reloader import SettingsReloader
from coterie.settings.settings import load_settings
from coterie_protocols.errors import UserError
from support.cli_runner import run_command

SHIPPED = Path(__file__).resolve().parents[3] / "config" / "coterie.yaml"
DECLARATION = '''
from typing import Annotated

from coterie.settings.model import Live, SettingsModel


class GitHubKeys(SettingsModel):
    greets: bool = False


class GreeterSettings(SettingsModel):
    greeting: Annotated[str, Live.NOW] = "hello"
    """What to say."""
    volume: int = 3
    """How loudly."""
    github: GitHubKeys = GitHubKeys()
    """  greets: true   # also on pull requests"""
'''


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (path := tmp_path / "coterie.yaml").touch()
    monkeypatch.setenv("COTERIE_CONFIG", str(path))
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "socket"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    return path


@pytest.fixture
def greeter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Install a feature, and return the file that declares its settings."""
    (package := tmp_path / "greeter").mkdir()
    (package / "__init__.py").write_text(
        "from coterie.features import Feature\nFEATURE = Feature(settings='settings:GreeterSettings')"
    )
    (package / "settings.py").write_text(DECLARATION)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(features, "FEATURES", (*features.FEATURES, "greeter"))
    yield package / "settings.py"
    del sys.modules["greeter"], sys.modules["greeter.settings"]


def test_commands_show_and_change_the_setting(greeter: Path, file: Path, capsys, monkeypatch) -> None:
    assert run_command(capsys, "config", "greeting").out == "# What to say.\ngreeting: hello\n"
    assert run_command(capsys, "config", "github").out.endswith(
        "#   greets: true   # also on pull requests\ngithub: {}\n"
    )
    assert run_command(capsys, "config", "set", "greeting", "hi").code == 0
    monkeypatch.setenv("COTERIE_VOLUME", "5")
    lines = run_command(capsys, "config", "--current", "greeting", "volume").lines
    assert [line.split() for line in lines[1:]] == [["greeting", f"{file}:1", "hi"], ["volume", "COTERIE_VOLUME", "5"]]


def test_errors_name_the_line_and_suggest_a_key(greeter: Path, file: Path) -> None:
    file.write_text("volume: loud\ngreting: hi\ngithub: {greet: true}")
    with pytest.raises(UserError) as caught:
        load_settings()
    assert sorted(caught.value.message.splitlines()) == [
        f"{file}:1: `volume`: must be a valid integer; got 'loud'",
        f"{file}:2: unknown setting `greting`; did you mean `greeting`?",
        f"{file}:3: unknown setting `github.greet`; did you mean `github.greets`?",
    ]


def test_two_features_add_keys_to_one_map(greeter: Path, file: Path) -> None:
    file.write_text("github: {owners: [acme], runners: [acme/app], greets: true}")
    github = load_settings().github
    assert (github.owners, github.runners[0].owner, github.greets) == (("acme",), "acme/app", True)


def test_declaration_determines_whether_a_restart_is_needed(greeter: Path, file: Path) -> None:
    reloader = SettingsReloader(file, {})
    file.write_text("greeting: hi\nvolume: 5")
    assert reloader.get_status().restart_needed == ("volume",)
    current = reloader.current.read(import_module("greeter.settings").GreeterSettings)
    assert (current.greeting, current.volume) == ("hi", 3)


def test_name_cannot_be_declared_twice(greeter: Path, file: Path) -> None:
    greeter.write_text(DECLARATION.replace("volume", "slots"))
    with pytest.raises(TypeError, match="`slots` is declared more than once"):
        load_settings()


def test_changed_declaration_invalidates_the_cache(greeter: Path, file: Path) -> None:
    (cache := file.parent / "coterie" / CACHE_FILE).parent.mkdir()
    load_job_settings()
    previous = cache.read_text()
    greeter.write_text(DECLARATION.replace("3", "4"))
    load_job_settings()
    assert cache.read_text() != previous


@pytest.mark.parametrize(
    ("left_out", "name", "default", "changed"),
    [
        ("monitoring", "pull_request_comments", "auto", "never"),
        ("dashboard", "dashboard", {"enabled": False}, {"enabled": True}),
        ("people", "run_links", {"address": "127.0.0.1:7413", "sign_in": None}, {"address": "127.0.0.1:1"}),
        ("runners", "github", {"owners": ["acme"], "runners": []}, {"runners": ["acme"]}),
    ],
)
def test_keys_of_a_left_out_feature_are_valid_only_at_their_defaults(
    left_out: str, name: str, default: object, changed: object, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = tuple(package for package in features.FEATURES if not package.endswith(left_out))
    monkeypatch.setattr(features, "FEATURES", installed)
    assert load_settings(SHIPPED) == load_settings()
    file.write_text(yaml.safe_dump({name: default, "slots": 7}))
    assert load_settings().slots == 7
    file.write_text(yaml.safe_dump({name: changed}))
    with pytest.raises(UserError, match=f"unknown setting `{name}"):
        load_settings()


def test_reference_omits_a_left_out_feature(capsys, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(features, "FEATURES", ("coterie.features.dashboard",))
    text = run_command(capsys, "config").out
    assert [key for key in ("dashboard:", "notify:", "runners:", "sign_in:") if key in text] == ["dashboard:"]
