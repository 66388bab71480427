"""`coterie disk`: who takes how much of this machine's disk, and how to make room."""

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
    """An amount such as 5GiB, in bytes."""

    name = "size"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Reads the text; fails with a usage error."""
        try:
            return size_bytes(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


@click.group("disk", cls=CommandGroup, invoke_without_command=True)
@daemon_options
@click.pass_context
def disk(context: click.Context, /, socket: Path | None, as_json: bool) -> None:
    """Show who takes how much of this machine's disk, and make room.

    What runs leave goes by age and by a share of the disk, as the setting `keep` says: see `coterie config keep`.
    """
    if context.invoked_subcommand is None:
        client = client_of(socket)
        document = client.disk()
        if as_json:
            print_json(document)
        else:
            _show(text_alone(document))
            show(f"the clock has {history_told(client.clock())}")


@disk.command("free", epilog="Example:  coterie disk free 5GiB --dry-run")
@daemon_options
@click.argument("size", type=Size(), required=False)
@click.option("--dry-run", is_flag=True, help="Only say what would go.")
def free(socket: Path | None, as_json: bool, size: int | None, dry_run: bool) -> None:
    """Make room now: remove what the setting `keep` lets go, and more until SIZE is free.

    The oldest and largest files go first. Those of runs that go on, or that `coterie workflow keep` keeps, never do.
    What an earlier version left here goes by the setting from then on, too.
    """
    document = client_of(socket).free_disk(size or 0, dry_run)
    if as_json:
        print_json(document)
        return
    for gone in document["gone"]:
        verb = "would go" if dry_run else "went"
        show(f"{count(gone['files'], 'file')} of {size_text(gone['bytes'])} {verb} {gone['why']}")
    total = sum(gone["bytes"] for gone in document["gone"])
    if total < (size or 0):
        say("no more can go: all else is needed by runs that go on or are kept, or was used just now")
    elif not document["gone"]:
        say("there is nothing to remove: `coterie disk free 5GiB` removes files before their time")


def _show(disk: DiskDocument) -> None:
    show(f"{paint(disk['data_dir'], 'bold')}: {size_text(disk['free_bytes'])} of the disk are free")
    rows = [
        [part["name"], size_text(part["bytes"]), "" if part["files"] is None else str(part["files"]), part["bound"]]
        for part in disk["parts"]
    ]
    print_table(["what", "size", "files", "bounded by"], rows)
    _show_workflows(disk["workflows"])
    if disk["kept_runs"]:
        show(f"kept for good: {', '.join(map(short_run, disk['kept_runs']))}")
    if disk["found_bytes"]:
        show(
            f"{size_text(disk['found_bytes'])} of earlier runs stay until you decide: "
            "`coterie disk free` lets them go by age, too"
        )


def _show_workflows(workflows: Sequence[WorkflowSizeDocument]) -> None:
    if workflows:
        show("")
        print_table(["workflow", "size"], [[each["workflow"], size_text(each["bytes"])] for each in workflows])
