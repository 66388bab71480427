"""Runs the set-up once, and then the lanes that the pilot asks for."""

import json
import os
import signal
import threading
from contextlib import suppress
from pathlib import Path

from coterie.features.exec.invocation import Invocation
from coterie.features.exec.job.error_lines import write_log
from coterie.features.exec.job.executor.lane import Lane, Shared
from coterie.features.exec.job.executor.trees import Trees
from coterie.features.exec.job.launcher import Launcher
from coterie.features.exec.placeholders import ItemKind, Template
from coterie.formats.generated_steps import FIRST_LINE, LAST_LINE
from coterie.lists.executor.connection import Connection, PilotGone
from coterie.lists.executor.memory_watch import MemoryWatch
from coterie.lists.executor.thread_limits import limit_threads
from coterie.lists.executor_frames import SETTINGS_VARIABLE, SOCKET_VARIABLE, FromExecutor
from coterie_protocols.errors import UserError


def run_executor(invocation: Invocation, temporary: Path) -> int:
    address = Path(os.environ.pop(SOCKET_VARIABLE))
    settings = json.loads(os.environ.pop(SETTINGS_VARIABLE))
    control = Connection(address)
    home = Path(os.environ["HOME"])
    kind = _choose_trees(invocation)
    trees = kind(invocation, Path.cwd(), home, temporary / ".coterie-lanes", is_serial=settings["is_serial"])
    launcher = Launcher(invocation)
    launcher.prepare()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, _raise_gone)
    lanes: list[Lane] = []
    with suppress(PilotGone):
        if not _set_up(launcher, trees, control):
            return 1
        limit_threads(settings["items_at_once"])
        template = Template(invocation.arguments, _get_item_kind(invocation), invocation.aliases)
        memory = MemoryWatch(settings["memory"])
        shared = Shared(
            launcher, template, trees, memory, Path(settings["exchange"]), settings["part_bytes"], temporary
        )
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


def _choose_trees(invocation: Invocation) -> type[Trees]:
    if not invocation.has_changes:
        return Trees
    from coterie.features.exec.job.executor.clean_trees import CleanTrees  # slow to import

    return CleanTrees


def _get_item_kind(invocation: Invocation) -> ItemKind:
    if invocation.has_stdin:
        return ItemKind.CHUNK
    if invocation.has_basic_placeholders:
        return ItemKind.BASIC_LINE
    return ItemKind.ROW if invocation.has_rows else ItemKind.LINE


def _raise_gone(*_: object) -> None:
    raise PilotGone


def _set_up(launcher: Launcher, trees: Trees, control: Connection) -> bool:
    write_log(FIRST_LINE)
    try:
        trees.prepare_set_up()
        launcher.set_up()
        trees.finish_set_up()
    except (UserError, OSError) as error:
        control.send(FromExecutor.UNABLE, reason=str(error))
        return False
    finally:
        write_log(LAST_LINE)
    control.send(FromExecutor.READY)
    return True
