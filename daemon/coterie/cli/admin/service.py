"""`coterie service`."""

import os
import shlex
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coterie.cli.cluster.init import print_network_exposure
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import json_option
from coterie.cli.render.output import colorize, print_fields, print_json, print_message
from coterie_protocols.errors import NotAllowed, UserError

if TYPE_CHECKING:
    from coterie.app.install.paths import ServicePaths
    from coterie.client.calls.client import Client

EXIT_NOT_RUNNING = 69

user_option = click.option("--user", is_flag=True, help="Use a per-user service instead of the system service.")


@click.group("service", cls=CommandGroup)
def service() -> None:
    """Install or remove the daemon's systemd service.

    This is a system service by default, or a per-user service with --user.
    """


@service.command("install", epilog="Example:  sudo coterie service install --join -")
@json_option
@user_option
@click.option("--join", "token", metavar="TOKEN", help="Join a coterie with this token; use - to read it from stdin.")
@click.option("--name", default="home", show_default=True, help="Name of the coterie, if one is created.")
@click.option("--later", is_flag=True, help="Do not create or join a coterie yet (for packages).")
@click.option(
    "--containers/--no-containers",
    default=None,
    help="Allow jobs to use podman. This relaxes the service's restrictions.",
)
@click.option("--gpus/--no-gpus", default=None, help="Allow jobs to use this machine's GPUs.")
def install(
    as_json: bool, user: bool, token: str | None, name: str, later: bool, containers: bool | None, gpus: bool | None
) -> None:
    """Install the daemon as a service and start it.

    Creates a coterie unless this machine is already a member or --join is set. Run it again after an upgrade: it
    updates outdated files, and restarts the daemon if anything changed.
    """
    from coterie.app.install.install import InstallOptions
    from coterie.app.install.install import install as install_service
    from coterie.app.install.systemd import list_next_steps
    from coterie.cli.cluster.init import read_token
    from coterie.settings.settings import load_settings

    paths = _get_service_paths(user)
    if token == "-":
        token = read_token()
    actions: list[str] = []
    has_settings = paths.settings.exists()
    running = _find_daemon(paths)
    membership = install_service(
        paths,
        InstallOptions(token, name, later, containers, gpus, partial(_stop_daemon, running) if running else None),
        _make_action_reporter(actions, as_json),
    )
    steps = list_next_steps(paths, membership)
    if membership is not None:
        _report_start(paths)
    if as_json:
        print_json({"schema": "coterie.service-change/1", "done": actions, "next": [command for command, _ in steps]})
        return
    if not has_settings:
        print_network_exposure(load_settings(paths.settings), paths.settings)
    print_message("next:")
    for command, effect in steps:
        print_message(f"  {command}\n      {effect}")


@service.command("uninstall", epilog="Example:  sudo coterie service uninstall")
@json_option
@user_option
@click.option("--purge", is_flag=True, help="Also permanently delete the key, history, files and settings.")
def uninstall(as_json: bool, user: bool, purge: bool) -> None:
    """Stop the daemon and remove the service, keeping its data and settings."""
    from coterie.app.install.install import uninstall as uninstall_service

    actions: list[str] = []
    uninstall_service(_get_service_paths(user), purge, _make_action_reporter(actions, as_json))
    if as_json:
        print_json({"schema": "coterie.service-change/1", "done": actions, "next": []})


@service.command("allow-sandbox", epilog="Example:  sudo coterie service allow-sandbox $USER")
@json_option
@click.argument("user")
@click.option("--remove", is_flag=True, help="Withdraw the permission.")
def allow_sandbox(as_json: bool, user: str, remove: bool) -> None:
    """Give USER's jobs the full sandbox on Ubuntu 24.04 and later.

    Installs an AppArmor profile that lets USER create user namespaces through Coterie's launcher. Other users and
    programs stay restricted. The system service does not need this command.
    """
    from coterie.app.install import apparmor_profile
    from coterie.system.apparmor import restricts_namespaces

    if os.geteuid() != 0:
        command = shlex.join(["sudo", os.path.abspath(sys.argv[0]), *sys.argv[1:]])
        raise NotAllowed("changing AppArmor's profiles requires root", f"run `{command}`")
    actions: list[str] = []
    report = _make_action_reporter(actions, as_json)
    if remove:
        report("removed the permission" if apparmor_profile.deny_sandbox(user) else "the user had no permission")
    elif restricts_namespaces():
        apparmor_profile.allow_sandbox(user)
        report(f"loaded {apparmor_profile.PROFILE_FILE}; a daemon that is running needs a restart")
    else:
        report("nothing to do: AppArmor does not restrict user namespaces on this machine")
    if as_json:
        print_json({"schema": "coterie.service-change/1", "done": actions, "next": []})


