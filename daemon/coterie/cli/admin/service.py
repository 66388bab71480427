"""`coterie service`."""

import os
import shlex
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

import click

from coterie.cli.cluster.init import tell_reach
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import json_option
from coterie.cli.render.output import paint, print_fields, print_json, say
from coterie_protocols.errors import NotAllowed, UserError

if TYPE_CHECKING:
    from coterie.admin.install.place import ServicePlace

EXIT_NOT_RUNNING = 69

user_option = click.option("--user", is_flag=True, help="A service of your own, not the machine's.")


@click.group("service", cls=CommandGroup)
def service() -> None:
    """Install the daemon as a systemd service, or remove it.

    It belongs to the machine, or with --user to you.
    """


@service.command("install", epilog="Example:  sudo coterie service install --join -")
@json_option
@user_option
@click.option(
    "--join", "token", metavar="TOKEN", help="Join a coterie with this token; - asks for it, or reads it from stdin."
)
@click.option("--name", default="home", show_default=True, help="What to call a coterie that is founded.")
@click.option("--later", is_flag=True, help="Neither found nor join a coterie now; for packages.")
@click.option(
    "--containers/--no-containers",
    default=None,
    help="Let jobs use podman; the service then runs with fewer restrictions.",
)
def install(as_json: bool, user: bool, token: str | None, name: str, later: bool, containers: bool | None) -> None:
    """Install the daemon as a service, and start it. Says what it does.

    Founds a coterie where this machine belongs to none, and --join is not given. Repeat it after an upgrade: it changes
    what is outdated, and restarts the daemon if anything did.
    """
    from coterie.admin.install.install import InstallOptions
    from coterie.admin.install.install import install as install_service
    from coterie.admin.install.systemd import next_steps
    from coterie.cli.cluster.init import read_token
    from coterie.settings.settings import load_settings

    place = _place(user)
    if token == "-":
        token = read_token()
    done: list[str] = []
    has_settings = place.settings.exists()
    founding = install_service(place, InstallOptions(token, name, later, containers), _teller(done, as_json))
    steps = next_steps(place, founding)
    if as_json:
        print_json({"schema": "coterie.service-change/1", "done": done, "next": [command for command, _ in steps]})
        return
    if not has_settings:
        tell_reach(load_settings(place.settings), "the daemon does", place.settings)
    say("next:")
    for command, effect in steps:
        say(f"  {command}\n      {effect}")


@service.command("uninstall", epilog="Example:  sudo coterie service uninstall")
@json_option
@user_option
@click.option(
    "--purge", is_flag=True, help="Remove the key, history, files and settings too. Nothing brings them back."
)
def uninstall(as_json: bool, user: bool, purge: bool) -> None:
    """Stop the daemon and remove the service. Data and settings stay."""
    from coterie.admin.install.install import uninstall as uninstall_service

    done: list[str] = []
    uninstall_service(_place(user), purge, _teller(done, as_json))
    if as_json:
        print_json({"schema": "coterie.service-change/1", "done": done, "next": []})


@service.command("status", epilog="Example:  coterie service status --json | jq .state")
@json_option
@user_option
@click.pass_context
def status(context: click.Context, /, as_json: bool, user: bool) -> None:
    """Show whether the service is installed and runs. Exits with 69 where it does not run."""
    from coterie.admin.install.place import MACHINE, own_place
    from coterie.admin.install.systemd import report_on

    report = report_on(own_place() if user else MACHINE)
    if as_json:
        print_json({"schema": "coterie.service/1", **report})
    else:
        print_fields(report)
    context.exit(0 if report["state"] == "active" else EXIT_NOT_RUNNING)


def _place(user: bool) -> "ServicePlace":
    """The place of the installation; only root installs for the machine, and nobody for another user."""
    from coterie.admin.install.place import MACHINE, own_place

    is_root = os.geteuid() == 0
    if user and is_root:
        raise UserError("--user is for a service of your own, and root's is that of the machine", "leave out sudo")
    if not user and not is_root:
        command = shlex.join(["sudo", os.path.abspath(sys.argv[0]), *sys.argv[1:]])
        raise NotAllowed("the machine's service belongs to root", f"{command}, or for one of your own: add --user")
    return own_place() if user else MACHINE


def _teller(done: list[str], as_json: bool) -> Callable[[str], None]:
    """Collects what is done, and tells it at once where people read."""

    def tell(step: str) -> None:
        done.append(step)
        if not as_json:
            say(f"{paint('✓', 'green', sys.stderr)} {step}")

    return tell
