"""The `notify` and `pings` settings: targets for failure notifications and for heartbeat pings.

Target URLs are secrets. Errors never include them, and listings show only the service.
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
EXAMPLE: Final = "expected a value like https://alerts.example.com/hook, env:NAME or file:/a/path"
_BETWEEN: Final = re.compile(r"\s+|,\s*(?=[a-zA-Z][a-zA-Z0-9+.-]*:)")
"""A comma separates URLs only before a scheme, because URLs may contain commas."""
FORM: Final = "must be a list of URLs, or of maps like {url: …, secret: …, refs: [refs/heads/main]}"


class TargetKeys(BaseModel):
    """A notification target. `secret` signs webhook payloads. It and `url` may be env:NAME or file:PATH.

    `scope` restricts notifications to the listed `repositories`, `refs` and `events`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    url: SecretStr
    secret: SecretStr = SecretStr("")
    scope: Scope = EVERYTHING

    @model_serializer
    def _in_short(self) -> str:
        filters = [f"{key}: {' '.join(names)}" for key, names in self.scope._asdict().items() if names]
        details = "; ".join([*(["signed"] if self.secret else []), *filters])
        return shortened(self.url.get_secret_value()) + (f" ({details})" if details else "")

    def target(self) -> Target:
        """Resolve the URL and secret into a target."""
        return read_target(self.url.get_secret_value(), self.secret.get_secret_value(), self.scope)


def _address(value: object) -> SecretStr:
    """Parse a URL, or a reference to the variable or file that contains it."""
    if isinstance(value, SecretStr):
        return value
    if not isinstance(value, str) or not (stands_elsewhere(value) or is_address(value)):
        raise ValueError(f"invalid URL: {EXAMPLE}")
    return SecretStr(value)


def _as_target(value: object) -> TargetKeys:
    if isinstance(value, TargetKeys):
        return value
    entries = dict(cast("Mapping[object, object]", value if isinstance(value, Mapping) else {"url": value}))
    url, secret = _address(entries.pop("url", None)), entries.pop("secret", "")
    if not entries.keys() <= set(Scope._fields) or not isinstance(secret, str):
        raise ValueError(FORM)
    scope = Scope(*(_names(entries.get(key, ())) for key in Scope._fields))
    return TargetKeys(url=url, secret=SecretStr(secret), scope=scope)


def _names(value: object) -> tuple[str, ...]:
    """Parse a list of names or a single name."""
    names = cast("Sequence[object]", value) if isinstance(value, list | tuple) else (value,)
    if not all(isinstance(name, str) and name for name in names):
        raise ValueError(FORM)
    return cast("tuple[str, ...]", tuple(names))


def _as_targets(value: object) -> object:
    """Parse a list of targets, a single URL, or a YAML list from an environment variable."""
    if isinstance(value, str):
        try:
            value = yaml.safe_load(value) if value.lstrip().startswith(("[", "{")) else _BETWEEN.split(value.strip())
        except yaml.YAMLError:
            raise ValueError(FORM) from None
    items = cast("Sequence[object]", value) if isinstance(value, list | tuple) else [value]
    if len(items) > TARGETS_MAX:
        raise ValueError(f"has {len(items)} targets; the maximum is {TARGETS_MAX}")
    return tuple(map(_as_target, items))


def _pinged(value: object) -> SecretStr:
    address = _address(value)
    if not is_http(text := address.get_secret_value()) and not stands_elsewhere(text):
        raise ValueError("a ping URL must start with https:// or http://")
    if unknown_places(text):
        raise ValueError(
            f"unknown placeholder {{{unknown_places(text)[0]}}}; valid placeholders are {', '.join(PLACES)}"
        )
    return address


def _as_schedules(value: object) -> object:
    if not isinstance(value, Mapping) or len(cast("Mapping[object, object]", value)) > SCHEDULES_MAX:
        raise ValueError(f"must be a map of at most {SCHEDULES_MAX} names to URLs, like {{nightly: https://…}}")
    return cast("object", value)


Pinged = Annotated[SecretStr, BeforeValidator(_pinged), PlainSerializer(lambda url: shortened(url.get_secret_value()))]


class PingKeys(BaseModel):
    """The keys of the `pings` setting. `schedules` is keyed by registered workflow name, with `*` as the default."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    coterie: Pinged | None = None
    schedules: Annotated[dict[str, Pinged], BeforeValidator(_as_schedules)] = Field(
        default_factory=dict[str, SecretStr]
    )

    def coterie_target(self) -> Target | None:
        """Return the target for the coterie's heartbeat pings, if there is one."""
        return None if self.coterie is None else read_target(self.coterie.get_secret_value())

    def schedule_targets(self) -> Mapping[str, Target]:
        """Return the ping targets by schedule name."""
        return {name: read_target(url.get_secret_value()) for name, url in self.schedules.items()}


PingSetting = Annotated[PingKeys, NoDecode, BeforeValidator(map_like("{coterie: https://…}"))]
NotifySetting = Annotated[tuple[TargetKeys, ...], NoDecode, BeforeValidator(_as_targets)]
