"""The command table of `coterie github`. The commands are in the sibling modules."""

import click

from coterie.cli.lazy import LazyGroup

COMMANDS = {
    "Workflows": {
        "discover": ("coterie.cli.forge.discover:discover", "Find tagged workflows in the owners' repositories."),
        "status": ("coterie.cli.forge.status:status", "Show the polling status of owners and repositories."),
    },
    "Credentials": {
        "app": ("coterie.cli.forge.app:app", "Create a GitHub App for this machine."),
    },
    "Runners": {},
    "Compatibility with earlier tools": {
        "p2p-discover": (
            "coterie.p2p.github_commands:p2p_discover",
            "Submit the tagged workflows in an owner's repositories to workers.",
        ),
    },
}


@click.group("github", cls=LazyGroup, sections=COMMANDS)
def github() -> None:
    """Run workflows and queued jobs from GitHub, Gitea and Forgejo.

    The `github` setting lists the owners whose repositories are polled. `allow` in the `policy` setting lists the
    repositories whose tagged workflows start automatically. Use `coterie workflow tags` to see how a file's tags are
    interpreted.
    """
