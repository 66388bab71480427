"""The `keep` setting: how long this machine retains run data, and how much disk space it may use."""

import re
from typing import Annotated, Final

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field
from pydantic_settings import NoDecode

from coterie.formats.quantities import size_bytes
from coterie.settings.settings_fields import Days, map_like

ALL: Final = "all"
_SHARE: Final = re.compile(r"(\d{1,3})\s*%")
_PERCENT: Final = 100


def _room(text: str) -> str:
    percentage = _SHARE.fullmatch(text)
    if percentage is None:
        try:
            size_bytes(text)
        except ValueError:
            raise ValueError(
                f"must be a percentage of the disk, like 20%, or a size, like 50GiB; got `{text}`"
            ) from None
    elif int(percentage[1]) > _PERCENT:
        raise ValueError(f"`{text}` exceeds 100%")
    return text


Room = Annotated[str, BeforeValidator(str), AfterValidator(_room)]


class KeepKeys(BaseModel):
    """The keys of the `keep` setting. None means no limit, and `keep: all` sets both to None."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    days: Days | None = Field(default=30.0, ge=0.0, le=36_500.0)
    disk: Room | None = "20%"

    def bytes_max(self, available_bytes: int) -> int | None:
        """Return the limit in bytes. A percentage is relative to `available_bytes`."""
        if self.disk is None:
            return None
        percentage = _SHARE.fullmatch(self.disk)
        return size_bytes(self.disk) if percentage is None else available_bytes * int(percentage[1]) // _PERCENT


def _all_or_map(value: object) -> object:
    if value == ALL:
        return KeepKeys(days=None, disk=None)
    return map_like("{days: 30, disk: 20%}, or `all`")(value)


KeepSetting = Annotated[KeepKeys, NoDecode, BeforeValidator(_all_or_map)]
