"""`coterie up`, `coterie down` and `coterie restart`: start and stop the daemon."""

import gc
import os
import select
import sys
from pathlib import Path

import click

from coterie.cli.options import config_option, daemon_options, data_dir_option, format_location_options, get_client
from coterie.cli.render.output import print_json, print_message, print_success
from coterie.formats.documents import StoppingDocument
from coterie.sandbox.processes.process_calls import open_pidfd
from coterie.system.disk import DISK_FULL_HINT
from coterie.system.exception_groups import find_reportable_error
from coterie.system.stop_times import DAEMON_STOP_S_MAX
from coterie_protocols.errors import TryLater, UserError

QUIET_STOP_S = 5.0
"""How long `coterie down` waits before it says why."""


@click.command("up", epilog="Example:  coterie up -d --slots 4 --label gpu")
@click.option("--detach", "-d", is_flag=True, help="Run in the background. Creates a coterie if this machine has none.")
@data_dir_option
@click.option("--socket", type=click.Path(path_type=Path), metavar="PATH", help="Path of the control socket.")
@config_option
@click.option("--name", help="Name of this machine.")
@click.option("--listen", multiple=True, metavar="MULTIADDR", help="Address to listen on (repeatable).")
@click.option("--announce", multiple=True, metavar="MULTIADDR", help="Address to advertise instead (repeatable).")
@click.option("--label", "labels", multiple=True, help="Offer this runs-on label (repeatable).")
@click.option("--slots", type=int, help="Maximum number of concurrent tasks.")
@click.option(
    "--lease",
    "lease_s",
    type=float,
    metavar="SECONDS",
    help="How long a claim stays valid without a heartbeat from its machine.",
)
@click.option("--log-level", type=click.Choice(["debug", "info", "warning", "error"]))
@click.option("--log-format", type=click.Choice(["auto", "json", "console"]))
@click.option("--log-file", type=click.Path(path_type=Path), metavar="FILE", help="Log to this file, and rotate it.")
@click.pass_context
def up(context: click.Context, /, detach: bool, config: Path | None, log_file: Path | None, **options: object) -> None:
    """Run the daemon, in the foreground unless --detach is given.

    Stop it with Ctrl-C, SIGTERM or `coterie down`. Options override environment variables (such as COTERIE_SLOTS=4),
    which override the settings file.
    """
    options["socket"] = options["socket"] or context.find_root().params.get("socket")
    overrides = {key: value for key, value in options.items() if value is not None and value != ()}
    try:
        if detach:
            from coterie.cli.admin.detach import start_in_background

            _initialize_new_machine(config, overrides)
            start_in_background(config, overrides, log_file)
        else:
            context.exit(_run_in_foreground(config, overrides, log_file))
    except (UserError, OSError, ExceptionGroup) as error:
        reportable = find_reportable_error(error)
        if reportable is None or reportable.hint != DISK_FULL_HINT:
            raise
        reportable.hint += format_location_options()
        raise reportable from None


def _run_in_foreground(config: Path | None, overrides: dict[str, object], log_file: Path | None) -> int:
    environment = dict(os.environ)  # the daemon removes systemd's variables, which a restart needs
    gc.disable()  # Importing 2,000 modules creates no garbage, and collecting would take 10% of startup.
    from coterie.app.name_servers import patch_dns_resolver

    patch_dns_resolver()  # before libp2p is imported
    from coterie.app.app import run_daemon
    from coterie.settings.reloader import SettingsReloader
    from coterie.settings.settings import find_inaccessible_settings

    gc.freeze()
    gc.enable()
    reloader = SettingsReloader(config, overrides)
    if config is None and (hidden := find_inaccessible_settings()):
        print_message(f"warning: ignoring {hidden}, if it exists: permission denied on its directory")
    exit_code = run_daemon(reloader, log_file)
    if reloader.restart_requested:
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)
    return exit_code


def _initialize_new_machine(config: Path | None, overrides: dict[str, object]) -> None:
    from coterie.app.data_directory import MEMBERSHIP_FILE
    from coterie.cli.admin.detach import is_running
    from coterie.cli.cluster.init import DEFAULT_NAME, create_coterie
    from coterie.client.calls.client import Client
    from coterie.settings.settings import load_settings

    settings = load_settings(config, overrides)
    if not (settings.data_dir / MEMBERSHIP_FILE).exists() and not is_running(Client(settings.socket)):
        create_coterie(DEFAULT_NAME, settings.data_dir, settings, as_json=False)


@click.command("restart", epilog="Example:  coterie config set slots 4 && coterie restart")
@daemon_options
def restart(socket: Path | None, as_json: bool) -> None:
    """Restart the daemon, to apply changed settings or an upgrade.

    The daemon keeps its options, and stays in the foreground, in the background or under systemd. Running tasks are
    treated as by `coterie down`. If the settings file is invalid, the daemon is not stopped.
    """
    from coterie.cli.admin.detach import restart_daemon

    status = restart_daemon(socket)
    if as_json:
        print_json(status)
    else:
        print_success("restarted the daemon")


@click.command("down", epilog="Example:  coterie down")
@daemon_options
def down(socket: Path | None, as_json: bool) -> None:
    """Stop the daemon gracefully.

    Waits for the daemon to exit. Running tasks are released or finished, depending on its settings.
    """
    client = get_client(socket)
    client.on_warning = lambda _: None  # changed settings no longer matter
    document: StoppingDocument = client.post("/v1/stop")
    wait_for_exit(document["pid"])
    if as_json:
        print_json(document)
    else:
        print_success("stopped the daemon")


def wait_for_exit(pid: int) -> None:
    try:
        process = open_pidfd(pid)
    except ProcessLookupError:
        return
    try:
        exited, _, _ = select.select([process], [], [], QUIET_STOP_S)
        if not exited:
            print_message(f"waiting up to {DAEMON_STOP_S_MAX:g} s for jobs to stop and save their state")
            exited, _, _ = select.select([process], [], [], DAEMON_STOP_S_MAX)
    finally:
        os.close(process)
    if not exited:
        raise TryLater(
            f"the daemon (process {pid}) is still running after {DAEMON_STOP_S_MAX:g} s",
            "check its log; it may be finishing tasks",
        )
