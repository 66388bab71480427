"""The `dashboard` setting."""

from typing import Annotated, Final

from pydantic import AfterValidator, BeforeValidator, Field
from pydantic_settings import NoDecode

from coterie.settings.model import SettingsModel
from coterie.settings.settings_fields import HostPort, build_map_parser, is_loopback

HOSTS_MAX: Final = 16
HostName = Annotated[str, Field(pattern=r"^[A-Za-z0-9.-]{1,253}$")]


def _require_loopback(address: str) -> str:
    if not address or not is_loopback(address):
        raise ValueError(
            f"`{address}` is reachable from other machines: listen on 127.0.0.1 and use `ssh -L` for remote access"
        )
    return address


class DashboardConfig(SettingsModel):
    """The keys of the `dashboard` setting. Unless `enabled` is set, it listens only after `coterie dashboard`.

    `hosts` lists the host names under which a local reverse proxy serves the dashboard.
    """

    address: Annotated[HostPort, AfterValidator(_require_loopback)] = "127.0.0.1:7412"
    enabled: bool = False
    hosts: Annotated[tuple[HostName, ...], Field(max_length=HOSTS_MAX)] = ()


DashboardSetting = Annotated[DashboardConfig, NoDecode, BeforeValidator(build_map_parser("{enabled: true}"))]


class DashboardSettings(SettingsModel):
    """The settings of this feature."""

    dashboard: DashboardSetting = DashboardConfig()
    """The web dashboard of `coterie dashboard` (docs/guides/dashboard.md). Only users of this machine can reach it.
      address: 127.0.0.1:7412   # if the port is in use, any free port is selected
      enabled: true             # serve the dashboard from startup. Default: only after `coterie dashboard` has been run
      hosts: [ci.example.com]   # hostnames under which a reverse proxy on this machine forwards requests to the
                                # dashboard"""
