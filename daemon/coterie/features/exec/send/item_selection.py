"""Reads the items that a command's options name, and checks its placeholders against them."""

from collections.abc import Iterable
from pathlib import Path

from coterie.cli.render.output import print_message
from coterie.features.exec.options import Options
from coterie.features.exec.placeholders import ItemKind, Template
from coterie.features.exec.send.items import Items, combine_items, name_columns, read_items, require_item_count
from coterie.features.exec.send.lists.chunks import Chunks
from coterie.features.exec.send.own_outputs import refuse_output_as_list
from coterie.features.exec.send.template_checks import check_template
from coterie.formats.humanize import truncate_to_line
from coterie.lists.host_names import find_host


def select_items(options: Options, files: Iterable[str], scratch: Path) -> Items:
    """`files` are the items of `--each-file`. One command has no items. Raise UserError or OSError."""
    arguments = options.arguments
    if not options.has_items:
        return ()
    refuse_output_as_list(options)
    if options.each_chunk is not None:
        check_template(Template(arguments, ItemKind.CHUNK))
        return Chunks(options.each_chunk, options.chunk_size, scratch)
    if options.each_row is not None:
        from coterie.features.exec.send.lists.rows import read_rows

        return read_rows(options.each_row, Template(arguments, ItemKind.ROW))
    if options.has_rows:
        check_template(Template(arguments, ItemKind.ROW), name_columns(len(options.each)))
        return combine_items(list(map(read_items, options.each)))
    check_template(Template(arguments, ItemKind.LINE))
    items = read_items(options.each[0]) if options.each else list(files)
    require_item_count(len(items))
    return items


def warn_about_missing_hosts(items: Items) -> None:
    if item := next((item for item in items if not find_host(item)), ""):
        print_message(f"warning: items without a URL share one --host-rate, such as {truncate_to_line(item, 80)!r}")
