"""A fake notification service for testing the notification commands."""

from coterie.features.monitoring.notifications.views import (
    AnswerView,
    NotificationsView,
    NotificationTestView,
    PingView,
    TargetView,
)

PEER = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"


class FakeNotifier:
    """Returns views that the test can replace. By default, a webhook works and a chat target fails."""

    def __init__(self) -> None:
        self.targets: tuple[TargetView, ...] = (
            TargetView("https://alerts.example.com/…", PEER, True, "2026-11-21T12:00:00.000Z", "", ""),
            TargetView("slack://…", "", False, None, "not installed", "pip install it"),
        )
        self.pings: tuple[PingView, ...] = (PingView("nightly", "https://hc-ping.com/…", None, "answers 404", ""),)
        self.test_results: tuple[AnswerView, ...] = (
            AnswerView("https://alerts.example.com/…", "200 OK", "", ""),
            AnswerView("slack://…", "", "not installed", "pip install it"),
        )

    def status(self) -> NotificationsView:
        return NotificationsView(self.targets, self.pings)

    async def test(self) -> NotificationTestView:
        return NotificationTestView(self.test_results)
