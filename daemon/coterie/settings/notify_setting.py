"""The settings `notify` and `pings`: who hears when workflows fail, and which services wait for signs of life.

Addresses are secrets: no error shows one, and no list more than its service.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Annotated, Final, cast

import yaml
from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, PlainSerializer, SecretStr, model_serializer
from pydantic_settings import NoDecode

from coterie.formats.secret_url import is_address, is_http, shortened, stands_elsewhere
from coterie.monitoring.notifications.result_changes import EVERYTHING, Scope
from coterie.monitoring.notifications.targets import Target, read_target
from coterie.monitoring.pings.requests import PLACES, unknown_places
from coterie.settings.settings_fields import map_like

TARGETS_MAX: Final = 8
SCHEDULES_MAX: Final = 100
EXAMPLE: Final = "write it like https://alerts.example.com/hook, env:NAME or file:/a/path"
_BETWEEN: Final = re.compile(r"\s+|,\s*(?=[a-zA-Z][a-zA-Z0-9+.-]*:)")
"""Addresses may have commas of their own."""
FORM: Final = "must be a list of addresses, or of maps like {url: …, secret: …, refs: [refs/heads/main]}"


class TargetKeys(BaseModel):
    """One target. `secret` signs what a webhook gets; both may be env:NAME or file:PATH.

    `scope` has the keys `repositories`, `refs` and `events`, which leave out all others.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    url: SecretStr
    secret: SecretStr = SecretStr("")
    scope: Scope = EVERYTHING

    @model_serializer
    def _in_short(self) -> str:
        wanted = [f"{key}: {' '.join(names)}" for key, names in self.scope._asdict().items() if names]
        about = "; ".join([*(["signed"] if self.secret else []), *wanted])
        return shortened(self.url.get_secret_value()) + (f" ({about})" if about else "")

    def target(self) -> Target:
        """The target, for the part that sends messages there."""
        return read_target(self.url.get_secret_value(), self.secret.get_secret_value(), self.scope)


def _address(value: object) -> SecretStr:
    """An address, or the name of the variable or file that has it."""
    if isinstance(value, SecretStr):
        return value
    if not isinstance(value, str) or not (stands_elsewhere(value) or is_address(value)):
        raise ValueError(f"there is no address: {EXAMPLE}")
    return SecretStr(value)


def _as_target(value: object) -> TargetKeys:
    if isinstance(value, TargetKeys):
        return value
    given = dict(cast("Mapping[object, object]", value if isinstance(value, Mapping) else {"url": value}))
    url, secret = _address(given.pop("url", None)), given.pop("secret", "")
    if not given.keys() <= set(Scope._fields) or not isinstance(secret, str):
        raise ValueError(FORM)
    scope = Scope(*(_names(given.get(key, ())) for key in Scope._fields))
    return TargetKeys(url=url, secret=SecretStr(secret), scope=scope)


def _names(value: object) -> tuple[str, ...]:
    """A list of names, or one alone."""
    names = cast("Sequence[object]", value) if isinstance(value, list | tuple) else (value,)
    if not all(isinstance(name, str) and name for name in names):
        raise ValueError(FORM)
    return cast("tuple[str, ...]", tuple(names))


def _as_targets(value: object) -> object:
    """Takes a single address too, and in the environment a list in YAML."""
    if isinstance(value, str):
        try:
            value = yaml.safe_load(value) if value.lstrip().startswith(("[", "{")) else _BETWEEN.split(value.strip())
        except yaml.YAMLError:
            raise ValueError(FORM) from None
    items = cast("Sequence[object]", value) if isinstance(value, list | tuple) else [value]
    if len(items) > TARGETS_MAX:
        raise ValueError(f"has {len(items)} targets, and {TARGETS_MAX} are the most")
    return tuple(map(_as_target, items))


def _pinged(value: object) -> SecretStr:
    address = _address(value)
    if not is_http(text := address.get_secret_value()) and not stands_elsewhere(text):
        raise ValueError("a ping is a request: its address begins with https:// or http://")
    if unknown_places(text):
        raise ValueError(f"there is no {{{unknown_places(text)[0]}}}: places are {', '.join(PLACES)}")
    return address


def _as_schedules(value: object) -> object:
    if not isinstance(value, Mapping) or len(cast("Mapping[object, object]", value)) > SCHEDULES_MAX:
        raise ValueError(f"must be a map of names and addresses, {SCHEDULES_MAX} at most, like {{nightly: https://…}}")
    return cast("object", value)


Pinged = Annotated[SecretStr, BeforeValidator(_pinged), PlainSerializer(lambda url: shortened(url.get_secret_value()))]


class PingKeys(BaseModel):
    """The keys as users write them. `schedules` has the names of registered workflows, and `*` for all others."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    coterie: Pinged | None = None
    schedules: Annotated[dict[str, Pinged], BeforeValidator(_as_schedules)] = Field(
        default_factory=dict[str, SecretStr]
    )

    def coterie_target(self) -> Target | None:
        """The address for the coterie, for the part that pings it."""
        return None if self.coterie is None else read_target(self.coterie.get_secret_value())

    def schedule_targets(self) -> Mapping[str, Target]:
        """The addresses for schedules."""
        return {name: read_target(url.get_secret_value()) for name, url in self.schedules.items()}


PingSetting = Annotated[PingKeys, NoDecode, BeforeValidator(map_like("{coterie: https://…}"))]
NotifySetting = Annotated[tuple[TargetKeys, ...], NoDecode, BeforeValidator(_as_targets)]
