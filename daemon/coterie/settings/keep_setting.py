"""The `keep` setting: how long this machine retains run data, and how much disk space it may use."""

import re
from fractions import Fraction
from typing import Annotated, Final

from pydantic import AfterValidator, BeforeValidator, Field
from pydantic_settings import NoDecode

from coterie.formats.quantities import parse_size_bytes
from coterie.settings.model import SettingsModel
from coterie.settings.settings_fields import Days, build_map_parser

ALL: Final = "all"
_PERCENTAGE: Final = re.compile(r"(\d{1,3}(?:\.\d+)?)\s*%")
_PERCENT: Final = 100


def _validate_quota(text: str) -> str:
    percentage = _PERCENTAGE.fullmatch(text)
    if percentage is None:
        try:
            parse_size_bytes(text)
        except ValueError:
            raise ValueError(
                f"must be a percentage of the disk, like 20%, or a size, like 50GiB; got `{text}`"
            ) from None
    elif float(percentage[1]) > _PERCENT:
        raise ValueError(f"`{text}` exceeds 100%")
    return text


DiskQuota = Annotated[str, BeforeValidator(str), AfterValidator(_validate_quota)]


class KeepConfig(SettingsModel):
    """The keys of the `keep` setting. None means no limit, and `keep: all` sets both to None."""

    days: Days | None = Field(default=30.0, ge=0.0, le=36_500.0)
    disk: DiskQuota | None = "20%"

    def bytes_max(self, available_bytes: int) -> int | None:
        """Return the limit in bytes. A percentage is relative to `available_bytes`."""
        if self.disk is None:
            return None
        percentage = _PERCENTAGE.fullmatch(self.disk)
        if percentage is None:
            return parse_size_bytes(self.disk)
        return available_bytes * Fraction(percentage[1]) // _PERCENT


def _parse_keep(value: object) -> object:
    if value == ALL:
        return KeepConfig(days=None, disk=None)
    return build_map_parser("{days: 30, disk: 20%}, or `all`")(value)


KeepSetting = Annotated[KeepConfig, NoDecode, BeforeValidator(_parse_keep)]
