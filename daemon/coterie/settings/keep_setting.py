"""The setting `keep`: how long, and in how much room, this machine keeps what runs leave."""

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
    share = _SHARE.fullmatch(text)
    if share is None:
        try:
            size_bytes(text)
        except ValueError:
            raise ValueError(f"must be a share of the disk, like 20%, or a size, like 50GiB, and is `{text}`") from None
    elif int(share[1]) > _PERCENT:
        raise ValueError(f"`{text}` is more than there is")
    return text


Room = Annotated[str, BeforeValidator(str), AfterValidator(_room)]


class KeepKeys(BaseModel):
    """The keys as users write them. None: without a bound; the word `all` stands for both."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    days: Days | None = Field(default=30.0, ge=0.0, le=36_500.0)
    disk: Room | None = "20%"

    def bytes_max(self, room: int) -> int | None:
        """The bound in bytes, where there are `room` bytes that Coterie could have."""
        if self.disk is None:
            return None
        share = _SHARE.fullmatch(self.disk)
        return size_bytes(self.disk) if share is None else room * int(share[1]) // _PERCENT


def _all_or_map(value: object) -> object:
    if value == ALL:
        return KeepKeys(days=None, disk=None)
    return map_like("{days: 30, disk: 20%}, or the word `all`")(value)


KeepSetting = Annotated[KeepKeys, NoDecode, BeforeValidator(_all_or_map)]
