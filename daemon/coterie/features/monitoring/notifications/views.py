"""Views for `coterie notify`: the targets, the members that send to them, and any errors."""

from dataclasses import dataclass
from typing import Literal, Protocol


@dataclass(frozen=True, slots=True)
class TargetView:
    """A notification target of this machine, with its URL abbreviated.

    `member` sends on behalf of all members that have the same target. `told_at` is when any of them last sent a
    message. `problem` is the error of this machine's last attempt, unless a later message succeeded.
    """

    target: str
    member: str
    is_here: bool
    told_at: str | None
    problem: str
    hint: str


@dataclass(frozen=True, slots=True)
class PingView:
    """A dead man's switch ping of this machine. `about` is a schedule or the coterie. Another member may send it."""

    about: str
    target: str
    pinged_at: str | None
    problem: str
    hint: str


@dataclass(frozen=True, slots=True)
class NotificationsView:
    """The notification targets and pings of this machine."""

    targets: tuple[TargetView, ...]
    pings: tuple[PingView, ...] = ()
    schema: Literal["coterie.notifications/1"] = "coterie.notifications/1"


@dataclass(frozen=True, slots=True)
class AnswerView:
    """The result of a test message to one target: its response or the error."""

    target: str
    answer: str
    problem: str
    hint: str


@dataclass(frozen=True, slots=True)
class NotificationTestView:
    """The results of a notification test, in the order of the targets."""

    answers: tuple[AnswerView, ...]
    schema: Literal["coterie.notification-test/1"] = "coterie.notification-test/1"


class NotificationsApi(Protocol):
    """The service behind the notification routes."""

    def status(self) -> NotificationsView:
        """Return the state of all targets and pings."""
        ...

    async def test(self) -> NotificationTestView:
        """Send a test message to each target immediately."""
        ...
