"""The `github` setting: the repositories on GitHub, Gitea and Forgejo that this machine polls."""

import os
from collections.abc import Sequence
from typing import Annotated, Final, cast

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, model_validator
from pydantic_settings import NoDecode

from coterie.features.runners.scopes import RUNNER_LABEL, RUNNERS_MAX, RunnerConfig, parse_scope
from coterie.forge.hosts import parse_host, parse_owner
from coterie.settings.settings_fields import AbsolutePath, HostPort, Integer, Seconds, build_map_parser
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


def _validate_scope(text: str) -> str:
    try:
        parse_scope(text, os.environ)
    except UserError as error:
        raise ValueError(f"{error.message}; {error.hint}") from None
    return text


def _coerce_to_queues(value: object) -> object:
    """Accept a plain owner name as shorthand for a queue."""
    entries = cast("Sequence[object]", value) if isinstance(value, list | tuple) else [value]
    return [{"owner": entry} if isinstance(entry, str) else entry for entry in entries]


class RunnerSettings(BaseModel):
    """A job queue for which the coterie provides self-hosted runners.

    `owner` is an organization or repository, and `label` is the label that its jobs use in `runs-on`. With `p2p`, up to
    half of the slots are reserved for the coterie's own jobs; without it, runners may use every slot.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    owner: Annotated[str, AfterValidator(_validate_scope)]
    label: Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")] = RUNNER_LABEL
    max: Integer = Field(default=RUNNERS_MAX, ge=1, le=RUNNERS_MAX)
    p2p: bool = True
    allow_public: bool = False

    def to_queue_settings(self) -> RunnerConfig:
        """Convert to the runner autoscaler's settings."""
        return RunnerConfig(self.owner, self.label, self.max, self.p2p, self.allow_public)


class GitHubConfig(BaseModel):
    """The keys of the `github` setting. Without `owners`, nothing is polled.

    `webhook` is a local address that receives signed webhook deliveries, which trigger an early poll. With `report`,
    results are reported on commits, as checks with annotations if a GitHub App key is set. `runners` lists the queues
    to provide runners for. They run on machines whose `runner_dir` contains the runner program.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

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
    runners: Annotated[tuple[RunnerSettings, ...], BeforeValidator(_coerce_to_queues)] = Field(
        default=(), max_length=OWNERS_MAX
    )
    runner_dir: AbsolutePath | None = None

    @model_validator(mode="after")
    def _validate_app(self) -> "GitHubConfig":
        if bool(self.app_id) != (self.app_key is not None):
            raise ValueError("`app_id` and `app_key` must be set together; both are in the GitHub App's settings")
        return self


GitHubSetting = Annotated[GitHubConfig, NoDecode, BeforeValidator(build_map_parser("{owners: [acme]}"))]
