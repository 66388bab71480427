"""The web dashboard behind `coterie dashboard`: its loopback server, authentication and static files.

All data comes from the routes of `coterie.api`; this package has no knowledge of runs.
"""

from coterie.features import Command, Feature

FEATURE = Feature(
    install="install:install",
    open_page="browser:open_page",
    settings="settings:DashboardSettings",
    commands=(
        Command(
            "dashboard",
            "command:dashboard",
            "Open the web dashboard of runs, failures and queued jobs.",
            "This machine and its coterie",
        ),
    ),
)
