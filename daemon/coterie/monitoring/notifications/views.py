"""Describes notifications for `coterie notify`: where messages go, who sends them, and what is in the way."""

from dataclasses import dataclass
from typing import Literal, Protocol


@dataclass(frozen=True, slots=True)
class TargetView:
    """A target of this machine, in short. `member` sends the messages to it for all that have the same.

    `told_at` is when any of them last did; `problem` is that of this machine's last try, if none went well since.
    """

    target: str
    member: str
    is_here: bool
    told_at: str | None
    problem: str
    hint: str


@dataclass(frozen=True, slots=True)
class PingView:
    """A dead man's ping of this machine: `about` is a schedule, or the coterie. Another machine may send it in turn."""

    about: str
    target: str
    pinged_at: str | None
    problem: str
    hint: str


@dataclass(frozen=True, slots=True)
class NotificationsView:
    """All targets of this machine."""

    targets: tuple[TargetView, ...]
    pings: tuple[PingView, ...] = ()
    schema: Literal["coterie.notifications/1"] = "coterie.notifications/1"


@dataclass(frozen=True, slots=True)
class AnswerView:
    """The outcome of a test message to one target: its answer, or the problem."""

    target: str
    answer: str
    problem: str
    hint: str


@dataclass(frozen=True, slots=True)
class NotificationTestView:
    """The outcomes of a test, in the order of the targets."""

    answers: tuple[AnswerView, ...]
    schema: Literal["coterie.notification-test/1"] = "coterie.notification-test/1"


class Notifying(Protocol):
    """The service behind the routes for notifications."""

    def status(self) -> NotificationsView:
        """The state of all targets and pings."""
        ...

    async def test(self) -> NotificationTestView:
        """Sends one message to each target, now."""
        ...
