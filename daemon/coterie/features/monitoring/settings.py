"""The `notify` and `pings` settings: targets for failure notifications and for heartbeat pings.

Target URLs are secrets. Errors never include them, and listings show only the service.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Annotated, Final, cast

import yaml
from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, PlainSerializer, SecretStr, model_serializer
from pydantic_settings import NoDecode

from coterie.features.monitoring.notifications.result_changes import MATCH_ALL, NotificationFilter
from coterie.features.monitoring.notifications.targets import NotificationTarget, parse_target
from coterie.features.monitoring.pings.requests import PLACEHOLDERS, find_unknown_placeholders
from coterie.formats.secret_url import is_http, is_secret_reference, is_url, redact_url
from coterie.settings.settings_fields import build_map_parser

TARGETS_MAX: Final = 8
SCHEDULES_MAX: Final = 100
URL_EXAMPLE: Final = "expected a value like https://alerts.example.com/hook, env:NAME or file:/a/path"
_URL_SEPARATOR: Final = re.compile(r"\s+|,\s*(?=[a-zA-Z][a-zA-Z0-9+.-]*:)")
"""A comma separates URLs only before a scheme, because URLs may contain commas."""
FORMAT_ERROR: Final = "must be a list of URLs, or of maps like {url: …, secret: …, refs: [refs/heads/main]}"


class TargetConfig(BaseModel):
    """A notification target. `secret` signs webhook payloads. It and `url` may be env:NAME or file:PATH.

    `scope` restricts notifications to the listed `repositories`, `refs` and `events`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    url: SecretStr
    secret: SecretStr = SecretStr("")
    scope: NotificationFilter = MATCH_ALL

    @model_serializer
    def _serialize_redacted(self) -> str:
        filters = [f"{key}: {' '.join(names)}" for key, names in self.scope._asdict().items() if names]
        details = "; ".join([*(["signed"] if self.secret else []), *filters])
        return redact_url(self.url.get_secret_value()) + (f" ({details})" if details else "")

    def to_target(self) -> NotificationTarget:
        """Resolve the URL and secret into a target."""
        return parse_target(self.url.get_secret_value(), self.secret.get_secret_value(), self.scope)


def _parse_url(value: object) -> SecretStr:
    """Parse a URL, or a reference to the variable or file that contains it."""
    if isinstance(value, SecretStr):
        return value
    if not isinstance(value, str) or not (is_secret_reference(value) or is_url(value)):
        raise ValueError(f"invalid URL: {URL_EXAMPLE}")
    return SecretStr(value)


def _parse_target(value: object) -> TargetConfig:
    if isinstance(value, TargetConfig):
        return value
    entries = dict(cast("Mapping[object, object]", value if isinstance(value, Mapping) else {"url": value}))
    url, secret = _parse_url(entries.pop("url", None)), entries.pop("secret", "")
    if not entries.keys() <= set(NotificationFilter._fields) or not isinstance(secret, str):
        raise ValueError(FORMAT_ERROR)
    scope = NotificationFilter(*(_parse_names(entries.get(key, ())) for key in NotificationFilter._fields))
    return TargetConfig(url=url, secret=SecretStr(secret), scope=scope)


def _parse_names(value: object) -> tuple[str, ...]:
    """Parse a list of names or a single name."""
    names = cast("Sequence[object]", value) if isinstance(value, list | tuple) else (value,)
    if not all(isinstance(name, str) and name for name in names):
        raise ValueError(FORMAT_ERROR)
    return cast("tuple[str, ...]", tuple(names))


def _parse_targets(value: object) -> object:
    """Parse a list of targets, a single URL, or a YAML list from an environment variable."""
    if isinstance(value, str):
        try:
            value = (
                yaml.safe_load(value) if value.lstrip().startswith(("[", "{")) else _URL_SEPARATOR.split(value.strip())
            )
        except yaml.YAMLError:
            raise ValueError(FORMAT_ERROR) from None
    items = cast("Sequence[object]", value) if isinstance(value, list | tuple) else [value]
    if len(items) > TARGETS_MAX:
        raise ValueError(f"has {len(items)} targets; the maximum is {TARGETS_MAX}")
    return tuple(map(_parse_target, items))


def _parse_ping_url(value: object) -> SecretStr:
    address = _parse_url(value)
    if not is_http(text := address.get_secret_value()) and not is_secret_reference(text):
        raise ValueError("a ping URL must start with https:// or http://")
    if find_unknown_placeholders(text):
        raise ValueError(
            f"unknown placeholder {{{find_unknown_placeholders(text)[0]}}}; valid placeholders are "
            f"{', '.join(PLACEHOLDERS)}"
        )
    return address


def _validate_schedules(value: object) -> object:
    if not isinstance(value, Mapping) or len(cast("Mapping[object, object]", value)) > SCHEDULES_MAX:
        raise ValueError(f"must be a map of at most {SCHEDULES_MAX} names to URLs, like {{nightly: https://…}}")
    return cast("object", value)


PingUrl = Annotated[
    SecretStr, BeforeValidator(_parse_ping_url), PlainSerializer(lambda url: redact_url(url.get_secret_value()))
]


class PingConfig(BaseModel):
    """The keys of the `pings` setting. `schedules` is keyed by registered workflow name, with `*` as the default."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    coterie: PingUrl | None = None
    schedules: Annotated[dict[str, PingUrl], BeforeValidator(_validate_schedules)] = Field(
        default_factory=dict[str, SecretStr]
    )

    def resolve_coterie_target(self) -> NotificationTarget | None:
        """Return the target for the coterie's heartbeat pings, if there is one."""
        return None if self.coterie is None else parse_target(self.coterie.get_secret_value())

    def resolve_schedule_targets(self) -> Mapping[str, NotificationTarget]:
        """Return the ping targets by schedule name."""
        return {name: parse_target(url.get_secret_value()) for name, url in self.schedules.items()}


PingSetting = Annotated[PingConfig, NoDecode, BeforeValidator(build_map_parser("{coterie: https://…}"))]
NotifySetting = Annotated[tuple[TargetConfig, ...], NoDecode, BeforeValidator(_parse_targets)]
