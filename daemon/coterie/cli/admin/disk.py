"""`coterie disk`: show disk usage and free disk space."""

import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar, cast

import click

from coterie.cli.cluster.clock import format_history
from coterie.cli.cluster.hand_over import format_files
from coterie.cli.lazy import CommandGroup
from coterie.cli.options import (
    config_option,
    daemon_options,
    data_dir_option,
    format_location_options,
    get_client,
    single_option,
)
from coterie.cli.render.formatting import format_count, shorten_run_id
from coterie.cli.render.output import colorize, print_json, print_message, print_table, print_text
from coterie.cli.render.terminal_text import sanitize_document
from coterie.cli.runs.targets import find_target, is_execution
from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.client.calls.connection import quote_segment
from coterie.formats.documents import DiskDocument, FreedDocument, FreedRunDocument, WorkflowSizeDocument
from coterie.formats.humanize import format_binary_size
from coterie.formats.quantities import parse_size_bytes
from coterie.system.disk import RESERVED_BYTES_MAX, format_no_space_hint, is_disk_full
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.settings.settings import Settings

DISK_TIMEOUT_S = 600.0  # the daemon may scan a million files and delete some
Document = TypeVar("Document", DiskDocument, FreedDocument)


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
@data_dir_option
@config_option
@click.pass_context
def disk(
    context: click.Context, /, socket: Path | None, as_json: bool, data_dir: Path | None, config: Path | None
) -> None:
    """Show disk usage and free disk space.

    The files of finished runs are deleted by age and by disk quota. See `coterie config keep` for the retention
    settings. Also works while the daemon is stopped; --data-dir and --config select a stopped daemon.
    """
    if context.invoked_subcommand is not None:
        return
    client = get_client(socket)
    result: DiskDocument | Settings = _ask_daemon(
        client, lambda: client.get("/v1/disk", timeout_s=DISK_TIMEOUT_S), data_dir, config
    )
    if isinstance(result, dict):
        document = result
    else:
        from coterie.app.offline_disk import measure_usage

        document = cast("DiskDocument", _to_document(measure_usage(result)))
    if as_json:
        print_json(document)
        return
    _print_usage(sanitize_document(document))
    if document is result:
        print_text(f"history: {format_history(client.clock())}")


def _ask_daemon(
    client: Client, request: Callable[[], Document], data_dir: Path | None, config: Path | None
) -> "Document | Settings":
    """Return the daemon's response or, if it is not running, its settings. Raise UserError if it has no data."""
    if data_dir is not None or config is not None:
        settings = _load_settings(data_dir, config)
        if not _has_data(settings):
            hint = _explain_full_disk(settings) or "check the path; for the system daemon, use sudo"
            raise UserError(f"cannot find a daemon's data in {settings.data_dir}", hint)
        return settings
    try:
        return request()
    except DaemonNotRunning as error:
        if client.is_job_socket:
            raise
        settings = _load_settings(None, None)
        # COTERIE_SOCKET alone names some other daemon, which need not use the default data directory.
        is_located = "data_dir" in settings.model_fields_set or "COTERIE_SOCKET" not in os.environ
        if is_located and client.path == settings.socket and _has_data(settings):
            return settings
        hint = f"to use the data of a stopped daemon, pass --data-dir DIR or use sudo; otherwise, {error.hint}"
        error.hint = (is_located and not _has_data(settings) and _explain_full_disk(settings)) or hint
        raise


def _explain_full_disk(settings: "Settings") -> str:
    """Return the next step if the disk is too full for a daemon's first start, or ""."""
    if not (os.path.isdir(settings.data_dir) and is_disk_full(settings.data_dir)):
        return ""
    return f"the disk is full, and Coterie has nothing to delete; {format_no_space_hint(settings.data_dir)}"


def _load_settings(data_dir: Path | None, config: Path | None) -> "Settings":
    from coterie.settings.settings import load_settings

    return load_settings(config, {} if data_dir is None else {"data_dir": data_dir})


def _to_document(view: object) -> object:
    from pydantic_core import to_jsonable_python

    return to_jsonable_python(view)


def _has_data(settings: "Settings") -> bool:
    from coterie.app.data_directory import STORE_FILE

    return os.path.exists(settings.data_dir / STORE_FILE)


