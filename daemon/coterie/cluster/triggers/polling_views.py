"""Describes for `coterie github status` who looks after repositories, when next, and what is in the way."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, Protocol


@dataclass(frozen=True, slots=True)
class LimitView:
    """The rest of one limit of the API until `resets_at`, for all programs with the same token."""

    name: str
    limit: int
    remaining: int
    resets_at: str | None


@dataclass(frozen=True, slots=True)
class OwnerView:
    """An owner whose repositories `member` looks after, as far as is known; only it knows the rest.

    Times are RFC 3339; `problem` is empty where the last look went well.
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
    """A repository whose workflows may run here by themselves."""

    repository: str
    default_branch: str
    looked_at: str | None
    problem: str
    schedules: tuple[DueView, ...]


@dataclass(frozen=True, slots=True)
class WebhookView:
    """The address where this machine listens for deliveries, and how many it took and refused."""

    address: str
    taken: int
    refused: int
    last_at: str | None
    problem: str


@dataclass(frozen=True, slots=True)
class RunnerQueueView:
    """One queue. `listener` is the peer that listens to it, empty while nobody does; the numbers are known there alone.

    `jobs` wait for a runner or have one; `capacity` is how many runners there may be; `waiting` and `running` are
    runners. `silent_s` counts from the last answer of the server; after three minutes `is_unread` is an alert.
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
    """All that this machine does, or would do, for repositories elsewhere. `allow` has the patterns of its policy.

    `unreported` says of runs why GitHub does not show them yet, on the machine that reports them. `runner_queues` are
    the queues that get runners from this coterie.
    """

    interval_s: float
    allow: tuple[str, ...]
    owners: tuple[OwnerView, ...]
    repositories: tuple[LookedAfterView, ...]
    webhook: WebhookView | None
    unreported: Mapping[str, str] = field(default_factory=dict[str, str])
    runner_queues: tuple[RunnerQueueView, ...] = ()
    schema: Literal["coterie.github/1"] = "coterie.github/1"


class Discovering(Protocol):
    """The service behind the route."""

    def status(self) -> DiscoveryView:
        """The state of owners, repositories and queues."""
        ...
