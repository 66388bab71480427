"""The `github.runners` setting: the job queues for which the coterie provides runners."""

import os
from collections.abc import Sequence
from typing import Annotated, Final, cast

from pydantic import AfterValidator, BeforeValidator, Field

from coterie.features.runners.scopes import RUNNER_LABEL, RUNNERS_MAX, RunnerConfig, parse_scope
from coterie.settings.model import SettingsModel
from coterie.settings.settings_fields import Integer
from coterie_protocols.errors import UserError

QUEUES_MAX: Final = 64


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


class QueueConfig(SettingsModel):
    """A job queue for which the coterie provides self-hosted runners.

    `owner` is an organization or repository, and `label` is the label that its jobs use in `runs-on`. With `p2p`, up to
    half of the slots are reserved for the coterie's own jobs; without it, runners may use every slot.
    """

    owner: Annotated[str, AfterValidator(_validate_scope)]
    label: Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")] = RUNNER_LABEL
    max: Integer = Field(default=RUNNERS_MAX, ge=1, le=RUNNERS_MAX)
    p2p: bool = True
    allow_public: bool = False

    def to_queue_settings(self) -> RunnerConfig:
        """Convert to the runner autoscaler's settings."""
        return RunnerConfig(self.owner, self.label, self.max, self.p2p, self.allow_public)


class GitHubRunnersConfig(SettingsModel):
    """The key that this feature adds to `github`."""

    runners: Annotated[tuple[QueueConfig, ...], BeforeValidator(_coerce_to_queues)] = Field(
        default=(), max_length=QUEUES_MAX
    )


class RunnersSettings(SettingsModel):
    """The settings of this feature."""

    github: GitHubRunnersConfig = GitHubRunnersConfig()
    """The coterie can also provide self-hosted runners for jobs that are queued on GitHub. One machine polls each
    queue.
      runners:                                       # the queues to serve; use the same list on several machines
        - owner: acme                                # an organization, or a single repository such as acme/app
          label: coterie                             # the label that jobs specify in `runs-on`
          max: 10                                    # maximum number of concurrent runners. Default: the number of
                                                     # slots
          p2p: false                                 # let runners use all slots. By default, up to half of the slots
                                                     # are reserved for the coterie's own jobs
          allow_public: true                         # also serve public repositories, so anyone's pull request can run
    """
