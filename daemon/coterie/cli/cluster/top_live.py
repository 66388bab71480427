"""The live view of `coterie top`."""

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

from coterie.cli.cluster.member_tables import MEMBER_STATE_LABELS
from coterie.cli.cluster.top_document import (
    ACTIVE_STATUSES,
    ONLINE_STATES,
    RUNS_MAX,
    TopDocument,
    TopMachineDocument,
    build_overview,
    format_headline,
    format_queue_rows,
    format_running_rows,
)
from coterie.cli.render.live import TICK_S, draw
from coterie.cli.render.terminal_text import (
    flatten_line,
    pad_to_width,
    sanitize_document,
    truncate_middle,
    visible_width,
)
from coterie.cli.runs.follow import ChangeCounter
from coterie.client.calls.client import Client
from coterie.formats.capacity import format_capacity
from coterie.formats.documents import RunDocument

REFRESH_INTERVAL_S = 0.5
"""The minimum interval between member queries, regardless of the event rate."""
MACHINE_CHARS_MAX = 32
GAP = 2
WIDE_SCREEN_COLUMNS = 120
"""Run IDs are omitted on narrower screens."""
RUN_COLUMN = 2
NAME_WIDTH_DIVISOR = 4  # workflow, job and machine names each get at most a quarter of the width
QUIT_KEYS = frozenset({b"q", b"Q", b""})
STATE_STYLES = {"suspect": ("?", "yellow"), "gone": ("✗", "red"), "unknown": ("·", "bright_black")}


