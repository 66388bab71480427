"""The `metrics`, `dashboard` and `run_links` settings, which configure this machine's HTTP listeners."""

import re
from typing import Annotated, Final

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, model_validator
from pydantic_settings import NoDecode

from coterie.formats.hosts import is_loopback_host
from coterie.settings.settings_fields import AbsolutePath, HostPort, build_map_parser

HOSTS_MAX: Final = 16
URL_CHARS_MAX: Final = 256
SIGN_IN_CALLBACK_PATH: Final = "/sign-in/callback"
_BASE_URL: Final = re.compile(r"https?://[\w.:\[\]-]+(?:/[\w.~%/-]*)?", re.ASCII | re.IGNORECASE)
HostName = Annotated[str, Field(pattern=r"^[A-Za-z0-9.-]{1,253}$")]


def is_loopback(address: str) -> bool:
    """Return whether HOST:PORT is a loopback address."""
    return is_loopback_host(address.rpartition(":")[0].strip("[]"))


class MetricsConfig(BaseModel):
    """The keys of the `metrics` setting. Without `address`, metrics are served only on the control socket.

    `token_file` holds the bearer token for scrapers. By default the daemon generates one in its data directory.
    `certificate` and `key` are PEM files. TLS is required for non-loopback addresses, to protect the token.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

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


def _require_loopback(address: str) -> str:
    if not address or not is_loopback(address):
        raise ValueError(
            f"`{address}` is reachable from other machines: listen on 127.0.0.1 and use `ssh -L` for remote access"
        )
    return address


class DashboardConfig(BaseModel):
    """The keys of the `dashboard` setting. Unless `enabled` is set, it listens only after `coterie dashboard`.

    `hosts` lists the host names under which a local reverse proxy serves the dashboard.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    address: Annotated[HostPort, AfterValidator(_require_loopback)] = "127.0.0.1:7412"
    enabled: bool = False
    hosts: Annotated[tuple[HostName, ...], Field(max_length=HOSTS_MAX)] = ()


DashboardSetting = Annotated[DashboardConfig, NoDecode, BeforeValidator(build_map_parser("{enabled: true}"))]


def _normalize_base_url(url: str) -> str:
    url = url.strip().rstrip("/")
    if url and (len(url) > URL_CHARS_MAX or not _BASE_URL.fullmatch(url)):
        raise ValueError("expected a URL without credentials or a query, such as https://ci.example.org")
    return url


class SignInConfig(BaseModel):
    """An OAuth application on `forge`. A public client of Gitea or Forgejo needs no `client_secret_file`."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    forge: Annotated[str, Field(min_length=1, max_length=URL_CHARS_MAX)]
    client_id: Annotated[str, Field(min_length=1, max_length=URL_CHARS_MAX)]
    client_secret_file: AbsolutePath | None = None


class RunLinksConfig(BaseModel):
    """The keys of the `run_links` setting. Without `url`, this machine serves no links.

    `url` is where browsers reach `address`, usually through a reverse proxy that adds TLS.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    url: Annotated[str, AfterValidator(_normalize_base_url)] = ""
    address: Annotated[HostPort, Field(min_length=1)] = "127.0.0.1:7413"
    sign_in: SignInConfig | None = None

    @model_validator(mode="after")
    def _validate_sign_in(self) -> "RunLinksConfig":
        if self.sign_in is not None and not self.allows_sign_in:
            raise ValueError("`sign_in` needs a `url` without a path, such as https://ci.example.org")
        return self

    @property
    def allows_sign_in(self) -> bool:
        """Other applications at the same origin could use the sessions."""
        return self.url.count("/") == 2


RunLinksSetting = Annotated[
    RunLinksConfig, NoDecode, BeforeValidator(build_map_parser("{url: https://ci.example.org}"))
]
