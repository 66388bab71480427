"""`coterie disk`: show disk usage and free disk space."""

from collections.abc import Sequence
from pathlib import Path

import click

from coterie.cli.cluster.clock import format_history
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.formatting import format_count, shorten_run_id
from coterie.cli.render.output import colorize, print_json, print_message, print_table, print_text
from coterie.cli.render.terminal_text import sanitize_document
from coterie.formats.documents import DiskDocument, WorkflowSizeDocument
from coterie.formats.humanize import format_binary_size
from coterie.formats.quantities import parse_size_bytes


class Size(click.ParamType[int, str]):
    """A size such as 5GiB, converted to bytes."""

    name = "size"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return parse_size_bytes(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


@click.group("disk", cls=CommandGroup, invoke_without_command=True)
@daemon_options
@click.pass_context
def disk(context: click.Context, /, socket: Path | None, as_json: bool) -> None:
    """Show disk usage and free disk space.

    The files of finished runs are deleted by age and by disk quota. See `coterie config keep` for the retention
    settings.
    """
    if context.invoked_subcommand is None:
        client = get_client(socket)
        document = client.disk()
        if as_json:
            print_json(document)
        else:
            _print_usage(sanitize_document(document))
            print_text(f"history: {format_history(client.clock())}")


@disk.command("free", epilog="Example:  coterie disk free 5GiB --dry-run")
@daemon_options
@click.argument("size", type=Size(), required=False)
@click.option("--dry-run", is_flag=True, help="Show what would be deleted without deleting it.")
def free(socket: Path | None, as_json: bool, size: int | None, dry_run: bool) -> None:
    """Delete expired files now, and more until SIZE is free.

    The oldest and largest files are deleted first. Files of active runs and of runs pinned with `coterie workflow keep`
    are never deleted. After this command, the `keep` setting also applies to files left by earlier versions.
    """
    document = get_client(socket).free_disk(size or 0, dry_run)
    if as_json:
        print_json(document)
        return
    for deletion in document["gone"]:
        verb = "would delete" if dry_run else "deleted"
        print_text(
            f"{verb} {format_count(deletion['files'], 'file')} ({format_binary_size(deletion['bytes'])}) "
            f"{deletion['why']}"
        )
    total = sum(deletion["bytes"] for deletion in document["gone"])
    if total < (size or 0):
        print_message("cannot free more: the remaining files belong to active or pinned runs, or were used recently")
    elif not document["gone"]:
        print_message("nothing has expired; to delete files early, pass a size: coterie disk free 5GiB")


def _print_usage(disk: DiskDocument) -> None:
    print_text(f"{colorize(disk['data_dir'], 'bold')}: {format_binary_size(disk['free_bytes'])} free")
    rows = [
        [
            part["name"],
            format_binary_size(part["bytes"]),
            "" if part["files"] is None else str(part["files"]),
            part["bound"],
        ]
        for part in disk["parts"]
    ]
    print_table(["category", "size", "files", "limit"], rows)
    _print_workflow_sizes(disk["workflows"])
    if disk["kept_runs"]:
        print_text(f"pinned runs: {', '.join(map(shorten_run_id, disk['kept_runs']))}")
    if disk["found_bytes"]:
        print_text(
            f"{format_binary_size(disk['found_bytes'])} from earlier runs is not subject to retention yet; "
            "run `coterie disk free` to let it expire too"
        )


def _print_workflow_sizes(workflows: Sequence[WorkflowSizeDocument]) -> None:
    if workflows:
        print_text("")
        print_table(
            ["workflow", "size"], [[usage["workflow"], format_binary_size(usage["bytes"])] for usage in workflows]
        )
