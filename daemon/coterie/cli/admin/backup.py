"""`coterie backup` and `coterie restore`."""

from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.options import json_option
from coterie.cli.render.output import colorize, print_json, print_message
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.documents import StateProblemsDocument

FETCH_S_MAX: Final = 7200.0

data_dir_option = click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Data directory  [default: from the settings]",
)


@click.command("backup", epilog="Example:  sudo coterie backup /mnt/backups/office.tar.gz")
@json_option
@data_dir_option
@click.option("--without-files", is_flag=True, help="Exclude blobs, logs and artifacts.")
@click.argument("archive", type=click.Path(path_type=Path), metavar="FILE")
def backup(as_json: bool, data_dir: Path | None, without_files: bool, archive: Path) -> None:
    """Back up this machine's key, clock and files to an archive.

    The archive includes settings and secrets, so anyone who has it can impersonate this machine. The daemon can keep
    running during the backup.
    """
    from coterie.app.backup.contents import find_settings_path, require_user_daemon
    from coterie.app.backup.create import write_backup
    from coterie.settings.settings import load_settings
    from coterie.settings.settings_file import SettingsFile, read_settings_file
    from coterie.system.wall_clock import format_rfc3339, unix_ms

    path = find_settings_path()
    settings = read_settings_file(path) if path.exists() else SettingsFile(path)
    directory = data_dir or load_settings().data_dir
    if data_dir is None:
        require_user_daemon(directory)
    if data_dir is None and not without_files:
        _fetch_named_states(load_settings().socket)
    manifest = write_backup(directory, settings, archive, not without_files, format_rfc3339(unix_ms()))
    size = archive.stat().st_size
    if as_json:
        print_json({"schema": "coterie.backup/1", "archive": str(archive), "bytes": size, "peer": manifest.peer})
        return
    print(archive)
    print_message(f"{colorize('✓', 'green')} {manifest.peer} in {manifest.coterie_name}, {size / 1024**2:.1f} MiB")
    print_message("store the archive securely: it contains this machine's key and secrets")


def _fetch_named_states(socket: Path) -> None:
    """Only two machines need to have a state, and this one may not be among them."""
    from coterie.client.calls.client import Client
    from coterie.client.calls.connection import OptionalRoute

    try:
        with OptionalRoute():
            fetched: StateProblemsDocument = Client(socket).post("/v1/states/fetch", timeout_s=FETCH_S_MAX)
            for state, problem in fetched["problems"].items():
                print_message(f"warning: the backup lacks a version of the state {state}: {problem}")
    except UserError as error:
        print_message(f"the backup has only the named states that are on this machine: {error.message}")


@click.command("restore", epilog="Example:  sudo coterie restore office.tar.gz && sudo coterie service install")
@json_option
@data_dir_option
@click.option("--replace", is_flag=True, help="Delete the existing coterie data first.")
@click.argument("archive", type=click.Path(path_type=Path), metavar="FILE")
def restore(as_json: bool, data_dir: Path | None, replace: bool, archive: Path) -> None:
    """Restore this machine from a `coterie backup` archive.

    Stop the daemon first. Settings are restored too, unless --data-dir is set. On its next start, the daemon fetches
    newer events from other machines before it writes any.
    """
    from coterie.app.backup.contents import find_settings_path, resolve_restore_dir, restore_settings
    from coterie.app.backup.restore import read_manifest, restore_backup

    directory = data_dir or resolve_restore_dir(read_manifest(archive))
    restored = restore_backup(archive, directory, replace)
    manifest, settings_message = restored.manifest, ""
    if restored.settings is not None and data_dir is None:
        settings_message = restore_settings(restored.settings, find_settings_path())
    if as_json:
        print_json({"schema": "coterie.restored/1", "data_dir": str(directory), "peer": manifest.peer})
        return
    print(directory)
    print_message(f"{colorize('✓', 'green')} {manifest.peer} in {manifest.coterie_name}, as of {manifest.made}")
    if settings_message:
        print_message(f"{colorize('✓', 'green')} {settings_message}")
    if restored.is_new_machine:
        print_message(
            f"{colorize('!', 'yellow')} do not start the old machine again: two machines with the same key "
            f"accept no work"
        )
    print_message("next: coterie up, or sudo coterie service install")
