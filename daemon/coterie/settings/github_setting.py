"""The `github` setting: the repositories on GitHub, Gitea and Forgejo that this machine polls."""

import os
from typing import Annotated, Final

from pydantic import AfterValidator, BeforeValidator, Field, model_validator
from pydantic_settings import NoDecode

from coterie.forge.hosts import parse_host, parse_owner
from coterie.settings.model import LOCAL_RUNS, SettingsModel
from coterie.settings.settings_fields import AbsolutePath, HostPort, Seconds, build_map_parser
from coterie_protocols.errors import UserError

OWNERS_MAX: Final = 64


def _validate_owner(text: str) -> str:
    try:
        parse_owner(text, os.environ)
    except UserError as error:
        raise ValueError(f"{error.message}; {error.hint}") from None
    return text


def _normalize_host(text: str) -> str:
    try:
        return parse_host(text, os.environ).web if text else ""
    except UserError as error:
        raise ValueError(f"{error.message}; specify a host such as github.com or https://git.example.org") from None


def _coerce_to_string(value: object) -> object:
    return str(value) if isinstance(value, int) and not isinstance(value, bool) else value


def _coerce_to_list(value: object) -> object:
    return [value] if isinstance(value, str) else value


Owners = Annotated[tuple[Annotated[str, AfterValidator(_validate_owner)], ...], BeforeValidator(_coerce_to_list)]


class GitHubConfig(SettingsModel):
    """The keys of the `github` setting. Without `owners`, nothing is polled.

    `webhook` is a local address that receives signed webhook deliveries, which trigger an early poll. With `report`,
    results are reported on commits, as checks with annotations if a GitHub App key is set.
    """

    owners: Owners = Field(default=(), max_length=OWNERS_MAX)
    interval_s: Seconds = Field(default=60.0, ge=0.1, le=86_400.0)
    webhook: HostPort = ""
    report: bool = False
    commit_comments: bool = True
    pull_requests: bool = False
    pull_request_target: bool = False
    job_tokens: bool = False
    app_id: Annotated[str, BeforeValidator(_coerce_to_string)] = ""
    app_key: AbsolutePath | None = None
    app_host: Annotated[str, AfterValidator(_normalize_host)] = ""
    runner_dir: Annotated[AbsolutePath | None, LOCAL_RUNS] = None

    @model_validator(mode="after")
    def _validate_app(self) -> "GitHubConfig":
        if bool(self.app_id) != (self.app_key is not None):
            raise ValueError("`app_id` and `app_key` must be set together; both are in the GitHub App's settings")
        return self


GitHubSetting = Annotated[GitHubConfig, NoDecode, BeforeValidator(build_map_parser("{owners: [acme]}"))]
