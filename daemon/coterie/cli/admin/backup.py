"""`coterie backup` and `coterie restore`."""

from pathlib import Path

import click

from coterie.cli.options import json_option
from coterie.cli.render.output import paint, print_json, say

data_dir_option = click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="The daemon's data  [default: as in its settings]",
)


@click.command("backup", epilog="Example:  sudo coterie backup /mnt/backups/office.tar.gz")
@json_option
@data_dir_option
@click.option("--without-files", is_flag=True, help="Leave out blobs, logs and artifacts.")
@click.argument("archive", type=click.Path(path_type=Path), metavar="FILE")
def backup(as_json: bool, data_dir: Path | None, without_files: bool, archive: Path) -> None:
    """Write this machine's key, clock and files to an archive.

    Its settings and secrets too. The daemon may run meanwhile. Whoever has the archive can pose as this machine.
    """
    from coterie.admin.backup.contents import require_own, settings_path
    from coterie.admin.backup.writing import write_backup
    from coterie.settings.settings import load_settings
    from coterie.settings.settings_file import SettingsFile, read_settings_file
    from coterie.system.wall_clock import rfc3339, unix_ms

    path = settings_path()
    settings = read_settings_file(path) if path.exists() else SettingsFile(path)
    where = data_dir or load_settings().data_dir
    if data_dir is None:
        require_own(where)
    manifest = write_backup(where, settings, archive, not without_files, rfc3339(unix_ms()))
    size = archive.stat().st_size
    if as_json:
        print_json({"schema": "coterie.backup/1", "archive": str(archive), "bytes": size, "peer": manifest.peer})
        return
    print(archive)
    say(f"{paint('✓', 'green')} {manifest.peer} in {manifest.coterie_name}, {size / 1024**2:.1f} MiB")
    say("keep it as safe as the machine: it holds the key and the secrets")


@click.command("restore", epilog="Example:  sudo coterie restore office.tar.gz && sudo coterie service install")
@json_option
@data_dir_option
@click.option("--replace", is_flag=True, help="Remove the data of the coterie that is there.")
@click.argument("archive", type=click.Path(path_type=Path), metavar="FILE")
def restore(as_json: bool, data_dir: Path | None, replace: bool, archive: Path) -> None:
    """Restore this machine from an archive of `coterie backup`. The daemon has to be stopped.

    Settings come back too, unless --data-dir is given. When the daemon starts, it gets from other members what was
    written since the backup, before it writes anything itself.
    """
    from coterie.admin.backup.contents import data_dir_of, put_settings, settings_path
    from coterie.admin.backup.restoring import read_manifest, restore_backup

    where = data_dir or data_dir_of(read_manifest(archive))
    restored = restore_backup(archive, where, replace)
    manifest, told = restored.manifest, ""
    if restored.settings is not None and data_dir is None:
        told = put_settings(restored.settings, settings_path())
    if as_json:
        print_json({"schema": "coterie.restored/1", "data_dir": str(where), "peer": manifest.peer})
        return
    print(where)
    say(f"{paint('✓', 'green')} {manifest.peer} in {manifest.coterie_name}, as of {manifest.made}")
    if told:
        say(f"{paint('✓', 'green')} {told}")
    if restored.has_moved:
        say(f"{paint('!', 'yellow')} never start the old machine again: two with one key take no work")
    say("next: coterie up, or sudo coterie service install")
