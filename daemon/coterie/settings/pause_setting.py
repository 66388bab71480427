"""The `pause` setting: the conditions under which a machine takes no new jobs."""

import re
from datetime import time
from typing import Annotated, Final

from pydantic import BeforeValidator, Field
from pydantic_settings import NoDecode

from coterie.settings.model import SettingsModel
from coterie.settings.settings_fields import Integer, build_map_parser

_TIME: Final = r"\s*([01]?\d|2[0-3]|24(?=:00)):([0-5]\d)\s*"
_HOURS: Final = re.compile(rf"{_TIME}[-\N{{EN DASH}}]{_TIME}", re.ASCII)


def _normalize_hours(value: object) -> str:
    match = _HOURS.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        raise ValueError("expected a range of local times, such as 19:00-07:00")
    start, end = (f"{int(match[group]) % 24:02}:{match[group + 1]}" for group in (1, 3))
    if start == end:
        raise ValueError("the start and the end must differ; to take jobs all day, remove this key")
    return f"{start}-{end}"


class PauseConfig(SettingsModel):
    """The keys of the `pause` setting."""

    on_battery: bool = False
    """Pause while the machine runs on battery."""
    above_cpu_percent: Annotated[Integer, Field(ge=1, le=99)] | None = None
    """Pause while programs other than jobs use more than this percentage of all CPUs, such as 50."""
    outside_hours: Annotated[str, BeforeValidator(_normalize_hours)] | None = None
    """Pause outside this range of local times, such as 19:00-07:00."""

    def find_reason(self, local_time: time, *, on_battery: bool, owner_cpu_percent: float) -> str:
        """Return why the machine takes no new jobs under these conditions, or "" if it takes them."""
        if self.on_battery and on_battery:
            return "on battery"
        if self.outside_hours is not None:
            start, end = map(time.fromisoformat, self.outside_hours.split("-"))
            if not (start <= local_time < end if start < end else not end <= local_time < start):
                return f"outside {self.outside_hours}"
        if self.above_cpu_percent is not None and owner_cpu_percent > self.above_cpu_percent:
            return f"owner's CPU usage above {self.above_cpu_percent}%"
        return ""


PauseSetting = Annotated[PauseConfig, NoDecode, BeforeValidator(build_map_parser("{on_battery: true}"))]
