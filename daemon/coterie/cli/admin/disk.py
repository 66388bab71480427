"""`coterie disk`: show disk usage and free disk space."""

from collections.abc import Sequence
from pathlib import Path

import click

from coterie.cli.cluster.clock import history_told
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.formatting import count, short_run
from coterie.cli.render.output import paint, print_json, print_table, say, show
from coterie.cli.render.terminal_text import text_alone
from coterie.formats.documents import DiskDocument, WorkflowSizeDocument
from coterie.formats.quantities import size_bytes
from coterie.sandbox.processes.limits import size_text


class Size(click.ParamType[int, str]):
    """A size such as 5GiB, converted to bytes."""

    name = "size"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return size_bytes(value)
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
        client = client_of(socket)
        document = client.disk()
        if as_json:
            print_json(document)
        else:
            _show(text_alone(document))
            show(f"history: {history_told(client.clock())}")


@disk.command("free", epilog="Example:  coterie disk free 5GiB --dry-run")
@daemon_options
@click.argument("size", type=Size(), required=False)
@click.option("--dry-run", is_flag=True, help="Show what would be deleted without deleting it.")
def free(socket: Path | None, as_json: bool, size: int | None, dry_run: bool) -> None:
    """Delete expired files now, and more until SIZE is free.

    The oldest and largest files are deleted first. Files of active runs and of runs pinned with `coterie workflow keep`
    are never deleted. After this command, the `keep` setting also applies to files left by earlier versions.
    """
    document = client_of(socket).free_disk(size or 0, dry_run)
    if as_json:
        print_json(document)
        return
    for deletion in document["gone"]:
        verb = "would delete" if dry_run else "deleted"
        show(f"{verb} {count(deletion['files'], 'file')} ({size_text(deletion['bytes'])}) {deletion['why']}")
    total = sum(deletion["bytes"] for deletion in document["gone"])
    if total < (size or 0):
        say("cannot free more: the remaining files belong to active or pinned runs, or were used recently")
    elif not document["gone"]:
        say("nothing has expired; to delete files early, pass a size: coterie disk free 5GiB")


def _show(disk: DiskDocument) -> None:
    show(f"{paint(disk['data_dir'], 'bold')}: {size_text(disk['free_bytes'])} free")
    rows = [
        [part["name"], size_text(part["bytes"]), "" if part["files"] is None else str(part["files"]), part["bound"]]
        for part in disk["parts"]
    ]
    print_table(["category", "size", "files", "limit"], rows)
    _show_workflows(disk["workflows"])
    if disk["kept_runs"]:
        show(f"pinned runs: {', '.join(map(short_run, disk['kept_runs']))}")
    if disk["found_bytes"]:
        show(
            f"{size_text(disk['found_bytes'])} from earlier runs is not subject to retention yet; run `coterie "
            "disk free` to let it expire too"
        )


def _show_workflows(workflows: Sequence[WorkflowSizeDocument]) -> None:
    if workflows:
        show("")
        print_table(["workflow", "size"], [[usage["workflow"], size_text(usage["bytes"])] for usage in workflows])
