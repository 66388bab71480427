"""The settings for notifications, pings, pull request comments and the metrics endpoint.

Target URLs are secrets. Errors never include them, and listings show only the service.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, Final, Literal, cast

import yaml
from pydantic import (
    BeforeValidator,
    Field,
    PlainSerializer,
    SecretStr,
    model_serializer,
    model_validator,
)
from pydantic_settings import NoDecode

from coterie.features.monitoring.notifications.result_changes import MATCH_ALL, NotificationFilter
from coterie.features.monitoring.notifications.targets import NotificationTarget, parse_target
from coterie.features.monitoring.pings.requests import PLACEHOLDERS, find_unknown_placeholders
from coterie.formats.secret_url import is_http, is_secret_reference, is_url, redact_url
from coterie.settings.model import Live, SettingsModel, Shared
from coterie.settings.settings_fields import AbsolutePath, HostPort, build_map_parser, is_loopback

TARGETS_MAX: Final = 8
SCHEDULES_MAX: Final = 100
URL_EXAMPLE: Final = "expected a value like https://alerts.example.com/hook, env:NAME or file:/a/path"
_URL_SEPARATOR: Final = re.compile(r"\s+|,\s*(?=[a-zA-Z][a-zA-Z0-9+.-]*:)")
"""A comma separates URLs only before a scheme, because URLs may contain commas."""
FORMAT_ERROR: Final = "must be a list of URLs, or of maps like {url: …, secret: …, refs: [refs/heads/main]}"
CommentMode = Literal["auto", "always", "never"]


class TargetConfig(SettingsModel):
    """A notification target. `secret` signs webhook payloads. It and `url` may be env:NAME or file:PATH.

    `scope` restricts notifications to the listed `repositories`, `refs` and `events`.
    """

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


class PingConfig(SettingsModel):
    """The keys of the `pings` setting. `schedules` is keyed by registered workflow name, with `*` as the default."""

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


class MetricsConfig(SettingsModel):
    """The keys of the `metrics` setting. Without `address`, metrics are served only on the control socket.

    `token_file` holds the bearer token for scrapers. By default the daemon generates one in its data directory.
    `certificate` and `key` are PEM files. TLS is required for non-loopback addresses, to protect the token.
    """

    address: HostPort = ""
    token_file: AbsolutePath | None = None
    certificate: AbsolutePath | None = None
    key: AbsolutePath | None = None

    @model_validator(mode="after")
    def _validate_listener(self) -> "MetricsConfig":
        if (self.certificate is None) != (self.key is None):
            raise ValueError("`certificate` and `key` must be set together; both are PEM files")
        if not self.address:
            if self.certificate or self.token_file:
                raise ValueError("`address` is required, for example 127.0.0.1:9411")
        elif self.certificate is None and not is_loopback(self.address):
            raise ValueError(
                f"`{self.address}` is reachable from other machines: set `certificate` and `key` for TLS, or "
                "listen on 127.0.0.1"
            )
        return self


MetricsSetting = Annotated[MetricsConfig, NoDecode, BeforeValidator(build_map_parser("{address: '127.0.0.1:9411'}"))]


class MonitoringSettings(SettingsModel):
    """The settings of this feature."""

    metrics: MetricsSetting = MetricsConfig()
    """TCP endpoint for Prometheus, which cannot scrape Unix sockets (docs/operation/service.md). Disabled unless
    `address` is set.
      address: 127.0.0.1:9411                  # metrics are served at /metrics
      token_file: /etc/coterie/metrics.token   # token that Prometheus must send. Default: a generated metrics.token in
                                               # data_dir
      certificate: /etc/coterie/tls.pem        # TLS certificate and key in PEM format. Both are required if other
      key: /etc/coterie/tls.key                # machines can reach the address"""

    pull_request_comments: Annotated[CommentMode, Live.NOW] = "auto"
    """Whether to show the failing log lines of a pull request in one comment: `always`, `never`, or `auto`, which
    comments only on private repositories, and only if no machine serves run links."""

    notify: Annotated[NotifySetting, Live.NOW, Shared()] = ()
    """Targets to notify when a previously successful workflow fails, and when it succeeds again
    (docs/guides/notifications.md). Webhooks are built in. Chat, phone and email targets require the Python package
    Apprise. The URLs are treated as secrets, and are shown only in abbreviated form.
      - https://alerts.example.com/hook       # receives a JSON document
      - env:SLACK_URL                         # read the URL from this environment variable of the daemon
      - file:/etc/coterie/phone               # read the URL, such as ntfy://ntfy.example.com/on-call, from this file
      - {url: "https://…", secret: "…"}       # sign requests like GitHub webhooks; env: and file: also work here
      - {url: "slack://…", refs: [refs/heads/main], events: [schedule, push]}  # only matching runs; also `repositories`
    """

    pings: Annotated[PingSetting, Live.NOW, Shared()] = PingConfig()
    """Dead man's switch: pings to an external monitoring service, which raises an alert when the pings stop
    (docs/guides/notifications.md). The URLs are treated as secrets, and can be given as env:NAME or file:PATH.
      coterie: https://hc-ping.com/UUID           # pinged every minute, by one machine for the whole coterie
      schedules:                                  # pinged when a registered workflow starts, succeeds or fails
        nightly: https://hc-ping.com/UUID         # the key is the name that `coterie workflow registered` shows
        "*": https://hc-ping.com/KEY/{workflow}   # all other workflows"""

    def find_suspicious_values(self) -> Iterator[str]:
        for target in self.notify:
            for ref in target.scope.refs:
                if not ref.startswith(("refs/", "*", "!")):
                    yield f"`refs: {ref}` in `notify` matches nothing; write the full ref, as in refs/heads/{ref}"
