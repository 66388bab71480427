"""Tests that cached job settings always equal freshly validated ones."""

import os
from pathlib import Path

import pytest

from coterie.app.local.standalone_settings import load_standalone_settings
from coterie.app.runner_settings import build_runner_settings
from coterie.settings.job_settings import CACHE_FILE, load_job_settings
from coterie.settings.model import LOCAL_RUNS, list_marked
from coterie.settings.settings import Settings, load_settings
from coterie_protocols.errors import UserError

ALL_FIELDS = """
name: builder
data_dir: ~/data
socket: /run/ci/control.sock
slots: 3
grace_s: 4s
isolation: host
isolation_shows: [/opt/tools]
volumes: {models: {path: /srv/models, write: [builder]}}
job_network: own
job_env: [CCACHE_*]
job_mirror_credentials: yes
job_tool_cache: /opt/cache
job_cpus: 1.5
job_memory: 1GiB
job_disk: 2GiB
job_processes: 100
job_files: 200
container_engine: none
container_credentials: true
action_overrides: {acme/build@v1: /opt/build}
action_mirrors: /opt/mirrors
action_url: https://git.example/
action_cache: /opt/actions
action_mirrors_public: true
action_credentials: true
action_lock_ignore_unknown: true
skip_actions: [Codecov/*]
skip_other_platforms: true
github: {runner_dir: /opt/runner}
"""


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the settings file of a user who has a data directory."""
    for name in [name for name in os.environ if name.startswith("COTERIE_")]:
        monkeypatch.delenv(name)
    for directory in ("coterie", "one", "two"):
        (tmp_path / directory).mkdir()
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("COTERIE_CONFIG", str(tmp_path / "coterie.yaml"))
    monkeypatch.chdir(tmp_path / "one")
    return tmp_path / "coterie.yaml"


def list_volumes(settings) -> dict[str, dict]:
    return {name: vars(volume) for name, volume in (settings.volumes or {}).items()}


def assert_current() -> None:
    """Check the result of a load, and that of the next load, which may come from the cache."""
    expected = load_settings()
    for settings in (load_job_settings(), load_job_settings()):
        assert settings.github.runner_dir == expected.github.runner_dir
        assert list_volumes(settings) == list_volumes(expected)
        for name in set(list_marked(Settings, LOCAL_RUNS)) - {"github", "volumes"}:
            assert getattr(settings, name) == getattr(expected, name), name


@pytest.mark.parametrize("text", ["", ALL_FIELDS], ids=["defaults", "all fields"])
def test_cached_settings_equal_validated_settings(file: Path, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    file.write_text(text)
    assert_current()
    monkeypatch.delattr("coterie.settings.settings.load_settings")
    monkeypatch.chdir(file.parent / "two")
    assert build_runner_settings(load_job_settings()) == build_runner_settings(load_settings())


def test_the_example_sets_every_field() -> None:
    assert {line.partition(":")[0] for line in ALL_FIELDS.strip().splitlines()} == set(
        list_marked(Settings, LOCAL_RUNS)
    )


def test_variable_of_a_job_setting_is_read_without_a_file(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("COTERIE_CONFIG")
    monkeypatch.setattr("coterie.app.local.standalone_settings.list_default_config_files", tuple)
    for name in set(list_marked(Settings, LOCAL_RUNS)) - {"name", "data_dir", "socket", "slots", "grace_s", "github"}:
        with monkeypatch.context() as patch:
            patch.setenv(f"COTERIE_{name.upper()}", "")
            patch.setenv("COTERIE_LEASE_S", "never")
            with pytest.raises(UserError, match="lease_s"):
                load_standalone_settings()


def test_cache_has_only_the_marked_settings(file: Path) -> None:
    file.write_text("otel_endpoint: http://ci:hunter2@example.org\ngithub: {app_id: hunter2, app_key: /key}")
    assert_current()
    assert "hunter2" not in (file.parent / "coterie" / CACHE_FILE).read_text()


def test_every_source_invalidates_the_cache(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for text in ("job_files: 100", "job_files: 200", "action_cache: ~/actions"):
        file.write_text(text)
        assert_current()
    for name, value in {"COTERIE_SLOTS": "7", "coterie_job_cpus": "2", "HOME": "/a", "STATE_DIRECTORY": "/b"}.items():
        monkeypatch.setenv(name, value)
        assert_current()


@pytest.mark.parametrize(
    "text", ["action_cache: cache", "isolation_shows: [.]", "github: {runner_dir: a}", "job_tool_cache: ../link/a"]
)
def test_relative_paths_follow_the_directory(file: Path, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    file.write_text(text)
    assert_current()
    (file.parent / "link").symlink_to("two")
    monkeypatch.chdir(file.parent / "two")
    assert_current()


@pytest.mark.parametrize("text", ["lease_s: never", "leese_s: 3", "a: [", None])
def test_invalid_settings_are_reported_every_time(file: Path, text: str | None) -> None:
    file.write_text("")
    assert_current()
    if text is None:
        file.unlink()
    else:
        file.write_text(text)
    with pytest.raises(UserError) as expected:
        load_settings()
    for _ in range(2):
        with pytest.raises(UserError) as caught:
            load_job_settings()
        assert str(caught.value) == str(expected.value)


@pytest.mark.parametrize("content", [b"", b"[]", b"{}", b"\xff"])
def test_damaged_cache_is_replaced(file: Path, content: bytes) -> None:
    file.write_text(ALL_FIELDS)
    cache = file.parent / "coterie" / CACHE_FILE
    cache.write_bytes(content)
    assert_current()
    assert cache.read_bytes() != content


def test_settings_load_without_a_data_directory(file: Path) -> None:
    file.write_text(ALL_FIELDS)
    (file.parent / "coterie").rmdir()
    assert_current()
    assert not (file.parent / "coterie").exists()
