"""`coterie github`: the list of its commands, which are in the files beside this one."""

import click

from coterie.cli.lazy import LazyGroup

COMMANDS = {
    "Workflows": {
        "discover": ("coterie.cli.forge.discover:discover", "Find the tagged workflows in all repositories."),
        "status": ("coterie.cli.forge.status:status", "Show who looks after repositories, when next, and problems."),
    },
    "Runners": {
        "runners": ("coterie.cli.forge.runners:runners", "Run jobs that wait at GitHub itself on this machine."),
    },
    "From earlier tools": {
        "p2p-discover": (
            "coterie.p2p.github_commands:p2p_discover",
            "Hand the tagged workflows of repositories to workers.",
        ),
        "autoscaler": (
            "coterie.p2p.autoscaler:autoscaler",
            "Share this machine between GitHub's queue and peer-to-peer work.",
        ),
    },
}


@click.group("github", cls=LazyGroup, where=COMMANDS)
def github() -> None:
    """Run tagged workflows of repositories on GitHub, Gitea and Forgejo, and the jobs that wait there.

    The setting `github` names their owners, and `allow` in the setting `policy` those whose workflows start here by
    themselves. `coterie workflow tags` says what the tags of a file mean.
    """
