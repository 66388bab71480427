"""Reads the power source and the CPU usage of the machine's owner."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

POWER_SUPPLY_DIR: Final = Path("/sys/class/power_supply")


def list_batteries(directory: Path = POWER_SUPPLY_DIR) -> list[Path]:
    """Return the batteries that power the machine, excluding those of devices such as a mouse."""
    return [
        supply
        for supply in directory.glob("*")
        if _read_attribute(supply, "type") in ("Battery", "UPS") and _read_attribute(supply, "scope") != "Device"
    ]


def is_portable(directory: Path = POWER_SUPPLY_DIR) -> bool:
    """Return whether the machine has a battery of its own. An uninterruptible power supply is not one."""
    return any(_read_attribute(battery, "type") == "Battery" for battery in list_batteries(directory))


def is_on_battery(directory: Path = POWER_SUPPLY_DIR) -> bool:
    return any(_read_attribute(battery, "status") == "Discharging" for battery in list_batteries(directory))


def _read_attribute(supply: Path, name: str) -> str:
    """Return an attribute of a power supply, or "" if the supply lacks it or was unplugged."""
    try:
        return (supply / name).read_text(encoding="ascii", errors="replace").strip()
    except OSError:
        return ""


@dataclass(frozen=True, slots=True)
class CpuTimes:
    """The clock ticks since boot. `owner` counts user code at normal priority, which excludes jobs: they are niced."""

    owner: int
    total: int

    def compute_owner_percent(self, earlier: "CpuTimes") -> float:
        """Return the owner's share of all CPUs since an earlier reading."""
        return 100 * (self.owner - earlier.owner) / max(1, self.total - earlier.total)


def read_cpu_times(path: Path = Path("/proc/stat")) -> CpuTimes:
    with path.open(encoding="ascii") as file:
        ticks = [int(word) for word in file.readline().split()[1:9]]  # later columns repeat the time of guests
    return CpuTimes(ticks[0], sum(ticks))