@disk.command("free", epilog="Example:  coterie disk free 5GiB --dry-run")
@daemon_options
@data_dir_option
@config_option
@click.argument("size", type=Size(), required=False)
@click.option("--dry-run", is_flag=True, help="Show what would be deleted without deleting it.")
@single_option("--run", metavar="RUN", help="Delete the files of this finished run instead, on all machines.")
def free(
    socket: Path | None,
    as_json: bool,
    data_dir: Path | None,
    config: Path | None,
    size: int | None,
    dry_run: bool,
    run: str | None,
) -> None:
    """Delete expired files now, and more until SIZE is free.

    The oldest and largest files are deleted first. Files of active runs and of runs pinned with `coterie workflow keep`
    are never deleted. After this command, the `keep` setting also applies to files left by earlier versions.

    Also works while the daemon is stopped, even on a full disk. --data-dir and --config select a stopped daemon.
    """
    parent = click.get_current_context().parent
    if parent is not None:  # the options may also precede `free`
        data_dir, config = data_dir or parent.params["data_dir"], config or parent.params["config"]
    client = get_client(socket)
    if run is not None:
        if size is not None or dry_run or data_dir or config:
            raise UserError("--run needs the daemon, and cannot be combined with SIZE or --dry-run", "omit the others")
        _free_run(client, run, as_json)
        return
    request = {"bytes": size or 0, "try_only": dry_run}
    result: FreedDocument | Settings = _ask_daemon(
        client, lambda: client.post("/v1/disk/free", request, timeout_s=DISK_TIMEOUT_S), data_dir, config
    )
    if isinstance(result, dict):
        document = result
    else:
        from coterie.app.offline_disk import free_space

        document = cast("FreedDocument", _to_document(free_space(result, size or 0, dry_run)))
    if as_json:
        print_json(document)
        return
    _print_deletions(document, size, dry_run)
    if dry_run:
        return
    if not isinstance(result, dict):
        _print_next_step(result.data_dir)
    elif _is_short_of(document, size):
        print_message(f"if you need more space: {format_no_space_hint(None)}")


def _free_run(client: Client, name: str, as_json: bool) -> None:
    target = find_target(client, name)
    if is_execution(target):
        raise UserError(f"{name} is an execution of this machine", "the setting engine_keep_days limits those")
    document: FreedRunDocument = client.post(f"/v1/workflows/{quote_segment(target['run'])}/free", {})
    if as_json:
        print_json(document)
    else:
        runs = ", ".join(map(shorten_run_id, document["runs"]))
        print_message(f"the machines are deleting the files of {runs}; one that is offline does so when it returns")


def _is_short_of(document: FreedDocument, size: int | None) -> bool:
    return sum(deletion["bytes"] for deletion in document["gone"]) < (size or 0)


def _print_next_step(data_dir: Path) -> None:
    free_bytes = shutil.disk_usage(data_dir).free
    print_message(f"{format_binary_size(free_bytes)} free")
    if free_bytes < RESERVED_BYTES_MAX:
        print_message(f"jobs may need more space: {format_no_space_hint(data_dir)}")
    print_message(f"next, unless the daemon is a service: coterie up -d{format_location_options()}")


def _print_deletions(document: FreedDocument, size: int | None, dry_run: bool) -> None:
    for deletion in document["gone"]:
        verb = "would delete" if dry_run else "deleted"
        print_text(
            f"{verb} {format_count(deletion['files'], 'file')} ({format_binary_size(deletion['bytes'])}) "
            f"{deletion['why']}"
        )
    if _is_short_of(document, size):
        print_message(
            "cannot free more: the remaining files belong to active, pinned or undelivered runs, or were used recently"
        )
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
    if single := disk["single_copies"]:
        print_text(
            f"files of runs with only one copy, on this machine: {format_files(single) if single['files'] else 'none'}"
        )
    if disk["kept_runs"]:
        print_text(f"pinned runs: {', '.join(map(shorten_run_id, disk['kept_runs']))}")
    for schedule in disk.get("undelivered", ()):  # a daemon of 0.7.0 has none
        name = schedule["name"]
        print_text(
            f"kept until delivered: {format_count(schedule['runs'], 'run')} of {name}, "
            f"{format_binary_size(schedule['bytes'])}; run `coterie output {name} --new`, "
            f"or give them up with `coterie state remove {name}`"
        )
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