class CoterieFollower:
    """The active runs, kept up to date by a daemon thread."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._changes = ChangeCounter()
        self._runs: dict[str, RunDocument] = {}
        self.quit_requested = False
        self._changes.start_reader(self._follow)

    def wait_for_change(self, seen: int, timeout_s: float) -> tuple[int, list[RunDocument]]:
        """Return (version, runs) once the version exceeds `seen`, or after `timeout_s`.

        Raise the error that ended the event stream, if any.
        """
        version, error = self._changes.wait_for_change(seen, timeout_s)
        if error is not None:
            raise error
        return version, self._changes.read_locked(lambda: list(self._runs.values()))

    def request_quit(self) -> None:
        self.quit_requested = True
        self._changes.notify()

    def _follow(self) -> None:
        events = self._client.events()
        next(events, None)  # once subscribed, no change can be missed
        self._changes.notify(partial(self._update_runs, self._client.runs(RUNS_MAX)["runs"]))
        for event, document in events:
            if event == "run":
                self._changes.notify(partial(self._update_runs, [document]))
            else:
                self._changes.notify()

    def _update_runs(self, runs: Sequence[RunDocument]) -> None:
        for run in runs:
            if run["status"] in ACTIVE_STATUSES:
                self._runs[run["run"]] = run
            else:
                self._runs.pop(run["run"], None)


def watch_coterie_live(client: Client) -> None:
    """Show the live view until the user presses q. Raise any error from the event stream."""
    console = Console()
    follower = CoterieFollower(client)
    refreshed_at = float("-inf")

    def next_frame(seen: int) -> tuple[int, RenderableType | None, bool | None]:
        nonlocal refreshed_at
        seen, runs = follower.wait_for_change(seen, TICK_S)
        if follower.quit_requested or monotonic() - refreshed_at < REFRESH_INTERVAL_S:
            return seen, None, follower.quit_requested or None
        refreshed_at = monotonic()
        return seen, render_screen(sanitize_document(build_overview(client, runs)), console.width, console.height), None

    with _listen_for_quit(follower):
        draw(console, next_frame, screen=True)


@contextmanager
def _listen_for_quit(follower: CoterieFollower) -> Generator[None]:
    """Read unbuffered keys and stop the follower on q, if stdin is a terminal."""
    if not sys.stdin.isatty():
        yield
        return
    terminal = sys.stdin.fileno()
    saved_mode = termios.tcgetattr(terminal)

    def listen() -> None:
        while os.read(terminal, 1) not in QUIT_KEYS:
            pass
        follower.request_quit()

    tty.setcbreak(terminal)
    try:
        threading.Thread(target=listen, daemon=True).start()
        yield
    finally:
        termios.tcsetattr(terminal, termios.TCSADRAIN, saved_mode)


def render_screen(document: TopDocument, width: int, height: int) -> RenderableType:
    """Render the view in at most `height` lines, dividing them among the sections if they do not all fit."""
    cells = _render_machine_cells(document["machines"])
    per_row = max(width // (max((cell.cell_len for cell in cells.values()), default=0) + GAP), 1)
    running, queue = format_running_rows(document), format_queue_rows(document)
    parts = [-(-len(cells) // per_row), len(running), len(queue)]
    available = height - 1 - sum(2 for part in parts if part)  # the headline, plus two lines per section
    shown = allocate_lines(parts, max(available, 0))
    title = Text.assemble((flatten_line(document["coterie"]), "bold"), "  ", format_headline(document))
    title.no_wrap, title.overflow = True, "ellipsis"
    lines: list[RenderableType] = [title]
    if shown[0]:
        machines = _select_busiest(document["machines"], shown[0] * per_row)
        row = [cells[machine["peer"]] for machine in machines]
        lines += ["", _render_heading("machines", len(cells), len(row), "machines")]
        lines += [_join_cells(row[start : start + per_row]) for start in range(0, len(row), per_row)]
    for name, rows, rows_max in (("running", running, shown[1]), ("queue", queue, shown[2])):
        if rows_max:
            lines += [
                "",
                _render_heading(name, len(rows), rows_max, "jobs"),
                *_render_job_lines(rows[:rows_max], width),
            ]
    return Group(*lines)


def allocate_lines(requested: Sequence[int], available: int) -> list[int]:
    """Divide `available` lines fairly: small requests are met in full, and the others share the remainder."""
    allocated = [0] * len(requested)
    for rank, index in enumerate(sorted(range(len(requested)), key=requested.__getitem__)):
        allocated[index] = min(requested[index], available // (len(requested) - rank))
        available -= allocated[index]
    return allocated


def _render_heading(name: str, total: int, shown: int, noun: str) -> Text:
    suffix = f"  {shown:,} of {total:,} {noun}" if shown < total else ""
    return Text(name.upper() + suffix, "bright_black", no_wrap=True, overflow="ellipsis")


def _select_busiest(machines: Sequence[TopMachineDocument], limit: int) -> list[TopMachineDocument]:
    """Return the `limit` busiest machines, sorted by name so that their positions stay stable."""
    by_use = sorted(
        machines, key=lambda machine: (machine["state"] not in ONLINE_STATES, -machine["running"], machine["name"])
    )
    return sorted(by_use[:limit], key=lambda machine: (machine["state"] not in ONLINE_STATES, machine["name"]))


def _render_machine_cells(machines: Sequence[TopMachineDocument]) -> dict[str, Text]:
    """Render an equally wide cell for each machine, keyed by peer ID."""
    names = [truncate_middle(flatten_line(machine["name"]), MACHINE_CHARS_MAX) for machine in machines]
    widest = max(map(visible_width, names), default=0)
    usages = [_format_usage(machine) for machine in machines]
    usage_width = max(map(len, usages), default=0)
    return {
        machine["peer"]: _render_machine(machine, pad_to_width(name, widest)).append(
            usage.ljust(usage_width), "bright_black"
        )
        for machine, name, usage in zip(machines, names, usages, strict=True)
    }


def _format_usage(machine: TopMachineDocument) -> str:
    capacity = machine["capacity"]
    return f"  {format_capacity(capacity, brief=True)}" if capacity and machine["state"] in ONLINE_STATES else ""


def _join_cells(cells: Sequence[Text]) -> Text:
    line = Text(" " * GAP).join(cells)
    line.no_wrap, line.overflow = True, "ellipsis"
    return line


def _render_machine(machine: TopMachineDocument, name: str) -> Text:
    state = machine["state"]
    symbol, color = STATE_STYLES.get(state, ("●", "cyan") if machine["running"] else ("○", "green"))
    label = (
        f"{machine['free']}/{machine['slots']} free"
        if state in ONLINE_STATES
        else MEMBER_STATE_LABELS.get(state, state)
    )
    label = "paused" if machine["paused"] and state in ONLINE_STATES else label
    label = "draining" if machine["draining"] and state in ONLINE_STATES else label
    return Text.assemble((f"{symbol} ", color), name, (f"  {label:<8}", color))


def _render_job_lines(rows: Sequence[Sequence[str]], width: int) -> list[Text]:
    """Render one line per job. Names are truncated to a share of the width, and the last column gets the rest."""
    if width < WIDE_SCREEN_COLUMNS:
        rows = [[*row[:RUN_COLUMN], *row[RUN_COLUMN + 1 :]] for row in rows]
    *names, notes = zip(*rows, strict=True)
    columns = [
        [truncate_middle(flatten_line(cell), max(width // NAME_WIDTH_DIVISOR, 1)) for cell in column]
        for column in names
    ]
    widths = [max(map(visible_width, column)) for column in columns]
    lines = [
        Text("  ".join(map(pad_to_width, cells, widths)), no_wrap=True, overflow="ellipsis")
        for cells in zip(*columns, strict=True)
    ]
    return [line.append(f"  {flatten_line(text)}", "bright_black") for line, text in zip(lines, notes, strict=True)]
