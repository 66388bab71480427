"""Tests for applying changes in the settings file to a running daemon."""

import pytest
import trio
import trio.testing

from coterie.settings.model import Live, list_marked
from coterie.settings.reloader import SettingsReloader
from coterie.settings.settings import get_settings_model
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
    path.write_text("lease_s: 2\nlog_level: debug\nname: overridden\n")
    assert reloader.get_warning() == "to apply the changed settings (lease_s), run: coterie restart"
    path.write_text("slots: 1\nlog_level: debug\n")
    assert (reloader.get_warning(), levels) == ("", ["debug"])


def test_current_settings_omit_the_changes_that_need_a_restart(path):
    reloader = SettingsReloader(path, {})
    path.write_text("lease_s: 2\npolicy: {pinned: true}\n")
    assert reloader.get_status().restart_needed == ("lease_s",)
    assert (reloader.current.lease_s, reloader.current.policy.pinned) == (12, True)
    path.write_text("slots: 1\npolicy: {allow: [acme/app]}\n")
    assert reloader.get_status().restart_needed == ("policy.allow",)


def test_a_removed_blob_reader_needs_a_restart(path):
    """The network checks the readers with which it started."""
    path.write_text("blob_readers: [anyone]\n")
    reloader = SettingsReloader(path, {})
    path.write_text("slots: 1\n")
    assert reloader.get_status().restart_needed == ("blob_readers",)


def test_settings_that_were_live_in_release_0_4_are_still_live():
    released = """
        action_cache action_credentials action_lock_ignore_unknown action_mirrors action_mirrors_public action_overrides
        action_url cache_bytes_max container_credentials job_cpus job_disk job_env job_files job_graphics
        job_memory job_mirror_credentials job_processes keep labels log_bytes_max log_format log_level machine_cpus
        machine_memory notify pause pings policy pull_request_comments skip_actions skip_other_platforms slots
        stands_in_for untrusted_reaches
    """
    assert set(released.split()) <= set(list_marked(get_settings_model(), *Live))


def test_cannot_subscribe_to_a_setting_that_needs_a_restart(path):
    with pytest.raises(ValueError, match=r"not declared as live: lease_s$"):
        SettingsReloader(path, {}).subscribe(("slots", "lease_s"), pytest.fail)


def test_unlimited_retention_needs_a_restart(path):
    reloader, retaining = SettingsReloader(path, {}), SettingsReloader(path, {})
    retaining.require_restart("keep")
    for text, pending in (("keep: {days: 7}", ()), ("keep: all", ("keep.days",))):
        path.write_text(text)
        assert reloader.get_status().restart_needed == pending
        assert (retaining.get_status().restart_needed, retaining.current.keep.days) == (("keep",), 30)


def test_turning_off_ipv6_needs_a_restart(path):
    reloader = SettingsReloader(path, {})
    path.write_text("slots: 1\nlisten: [/ip4/0.0.0.0/tcp/7411]\n")
    assert reloader.get_status().restart_needed == ("listen",)


def test_failed_check_keeps_all_settings(path):
    def check(settings):
        if settings.slots > 1:
            raise UserError("too many slots")

    reloader = SettingsReloader(path, {})
    reloader.subscribe(("slots", "log_level"), pytest.fail)
    reloader.add_check(check)
    path.write_text("slots: 2\nlog_level: debug\n")
    assert (reloader.get_status().error, reloader.current.log_level) == ("too many slots", "info")


async def test_work_runs_again_with_changed_settings(path):
    reloader, slots = SettingsReloader(path, {}), []

    async def work(settings):
        slots.append(settings.slots)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(reloader.rerun_on_change(("slots",), work))
        for text in ("slots: 1\nlease_s: 9\n", "slots: 3\n", "slots: 3\nlease_s: 20\n"):
            path.write_text(text)
            reloader.refresh()
            await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert slots == [1, 3]


def test_invalid_file_keeps_the_settings_and_prevents_a_restart(path):
    reloader = SettingsReloader(path, {})
    path.write_text("slots: many\n")
    assert f"{path}:1" in reloader.get_warning()
    with pytest.raises(UserError, match="slots"):
        reloader.request_restart()
    assert (reloader.current.slots, reloader.restart_requested) == (1, False)
