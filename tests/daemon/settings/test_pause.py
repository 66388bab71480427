"""Tests the `pause` setting and the readings that it depends on."""

from datetime import time
from pathlib import Path

import pytest
from pydantic import ValidationError

from coterie.settings.pause_setting import PauseConfig
from coterie.system.owner_activity import is_on_battery, read_cpu_times


def test_pause_is_off_by_default() -> None:
    assert PauseConfig().find_reason(time(12), on_battery=True, owner_cpu_percent=100) == ""


def test_battery_and_owner_activity_pause_the_machine() -> None:
    pause = PauseConfig(on_battery=True, above_cpu_percent=50)
    assert pause.find_reason(time(12), on_battery=True, owner_cpu_percent=0) == "on battery"
    assert pause.find_reason(time(12), on_battery=False, owner_cpu_percent=51) == "owner's CPU usage above 50%"
    assert pause.find_reason(time(12), on_battery=False, owner_cpu_percent=50) == ""


@pytest.mark.parametrize(
    ("hours", "active"), [("9:00 - 12:00", [9, 10, 11]), ("22:00-02:00", [0, 1, 22, 23]), ("22:00-24:00", [22, 23])]
)
def test_machine_takes_jobs_only_within_its_hours(hours: str, active: list[int]) -> None:
    pause = PauseConfig(outside_hours=hours)
    reasons = [pause.find_reason(time(hour), on_battery=False, owner_cpu_percent=0) for hour in range(24)]
    assert [hour for hour, reason in enumerate(reasons) if not reason] == active


@pytest.mark.parametrize("hours", ["evenings", "25:00-07:00", "07:00-07:00"])
def test_invalid_hours_are_rejected(hours: str) -> None:
    with pytest.raises(ValidationError):
        PauseConfig(outside_hours=hours)


@pytest.mark.parametrize(("scope", "expected"), [("System", True), ("Device", False)])
def test_only_the_system_battery_counts(tmp_path: Path, scope: str, expected: bool) -> None:
    (tmp_path / "BAT0").mkdir()
    for name, value in {"type": "Battery", "status": "Discharging", "scope": scope}.items():
        (tmp_path / "BAT0" / name).write_text(f"{value}\n")
    assert is_on_battery(tmp_path) is expected


def test_niced_jobs_do_not_count_as_owner_activity(tmp_path: Path) -> None:
    (tmp_path / "before").write_text("cpu  100 100 0 100 0 0 0 0 0 0\n")
    (tmp_path / "after").write_text("cpu  110 180 0 110 0 0 0 0 0 0\n")
    assert read_cpu_times(tmp_path / "after").compute_owner_percent(read_cpu_times(tmp_path / "before")) == 10
