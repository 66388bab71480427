"""The live screen of `coterie top`."""

import os
import sys
import termios
import threading
import tty
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from functools import partial
from time import monotonic

from rich.console import Console, Group, RenderableType
from rich.text import Text

from coterie.cli.cluster.top_document import (
    GOING_ON,
    PRESENT,
    RUNS_MAX,
    TopDocument,
    TopMachineDocument,
    headline,
    overview,
    queue_rows,
    running_rows,
)
from coterie.cli.render.live import TICK_S, draw
from coterie.cli.render.terminal_text import cut, one_line, padded, text_alone, visible_width
from coterie.cli.workflow.follow import ChangeCounter
from coterie.client.calls.client import Client
from coterie.formats.documents import RunDocument

LOOK_S = 0.5
"""The machines are asked for so often at most, however much happens."""
MACHINE_CHARS_MAX = 32
GAP = 2
WIDE = 120
"""Narrower screens do without the ids of runs."""
RUN_COLUMN = 2
NAMES = 4  # a workflow, a job and a machine have a quarter of the width each at most
QUIT = frozenset({b"q", b"Q", b""})
STATES = {"suspect": ("?", "yellow"), "gone": ("✗", "red"), "unknown": ("·", "bright_black")}


class CoterieFollower:
    """The runs that go on, kept up to date by a thread that dies with the command."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._changes = ChangeCounter()
        self._runs: dict[str, RunDocument] = {}
        self.is_left = False
        self._changes.read(self._follow)

    def after(self, seen: int, timeout_s: float) -> tuple[int, list[RunDocument]]:
        """(version, runs) once there is a later version, or after `timeout_s`. Raises what ended the news."""
        version, error = self._changes.after(seen, timeout_s)
        if error is not None:
            raise error
        return version, self._changes.look(lambda: list(self._runs.values()))

    def leave(self) -> None:
        """Somebody has seen enough."""
        self.is_left = True
        self._changes.change()

    def _follow(self) -> None:
        events = self._client.events()
        next(events, None)  # from here on no change is missed
        self._changes.change(partial(self._now, self._client.runs(RUNS_MAX)["runs"]))
        for event, document in events:
            if event == "run":
                self._changes.change(partial(self._now, [document]))
            else:
                self._changes.change()

    def _now(self, runs: Sequence[RunDocument]) -> None:
        for run in runs:
            if run["status"] in GOING_ON:
                self._runs[run["run"]] = run
            else:
                self._runs.pop(run["run"], None)


def watch_coterie_live(client: Client) -> None:
    """Draws the coterie until somebody types q. Raises what ended the news."""
    console = Console()
    follower = CoterieFollower(client)
    looked_at = float("-inf")

    def look(seen: int) -> tuple[int, RenderableType | None, bool | None]:
        nonlocal looked_at
        seen, runs = follower.after(seen, TICK_S)
        if follower.is_left or monotonic() - looked_at < LOOK_S:
            return seen, None, follower.is_left or None
        looked_at = monotonic()
        return seen, screen(text_alone(overview(client, runs)), console.width, console.height), None

    with _keys(follower):
        draw(console, look, screen=True)


@contextmanager
def _keys(follower: CoterieFollower) -> Generator[None]:
    """Has single keys heard, where a terminal has some."""
    if not sys.stdin.isatty():
        yield
        return
    terminal = sys.stdin.fileno()
    before = termios.tcgetattr(terminal)

    def listen() -> None:
        while os.read(terminal, 1) not in QUIT:
            pass
        follower.leave()

    tty.setcbreak(terminal)
    try:
        threading.Thread(target=listen, daemon=True).start()
        yield
    finally:
        termios.tcsetattr(terminal, termios.TCSADRAIN, before)


def screen(picture: TopDocument, width: int, height: int) -> RenderableType:
    """The picture in `height` lines at most; where there is more, each part has its share of them."""
    cells = _machine_cells(picture["machines"])
    beside = max(width // (max((cell.cell_len for cell in cells.values()), default=0) + GAP), 1)
    running, queue = running_rows(picture), queue_rows(picture)
    parts = [-(-len(cells) // beside), len(running), len(queue)]
    room = height - 1 - sum(2 for part in parts if part)  # the headline, and above each part a blank line and a heading
    shown = shares(parts, max(room, 0))
    title = Text.assemble((one_line(picture["coterie"]), "bold"), "  ", headline(picture))
    title.no_wrap, title.overflow = True, "ellipsis"
    lines: list[RenderableType] = [title]
    if shown[0]:
        chosen = _busiest(picture["machines"], shown[0] * beside)
        row = [cells[machine["peer"]] for machine in chosen]
        lines += ["", _heading("machines", len(cells), len(row), "machines")]
        lines += [_joined(row[at : at + beside]) for at in range(0, len(row), beside)]
    for name, rows, rows_max in (("running", running, shown[1]), ("queue", queue, shown[2])):
        if rows_max:
            lines += ["", _heading(name, len(rows), rows_max, "jobs"), *_job_lines(rows[:rows_max], width)]
    return Group(*lines)


def shares(wanted: Sequence[int], room: int) -> list[int]:
    """Divides `room`: who wants less than an equal share gets that, and the others share what is left."""
    given = [0] * len(wanted)
    for place, index in enumerate(sorted(range(len(wanted)), key=wanted.__getitem__)):
        given[index] = min(wanted[index], room // (len(wanted) - place))
        room -= given[index]
    return given


def _heading(name: str, there: int, shown: int, what: str) -> Text:
    told = f"  {shown:,} of {there:,} {what}" if shown < there else ""
    return Text(name.upper() + told, "bright_black", no_wrap=True, overflow="ellipsis")


def _busiest(machines: Sequence[TopMachineDocument], places: int) -> list[TopMachineDocument]:
    """The busiest machines that there are places for, by name: so each keeps its place while its jobs come and go."""
    by_use = sorted(machines, key=lambda each: (each["state"] not in PRESENT, -each["running"], each["name"]))
    return sorted(by_use[:places], key=lambda each: (each["state"] not in PRESENT, each["name"]))


def _machine_cells(machines: Sequence[TopMachineDocument]) -> dict[str, Text]:
    """Draws each machine, by its id; all take the same room."""
    names = [cut(one_line(each["name"]), MACHINE_CHARS_MAX) for each in machines]
    widest = max(map(visible_width, names), default=0)
    return {each["peer"]: _machine(each, padded(name, widest)) for each, name in zip(machines, names, strict=True)}


def _joined(cells: Sequence[Text]) -> Text:
    line = Text(" " * GAP).join(cells)
    line.no_wrap, line.overflow = True, "ellipsis"
    return line


def _machine(machine: TopMachineDocument, name: str) -> Text:
    state = machine["state"]
    sign, colour = STATES.get(state, ("●", "cyan") if machine["running"] else ("○", "green"))
    told = f"{machine['free']}/{machine['slots']} free" if state in PRESENT else state
    told = "draining" if machine.get("draining") and state in PRESENT else told
    return Text.assemble((f"{sign} ", colour), name, (f"  {told:<8}", colour))


def _job_lines(rows: Sequence[Sequence[str]], width: int) -> list[Text]:
    """Makes a line for each job. Names have a share of the width at most, and the sentence at the end has the rest."""
    if width < WIDE:
        rows = [[*row[:RUN_COLUMN], *row[RUN_COLUMN + 1 :]] for row in rows]
    *names, told = zip(*rows, strict=True)
    columns = [[cut(one_line(cell), max(width // NAMES, 1)) for cell in column] for column in names]
    widths = [max(map(visible_width, column)) for column in columns]
    lines = [
        Text("  ".join(map(padded, cells, widths)), no_wrap=True, overflow="ellipsis")
        for cells in zip(*columns, strict=True)
    ]
    return [line.append(f"  {one_line(text)}", "bright_black") for line, text in zip(lines, told, strict=True)]
