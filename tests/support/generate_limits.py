"""Generates docs/reference/limits.md from the constants that limits.yaml names."""

import re
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import yaml

from support.reference_pages import REFERENCE, format_page, format_table

TARGET = REFERENCE / "limits.md"
LIMITS = Path(__file__).with_name("limits.yaml")
INTRODUCTION = """\
These sizes, counts and intervals are fixed. Sizes and counts are maximums unless their description says otherwise. The
limits that you can change, such as retention, a job's memory and the size of a stored file, are
[settings](settings.md)."""
DURATIONS = {"day": 86_400, "hour": 3600, "minute": 60, "second": 1}
SIZES = {"GiB": 2**30, "MiB": 2**20, "KiB": 2**10, "bytes": 1}
SECONDS_BY_UNIT = {"MS": 0.001, "S": 1, "MINUTES": 60, "DAYS": 86_400}


def generate() -> str:
    blocks = [INTRODUCTION]
    for subject, limits in yaml.safe_load(LIMITS.read_text()).items():
        rows = [
            (text, format_value(re.split("[:.]", name)[-1].upper(), read_constant(name)))
            for name, text in limits.items()
        ]
        blocks += [f"## {subject}", format_table(["Limit", "Value"], rows)]
    return format_page("Numeric limits", "tests/support/limits.yaml", blocks)


def read_constant(name: str) -> Any:
    """Return the value of `module:CONSTANT`, or the default of `module:Dataclass.field`."""
    owner, _, field = name.rpartition(".")
    return getattr(resolve_name(owner)(), field) if ":" in owner else resolve_name(name)


def format_value(name: str, value: float | tuple[float, ...]) -> str:
    """Format the value of a constant in the unit that its name gives. A fraction without a unit is a share."""
    words = name.split("_")
    if isinstance(value, tuple):
        return ", ".join(format_value(name, item) for item in value)
    if name.endswith("_PER_S"):
        return f"{value:g} per second" if value >= 1 else f"{value * 60:g} per minute"
    if "BYTES" in words:
        return scale(value, SIZES)
    if units := SECONDS_BY_UNIT.keys() & words:
        return re.sub(r"^(1 \w+)s$", r"\1", scale(round(value * SECONDS_BY_UNIT[units.pop()], 3), DURATIONS) + "s")
    if "CHARS" in words:
        return f"{value:,} characters"
    return f"{value:.0%}" if 0 < value < 1 else f"{value:,}"


def scale(value: float, units: dict[str, int]) -> str:
    """Use the largest unit that divides the value, or else the smallest."""
    unit = next((unit for unit, size in units.items() if value % size == 0), list(units)[-1])
    return f"{value / units[unit]:,g} {unit}"


if __name__ == "__main__":
    TARGET.write_text(generate())
