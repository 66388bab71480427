"""`coterie up` and `coterie down`: run the daemon, and stop it."""

import gc
import os
import select
from pathlib import Path

import click

from coterie.cli.options import client_of, config_option, daemon_options, data_dir_option
from coterie.cli.render.output import print_json, say
from coterie_protocols.errors import TryLater

END_S_MAX = 20.0
"""The time for which `coterie down` waits for the end of the daemon."""


@click.command("up", epilog="Example:  coterie up --slots 4 --label gpu")
@data_dir_option
@click.option("--socket", type=click.Path(path_type=Path), metavar="PATH", help="Where to put the control socket.")
@config_option
@click.option("--name", help="What people call this peer.")
@click.option("--listen", multiple=True, metavar="MULTIADDR", help="Where to listen; may repeat.")
@click.option("--announce", multiple=True, metavar="MULTIADDR", help="What to tell others instead; may repeat.")
@click.option("--label", "labels", multiple=True, help="A label of runs-on that this machine serves; may repeat.")
@click.option("--slots", type=int, help="How many tasks run here at a time.")
@click.option(
    "--lease",
    "lease_s",
    type=float,
    metavar="SECONDS",
    help="How long a claim holds without a sign of life from its peer.",
)
@click.option("--log-level", type=click.Choice(["debug", "info", "warning", "error"]))
@click.option("--log-format", type=click.Choice(["auto", "json", "console"]))
@click.pass_context
def up(context: click.Context, /, config: Path | None, **given: object) -> None:
    """Run the daemon in the foreground, until SIGTERM, Ctrl-C or `coterie down`.

    Options override the environment (COTERIE_SLOTS=4), which overrides the settings file.
    """
    gc.disable()  # two thousand modules leave no garbage, and to look for it takes a tenth of the start
    from coterie.app.name_servers import do_without_name_servers

    do_without_name_servers()  # before libp2p is imported
    from coterie.app.app import run_daemon
    from coterie.settings.settings import hidden_settings, load_settings

    gc.freeze()
    gc.enable()
    given["socket"] = given["socket"] or context.find_root().params.get("socket")
    overrides = {key: value for key, value in given.items() if value is not None and value != ()}
    settings = load_settings(config, overrides)
    if config is None and (hidden := hidden_settings()):
        say(f"warning: {hidden} does not count, if it is there: this user cannot look into its folder")
    context.exit(run_daemon(settings))


@click.command("down", epilog="Example:  coterie down")
@daemon_options
def down(socket: Path | None, as_json: bool) -> None:
    """Stop the daemon cleanly, and wait until it is gone. What it runs is released or finished, by its settings."""
    document = client_of(socket).stop()
    _wait_for_end(document["pid"])
    if as_json:
        print_json(document)
    else:
        say("stopped")


def _wait_for_end(pid: int) -> None:
    try:
        process = os.pidfd_open(pid)
    except ProcessLookupError:
        return
    try:
        ended, _, _ = select.select([process], [], [], END_S_MAX)
    finally:
        os.close(process)
    if not ended:
        raise TryLater(
            f"the daemon (process {pid}) still runs after {END_S_MAX:g} s", "see its log; it may be finishing"
        )
