"""API views of polling: which member polls each repository, its problems, and why workflows did not start."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, Protocol


@dataclass(frozen=True, slots=True)
class ReasonView:
    """Why a workflow did not start. `workflow` is its file name, or empty if the reason is not specific to one."""

    workflow: str
    reason: str


@dataclass(frozen=True, slots=True)
class ChangeView:
    """A commit of a branch or tag, or of a pull request, for which workflows did not start."""

    ref: str
    pull_request: int
    commit: str
    at: str
    reasons: tuple[ReasonView, ...]
    awaits_pull_request: bool
    """Whether an open pull request is still at the branch's previous commit, so that its runs may follow."""


@dataclass(frozen=True, slots=True)
class RepositoryReasonsView:
    """A repository's recent changes, newest first. `problem` says why it is not being polled."""

    repository: str
    problem: str
    has_poller: bool
    """Whether a machine is at least trying to poll it."""
    changes: tuple[ChangeView, ...]


@dataclass(frozen=True, slots=True)
class ReasonsView:
    repositories: tuple[RepositoryReasonsView, ...]
    schema: Literal["coterie.reasons/1"] = "coterie.reasons/1"


@dataclass(frozen=True, slots=True)
class LimitView:
    """The state of one API rate limit until `resets_at`. All programs that use the same token share the limit."""

    name: str
    limit: int
    remaining: int
    resets_at: str | None


@dataclass(frozen=True, slots=True)
class OwnerView:
    """A repository owner, and the `member` that is known to poll its repositories.

    `is_here` is true if that member is this machine; only then are the other fields available. `looked_at` and
    `next_at` are the RFC 3339 times of the last and the next poll. `problem` is empty if the last poll succeeded.
    """

    owner: str
    member: str
    is_here: bool
    repositories: int
    looked_at: str | None
    next_at: str | None
    problem: str
    limits: tuple[LimitView, ...]


@dataclass(frozen=True, slots=True)
class DueView:
    """The next time at which a schedule starts a workflow."""

    workflow: str
    cron: str
    timezone: str
    next_at: str | None


@dataclass(frozen=True, slots=True)
class LookedAfterView:
    """A polled repository whose workflows may start automatically. `looked_at` is the time of the last poll."""

    repository: str
    default_branch: str
    looked_at: str | None
    problem: str
    schedules: tuple[DueView, ...]


@dataclass(frozen=True, slots=True)
class WebhookView:
    """This machine's webhook address, and the number of deliveries that it accepted (`taken`) and `refused`."""

    address: str
    taken: int
    refused: int
    last_at: str | None
    problem: str


@dataclass(frozen=True, slots=True)
class RunnerQueueView:
    """The job queue for one scope (`place`) and label of self-hosted runners.

    `listener` is the peer that polls the queue, or empty if none does. The counts are available only on that peer,
    where `is_here` is true. `jobs` counts the jobs that are waiting for a runner or have one. `capacity` is the maximum
    number of runners, and `waiting` and `running` count runners. `silent_s` is the time since the server's last
    response. After three minutes without one, the `is_unread` alert is set.
    """

    place: str
    label: str
    listener: str
    is_here: bool = False
    silent_s: float | None = None
    jobs: int | None = None
    capacity: int | None = None
    waiting: int | None = None
    running: int | None = None
    problem: str = ""
    is_unread: bool = False


@dataclass(frozen=True, slots=True)
class DiscoveryView:
    """The state of this machine's forge integration. `allow` lists the repository patterns that its policy allows.

    On the machine that reports run statuses, `unreported` says why each run's statuses are not written or verified.
    `runner_queues` are the queues for which this coterie provides runners.
    """

    interval_s: float
    allow: tuple[str, ...]
    owners: tuple[OwnerView, ...]
    repositories: tuple[LookedAfterView, ...]
    webhook: WebhookView | None
    unreported: Mapping[str, str] = field(default_factory=dict[str, str])
    runner_queues: tuple[RunnerQueueView, ...] = ()
    schema: Literal["coterie.github/1"] = "coterie.github/1"


class ForgeStatusProvider(Protocol):
    """The service behind /v1/github."""

    def status(self) -> DiscoveryView:
        """Return the state of the owners, repositories and runner queues."""
        ...


@dataclass(frozen=True, slots=True)
class AppKeyHoldersView:
    """The names of the members to which an admin has given the key of a GitHub App."""

    members: tuple[str, ...]
    schema: Literal["coterie.github-app-holders/1"] = "coterie.github-app-holders/1"


class AppKeyOperations(Protocol):
    """The service behind /v1/github/app-key."""

    async def give(self, member: str, *, is_given: bool) -> AppKeyHoldersView:
        """Give this machine's App key to a member, or withdraw it. Raise UserError on failure."""
        ...
