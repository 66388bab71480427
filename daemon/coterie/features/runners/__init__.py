"""Self-hosted runners for a forge's job queue, scaled to the number of waiting jobs.

`fleet.py` makes the scaling decisions and does no I/O. The `RunnerBackend` protocol in `ports.py` abstracts where
runners run.
"""

from coterie.features import Command, Feature

FEATURE = Feature(
    install="install:install",
    settings="settings:RunnersSettings",
    commands=(
        Command(
            "runners", "command:runners", "Provide self-hosted runners on this machine.", "Runners", group="github"
        ),
        Command(
            "autoscaler",
            "p2p_command:autoscaler",
            "Run queued GitHub jobs on this machine and submit tagged workflows to workers.",
            "Compatibility with earlier tools",
            group="github",
        ),
    ),
)
