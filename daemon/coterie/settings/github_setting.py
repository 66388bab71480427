"""The setting `github`: whose repositories on GitHub, Gitea and Forgejo this machine looks after."""

import os
from collections.abc import Sequence
from typing import Annotated, Final, cast

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, model_validator
from pydantic_settings import NoDecode

from coterie.forge.hosts import read_owner
from coterie.forge.runners.places import RUNNER_LABEL, RUNNERS_MAX, LentRunners, read_place
from coterie.settings.settings_fields import AbsolutePath, ListenedPort, Seconds, Whole, map_like
from coterie_protocols.errors import UserError

OWNERS_MAX: Final = 64


def _owner(text: str) -> str:
    try:
        read_owner(text, os.environ)
    except UserError as error:
        raise ValueError(f"{error.message}; {error.hint}") from None
    return text


def _as_text(value: object) -> object:
    return str(value) if isinstance(value, int) and not isinstance(value, bool) else value


def _as_list(value: object) -> object:
    return [value] if isinstance(value, str) else value


Owners = Annotated[tuple[Annotated[str, AfterValidator(_owner)], ...], BeforeValidator(_as_list)]


def _place(text: str) -> str:
    try:
        read_place(text, os.environ)
    except UserError as error:
        raise ValueError(f"{error.message}; {error.hint}") from None
    return text


def _as_queues(value: object) -> object:
    """The name of an owner alone will do."""
    given = cast("Sequence[object]", value) if isinstance(value, list | tuple) else [value]
    return [{"owner": each} if isinstance(each, str) else each for each in given]


class RunnerKeys(BaseModel):
    """One queue of jobs that this machine and others of the coterie lend runners to.

    `owner` is an organisation or a repository, `label` what its jobs name in `runs-on`. Without `p2p` runners may take
    every slot; with it the coterie's own jobs keep up to half of them.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    owner: Annotated[str, AfterValidator(_place)]
    label: Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")] = RUNNER_LABEL
    max: Whole = Field(default=RUNNERS_MAX, ge=1, le=RUNNERS_MAX)
    p2p: bool = True
    allow_public: bool = False

    def lent(self) -> LentRunners:
        """The queue, for the part that lends runners to it."""
        return LentRunners(self.owner, self.label, self.max, self.p2p, self.allow_public)


class GitHubKeys(BaseModel):
    """The keys as users write them. Without `owners` nothing is looked for.

    `webhook` is an address of this machine for signed deliveries, which make the wait for the next look shorter.
    With `report` the runs of commits show there, as checks with annotations if the key of a GitHub App is named.
    `runners` are the queues that get runners; they run on machines whose `runner_dir` has the runner program.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    owners: Owners = Field(default=(), max_length=OWNERS_MAX)
    interval_s: Seconds = Field(default=60.0, ge=0.1, le=86_400.0)
    webhook: ListenedPort = ""
    report: bool = False
    app_id: Annotated[str, BeforeValidator(_as_text)] = ""
    app_key: AbsolutePath | None = None
    runners: Annotated[tuple[RunnerKeys, ...], BeforeValidator(_as_queues)] = Field(default=(), max_length=OWNERS_MAX)
    runner_dir: AbsolutePath | None = None

    @model_validator(mode="after")
    def _app_is_whole(self) -> "GitHubKeys":
        if bool(self.app_id) != (self.app_key is not None):
            raise ValueError("`app_id` and `app_key` belong together: both are in the settings of the GitHub App")
        return self


GitHubSetting = Annotated[GitHubKeys, NoDecode, BeforeValidator(map_like("{owners: [acme]}"))]
