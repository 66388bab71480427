"""Tests for applying changes in the settings file to a running daemon."""

import pytest

from coterie.settings.reloader import SettingsReloader
from coterie_protocols.errors import UserError


@pytest.fixture
def path(tmp_path):
    file = tmp_path / "coterie.yaml"
    file.write_text("slots: 1\n")
    return file


def test_applies_reloadable_settings_and_names_the_others(path):
    reloader, levels = SettingsReloader(path, {"name": "fixed"}), []
    reloader.subscribe(("log_level",), lambda settings: levels.append(settings.log_level))
    assert reloader.get_warning() == ""
    path.write_text("slots: 2\nlog_level: debug\nname: overridden\n")
    assert reloader.get_warning() == "to apply the changed settings (slots), run: coterie restart"
    path.write_text("slots: 1\nlog_level: debug\n")
    assert (reloader.get_warning(), levels) == ("", ["debug"])


def test_invalid_file_keeps_the_settings_and_prevents_a_restart(path):
    reloader = SettingsReloader(path, {})
    path.write_text("slots: many\n")
    assert f"{path}:1" in reloader.get_warning()
    with pytest.raises(UserError, match="slots"):
        reloader.request_restart()
    assert (reloader.current.slots, reloader.restart_requested) == (1, False)
