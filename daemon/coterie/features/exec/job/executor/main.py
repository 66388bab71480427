"""Runs the set-up once, and then the lanes that the pilot asks for."""

import json
import os
import signal
import threading
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from coterie.features.exec.invocation import INPUTS_FILE, REQUIREMENTS_FILE, Invocation
from coterie.features.exec.job.checkout import Checkout, set_up_checkout
from coterie.features.exec.job.error_lines import write_log
from coterie.features.exec.job.executor.lane import Lane, Shared
from coterie.features.exec.job.launcher import Launcher
from coterie.features.exec.placeholders import ItemKind, Template
from coterie.formats.file_archive import escape_name, scan_outputs
from coterie.formats.generated_steps import FIRST_LINE, LAST_LINE
from coterie.formats.result_guard import ResultGuard
from coterie.lists.executor.connection import Connection, PilotGone
from coterie.lists.executor.memory_watch import MemoryWatch
from coterie.lists.executor.thread_limits import limit_threads
from coterie.lists.executor_frames import SETTINGS_VARIABLE, SOCKET_VARIABLE, FromExecutor, Separation
from coterie.source.walker import walk
from coterie.tries.open_watch import OpenWatch
from coterie.tries.trees import Needs, Trees
from coterie_protocols.errors import UserError, format_truncated_list


def run_executor(invocation: Invocation, temporary: Path) -> int:
    address = Path(os.environ.pop(SOCKET_VARIABLE))
    settings = json.loads(os.environ.pop(SETTINGS_VARIABLE))
    control = Connection(address)
    home = Path(os.environ["HOME"])
    guard = ResultGuard.create(os.environ)
    launcher = Launcher(invocation)
    launcher.prepare()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, _raise_gone)
    lanes: list[Lane] = []
    with suppress(PilotGone):
        write_log(FIRST_LINE)
        try:
            opened = _create_open_watch() if invocation.is_observed else None
            checkout = set_up_checkout(launcher, home, temporary, partial(_require_empty_outputs, launcher), opened)
            trees = _create_trees(launcher, checkout, temporary, settings, opened)
        except (UserError, OSError) as error:
            control.send(FromExecutor.UNABLE, reason=error.describe() if isinstance(error, UserError) else str(error))
            return 1
        finally:
            write_log(LAST_LINE)
        control.send(FromExecutor.READY, is_serial=trees.is_serial)
        limit_threads(1 if trees.is_serial else settings["items_at_once"])
        template = Template(invocation.arguments, _get_item_kind(invocation), invocation.aliases)
        memory = MemoryWatch(settings["memory"])
        shared = Shared(launcher, template, trees, checkout, memory, settings, temporary, guard)
        while True:
            control.receive()
            lanes.append(Lane(shared, Connection(address)))
            threading.Thread(target=lanes[-1].serve, daemon=True).start()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    launcher.is_stopping = True
    for lane in lanes:
        lane.busy.acquire()  # its command gets its grace period, and it starts no other
    return 0


def _get_item_kind(invocation: Invocation) -> ItemKind:
    if invocation.has_stdin:
        return ItemKind.CHUNK
    if invocation.has_basic_placeholders:
        return ItemKind.BASIC_LINE
    return ItemKind.ROW if invocation.has_rows else ItemKind.LINE


def _raise_gone(*_: object) -> None:
    raise PilotGone


def _create_open_watch() -> OpenWatch:
    """The list of the inputs is not a file of the project, so no try may see it."""
    from coterie.features.exec.changes.job_repository import REPOSITORY_DIR, split_names  # slow to import

    inputs: set[str] = set()
    listing = Path(INPUTS_FILE)
    if listing.exists():
        inputs.update(split_names(os.fsdecode(listing.read_bytes())))
        listing.unlink()
    opened = OpenWatch(Path.cwd(), {REPOSITORY_DIR, REQUIREMENTS_FILE}.__contains__, inputs)
    if os.environ.get("PYTHONPYCACHEPREFIX"):  # an earlier job can have left bytecode there, so no import need open one
        opened.add([name for name, _ in walk(Path.cwd()) if name.endswith(".py")])
    return opened


def _require_empty_outputs(launcher: Launcher) -> None:
    """Directories that the set-up has made there stay, for each item."""
    invocation = launcher.invocation
    files = [
        entry.name for entry in scan_outputs(launcher.directory, invocation.outputs).entries if not entry.is_directory
    ]
    if files and invocation.is_strict:
        names = format_truncated_list(map(escape_name, files))
        raise UserError(
            f"--setup wrote files into --output, which belong to no item: {names}",
            "write them elsewhere",
        )
    for name in files:
        (launcher.directory / name).unlink()
    for name in invocation.outputs:
        (launcher.directory / name).mkdir(parents=True, exist_ok=True)


def _create_trees(
    launcher: Launcher, checkout: Checkout, temporary: Path, settings: dict[str, Any], opened: OpenWatch | None
) -> Trees:
    invocation = launcher.invocation
    needs = Needs(
        has_own_files=bool(invocation.outputs or invocation.has_input_files or invocation.has_changes),
        needs_checkout_path=launcher.may_know_path,
        is_serial=settings["is_serial"],
        clean_copy=None if checkout.tracker is None else checkout.tracker.clean,
    )
    return Trees(checkout.set_up, needs, temporary / "lanes", Separation(settings["separation"]), opened)
