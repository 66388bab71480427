"""Notifications, pings, pull request comments, alert metrics and the metrics endpoint."""

from coterie.features import Command, Feature

FEATURE = Feature(
    install="install:install",
    settings="settings:MonitoringSettings",
    commands=(
        Command(
            "notify",
            "command:notify",
            "List and test the targets of failure notifications.",
            "This machine and its coterie",
        ),
    ),
)
