"""The keys of the `run_links` setting that configure the web server and sign-in."""

from typing import Annotated

from pydantic import Field, model_validator

from coterie.settings.model import SettingsModel, Shared
from coterie.settings.run_links_setting import URL_CHARS_MAX, RunLinksConfig
from coterie.settings.settings_fields import AbsolutePath, HiddenText, HostPort


class SignInConfig(SettingsModel):
    """An OAuth application on `forge`. A public client of Gitea or Forgejo needs no secret."""

    forge: Annotated[str, Field(min_length=1, max_length=URL_CHARS_MAX)]
    client_id: Annotated[str, Field(min_length=1, max_length=URL_CHARS_MAX)]
    client_secret: HiddenText = ""
    client_secret_file: AbsolutePath | None = None


class WebServerConfig(RunLinksConfig):
    """Browsers reach `address` at `url`, usually through a reverse proxy that adds TLS."""

    address: Annotated[HostPort, Field(min_length=1)] = "127.0.0.1:7413"
    sign_in: Annotated[SignInConfig | None, Shared()] = None

    @model_validator(mode="after")
    def _validate_sign_in(self) -> "WebServerConfig":
        if self.sign_in is not None and not self.allows_sign_in:
            raise ValueError("`sign_in` needs a `url` without a path, such as https://ci.example.org")
        return self


class PeopleSettings(SettingsModel):
    """The settings of this feature."""

    run_links: WebServerConfig = WebServerConfig()
    """
      address: 127.0.0.1:7413      # where this machine listens, with plain HTTP
      sign_in:                     # lets people sign in at `url` with an OAuth application (docs/guides/sign-in.md)
        forge: https://git.example.org
        client_id: 0f1e2d3c
        client_secret_file: /var/lib/coterie/oauth-secret   # or `client_secret`, with the secret itself
    """
