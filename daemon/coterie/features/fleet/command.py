"""`coterie peer add` and `coterie peer upgrade`."""

from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.cluster.servers import grant_option
from coterie.cli.options import daemon_options, get_client

if TYPE_CHECKING:
    from coterie.client.calls.client import Client

_hosts_argument = click.argument("hosts", metavar="HOST...", nargs=-1, required=True)


@click.command("add", epilog="Example:  coterie peer add box1 box2 admin@gpu.example.org")
@daemon_options
@click.option("--label", "labels", multiple=True, help="Make the machines offer this runs-on label (repeatable).")
@click.option("--server", is_flag=True, help="Add servers: machines that stay on, and are trusted with the forge.")
@click.option("--temporary", is_flag=True, help="Add machines that only work, and are removed once they vanish.")
@grant_option
@click.option("--system", is_flag=True, help="Install the system service, with sudo.")
@_hosts_argument
def add(
    socket: Path | None,
    as_json: bool,
    labels: tuple[str, ...],
    server: bool,
    temporary: bool,
    privileges: tuple[str, ...],
    system: bool,
    hosts: tuple[str, ...],
) -> int:
    """Install Coterie on each HOST over SSH, and add it to the coterie.

    A HOST is written as for ssh. It needs Linux, Python 3.11 to 3.14 and access to a package index. If neither this
    machine nor a HOST is in a coterie, the first suitable HOST founds one. It is safe to repeat the command.
    Exits with 1 if any HOST fails.
    """
    from coterie.features.fleet.adding import AddOptions
    from coterie.features.fleet.session import add_hosts

    options = AddOptions(labels, server, temporary, system, privileges)
    return add_hosts(_find_daemon(socket), list(dict.fromkeys(hosts)), options, as_json=as_json)


@click.command("upgrade", epilog="Example:  coterie peer upgrade box1 box2")
@daemon_options
@_hosts_argument
def upgrade(socket: Path | None, as_json: bool, hosts: tuple[str, ...]) -> int:
    """Upgrade each HOST over SSH to the version that is running here.

    Drains, upgrades and checks one machine at a time. At the first failure, it stops and exits with 1.
    """
    from coterie.features.fleet.session import upgrade_hosts

    return upgrade_hosts(_find_daemon(socket), list(dict.fromkeys(hosts)), as_json=as_json)


def _find_daemon(socket: Path | None) -> "Client | None":
    from coterie.features.fleet.session import find_daemon

    is_explicit = bool(socket or click.get_current_context().find_root().params.get("socket"))
    client = get_client(socket)
    client.checks_release = False  # the daemon may be among those to upgrade
    return find_daemon(client, is_explicit=is_explicit)