@service.command("status", epilog="Example:  coterie service status --json | jq .state")
@json_option
@user_option
@click.pass_context
def status(context: click.Context, /, as_json: bool, user: bool) -> None:
    """Show whether the service is installed and running.

    Exits with 69 if it is not running.
    """
    from coterie.app.install.paths import SYSTEM_SERVICE_PATHS, get_user_service_paths
    from coterie.app.install.systemd import describe_service

    report = describe_service(get_user_service_paths() if user else SYSTEM_SERVICE_PATHS)
    if as_json:
        print_json({"schema": "coterie.service/1", **report})
    else:
        print_fields(report)
    context.exit(0 if report["state"] == "active" else EXIT_NOT_RUNNING)


def _find_daemon(paths: "ServicePaths") -> "Client | None":
    """Return the client of a running daemon that has the service's data directory."""
    from coterie.client.calls.client import Client
    from coterie.system.locations import list_client_sockets

    for client in map(Client, list_client_sockets(None)):
        with suppress(UserError):  # nothing listens there, or the daemon cannot say which directory it has
            if Path(client.status()["data_dir"]).resolve() == paths.data_dir.resolve():
                return client
    return None


def _stop_daemon(client: "Client") -> str:
    import psutil

    from coterie.cli.admin.up import wait_for_exit

    pid = client.status()["pid"]
    options = [word for word in psutil.Process(pid).cmdline() if word.startswith("--") and word != "--log-file"]
    client.post("/v1/stop")
    wait_for_exit(pid)
    dropped = f"; the service lacks its options, so use `coterie config set` for {' '.join(options)}"
    return "stopped the daemon that was started by hand" + (dropped if options else "")


def _report_start(paths: "ServicePaths") -> None:
    from coterie.app.install.systemd import Systemd
    from coterie.cli.admin.detach import report_start
    from coterie.client.calls.client import Client
    from coterie.settings.settings import load_settings

    systemd = Systemd(user=paths.account is None)
    if not systemd.is_running():
        print_message("warning: the service was not started, because this machine was not booted with systemd")
        print_message("hint: to run the daemon without it: coterie up -d")
        return
    client = Client(load_settings(paths.settings).socket)
    try:
        if pid := int(systemd.get_properties("MainPID")["MainPID"] or 0):
            report_start(client, pid)
    except UserError as error:  # for example, its invitation was rejected; the service is installed all the same
        print_message(f"warning: {error.message}\nhint: see why: {systemd.format_command('status coterie')}")


def _get_service_paths(user: bool) -> "ServicePaths":
    """Return the installation paths. The system service requires root, and a per-user service forbids it."""
    from coterie.app.install.paths import SYSTEM_SERVICE_PATHS, get_user_service_paths

    is_root = os.geteuid() == 0
    if user and is_root:
        raise UserError("--user cannot be used as root", "run the command without sudo")
    if not user and not is_root:
        command = shlex.join(["sudo", os.path.abspath(sys.argv[0]), *sys.argv[1:]])
        raise NotAllowed(
            "managing the system service requires root", f"run `{command}`, or add --user for a per-user service"
        )
    return get_user_service_paths() if user else SYSTEM_SERVICE_PATHS


def _make_action_reporter(actions: list[str], as_json: bool) -> Callable[[str], None]:
    """Return a callback that records each completed action, and prints it unless the output is JSON."""

    def report(step: str) -> None:
        actions.append(step)
        if not as_json:
            print_message(f"{colorize('✓', 'green', sys.stderr)} {step}")

    return report
