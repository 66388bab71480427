"""The live pictures of a run and of an execution: states, durations, notes, and the last line of each log."""

import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

from rich.console import Console, RenderableType
from rich.live import Live
from rich.text import Text
from rich.tree import Tree

from coterie.cli.render.execution_table import (
    answer_command,
    asked_for,
    first_line,
    step_note,
    step_took,
    steps_done,
)
from coterie.cli.render.formatting import duration, peer_names, ran_for, seconds_between
from coterie.cli.render.log_text import END_GROUP, GROUP, without_time
from coterie.cli.render.output import SIGNS
from coterie.cli.render.terminal_text import padded, text_alone, visible_width
from coterie.cli.workflow.follow import RUN_ENDED, ExecutionFollower, ExecutionSource, OnAsk, RunFollower, new_asks
from coterie.cli.workflow.logs import JobLogSource, followed_lines
from coterie.cli.workflow.status import job_note, peer_of
from coterie.client.calls.client import Client
from coterie.client.calls.client_executions import ENDED
from coterie.formats.documents import AskDocument, ExecutionDocument, ExecutionStepDocument, JobDocument, RunDocument
from coterie_protocols.errors import UserError

T = TypeVar("T")
Row = TypeVar("Row", bound=JobDocument | ExecutionStepDocument)
TAILS_MAX = 16
"""The number of logs whose last lines are shown."""

FRAME_S = 0.1  # ten frames a second at most
TICK_S = 1.0  # for the durations, when nothing else happens
JOB_URGENCY = {"failure": 0, "running": 1, "cancelled": 2, "success": 3, "queued": 4, "waiting": 5, "skipped": 6}
STEP_URGENCY = {"failed": 0, "running": 1, "cancelled": 2, "ready": 3, "completed": 4, "pending": 5, "skipped": 6}
URGENT_MAX = 3
FINAL_ROWS_MAX = 60
"""The number of steps that stay on the terminal at the end."""
STYLES = {name: (sign, "bright_black" if colour == "dim" else colour) for name, (sign, colour) in SIGNS.items()}


def watch_run_live(client: Client, follower: RunFollower) -> RunDocument:
    """Draws a run until it has ended, and leaves the last picture."""
    console = Console()
    logs = JobLogSource(client, follower.run, follower)
    tails = LogTails(lambda job: followed_lines(logs, job), follower.touch)
    names = peer_names(client.members())

    def look(seen: int) -> tuple[int, Tree, RunDocument | None]:
        nonlocal names
        seen, run = follower.after(seen, TICK_S)
        ended = run["status"] in RUN_ENDED
        if any(job["peer"] and job["peer"] not in names for job in run["jobs"]):
            names = peer_names(client.members())
        tails.follow(job["id"] for job in run["jobs"] if job["status"] == "running")
        rows = None if ended else max(console.height - 2, 4)
        return seen, run_tree(run, names, tails.last, rows), run if ended else None

    return draw(console, look)


def watch_execution_live(source: ExecutionSource, on_ask: OnAsk | None = None) -> ExecutionDocument:
    """Draws an execution until it has ended, and leaves the last picture. Questions are asked between two pictures."""
    console = Console()
    follower = ExecutionFollower(source)
    tails = LogTails(source.lines, follower.touch)
    asked = set[str]()

    def look(seen: int) -> tuple[int, Tree | None, tuple[ExecutionDocument, list[AskDocument]] | None]:
        seen, execution, steps = follower.after(seen, TICK_S)
        if execution is None:
            return seen, None, None
        ended = execution["status"] in ENDED
        asks = [] if on_ask is None else new_asks(execution, asked)
        tails.follow(step["id"] for step in steps if step["state"] == "running")
        rows = FINAL_ROWS_MAX if ended else max(console.height - 2, 4)
        tree = execution_tree(execution, steps, {**tails.last, **follower.last}, rows, on_ask is None)
        return seen, tree, (execution, asks) if ended or asks else None

    while True:
        execution, asks = draw(console, look)
        if on_ask is None or not asks:
            return execution
        for ask in asks:
            on_ask(ask)


def draw(
    console: Console, look: Callable[[int], tuple[int, RenderableType | None, T | None]], screen: bool = False
) -> T:
    """Draws what `look` gives, with the version that it has seen, until it gives a result too, which is returned.

    With `screen` it takes the whole terminal, which is afterwards as it was.
    """
    seen = 0
    with Live(console=console, auto_refresh=False, vertical_overflow="crop", screen=screen) as live:
        while True:
            seen, picture, result = look(seen)
            if picture is not None:
                live.update(picture, refresh=True)
            if result is not None:
                return result
            time.sleep(FRAME_S)  # a frame's length: what changes meanwhile goes into the next one


class LogTails:
    """Keeps the last line of each log in `last`. `lines` follows a log to its end, in a thread of its own."""

    def __init__(self, lines: Callable[[str], Iterator[str]], touch: Callable[[], None]) -> None:
        self._lines = lines
        self._touch = touch
        self._reading: set[str] = set()
        self.last: dict[str, str] = {}

    def follow(self, running: Iterable[str]) -> None:
        """Starts to read the logs of what runs now."""
        for name in running:
            if name not in self._reading and len(self._reading) < TAILS_MAX:
                self._reading.add(name)
                threading.Thread(target=self._read, args=(name,), daemon=True).start()

    def _read(self, name: str) -> None:
        try:
            for line in self._lines(name):
                text = without_time(line).strip()
                if text and not text.startswith(END_GROUP):
                    self.last[name] = text.removeprefix(GROUP)
                    self._touch()
        except UserError:
            self.last.pop(name, None)  # the picture does without; the stream of events tells why if it matters
        self._reading.discard(name)


def run_tree(run: RunDocument, names: Mapping[str, str], last: Mapping[str, str], rows_max: int | None) -> Tree:
    """The picture of a run; where it has more rows than `rows_max`, ended and waiting jobs are only counted."""
    run, names, last = text_alone(run), text_alone(names), text_alone(last)
    jobs = run["jobs"]
    took = duration(seconds_between(run["submitted_at"], run["ended_at"]))
    tree = _tree(run["workflow"], run["status"], f"{took}  {run['run']}")
    lines = {job["id"]: last[job["id"]] for job in jobs if job["status"] == "running" and last.get(job["id"])}
    shown = (
        jobs if rows_max is None else _most_urgent(jobs, lambda job: JOB_URGENCY[job["status"]], lines, rows_max - 2)
    )
    name = _width(job["id"] for job in shown)
    peer = _width(peer_of(job, names) for job in shown)
    for job in shown:
        row = _row(job["status"], padded(job["id"], name))
        row.append(f"  {padded(peer_of(job, names), peer)}", "blue")
        node = tree.add(_end(row, ran_for(job), job["attempt"], job_note(job), job["status"] == "failure"))
        if job["id"] in lines:
            node.add(_quiet(lines[job["id"]]))
    if hidden := len(jobs) - len(shown):
        tree.add(Text(f"… {hidden} more", "bright_black"))
    return tree


def execution_tree(
    execution: ExecutionDocument,
    steps: Sequence[ExecutionStepDocument],
    last: Mapping[str, str],
    rows_max: int,
    tell_answer: bool = True,
) -> Tree:
    """The picture; where there are more rows than `rows_max`, what ended and what waits is only counted.

    With `tell_answer` the command that answers it stands below each question.
    """
    execution, steps, last = text_alone(execution), text_alone(steps), text_alone(last)
    told = filter(None, (ran_for(execution), steps_done(execution["counts"]), execution["id"]))
    tree = _tree(execution["name"], execution["status"], "  ".join(told))
    asks = {ask["step"]: ask for ask in execution["asks"]}
    lines = {step["id"]: last[step["id"]] for step in steps if step["state"] == "running" and last.get(step["id"])}
    shown = _most_urgent(steps, _step_urgency, lines, rows_max - 2 * len(asks) - 3)
    width = _width(step["id"] for step in shown)
    for step in shown:
        ask = asks.get(step["id"])
        node = tree.add(_step(step, padded(step["id"], width), ask))
        if ask is not None and tell_answer:
            node.add(Text(answer_command(execution, ask), "yellow", no_wrap=True))
        elif step["id"] in lines:
            node.add(_quiet(lines[step["id"]]))
    if hidden := sum(execution["counts"].values()) - len(shown):
        tree.add(Text(f"… {hidden:,} more", "bright_black"))
    if execution["reason"]:
        tree.add(Text(first_line(execution["reason"]), "red" if execution["status"] == "failed" else "yellow"))
    return tree


def _step(step: ExecutionStepDocument, name: str, ask: AskDocument | None) -> Text:
    if ask is None:
        row = _row(step["state"], name)
        note = first_line(step_note(step))
        return _end(row, step_took(step), step["attempt"], note, step["state"] == "failed")
    row = _end(_row("asks", name), step_took(step), step["attempt"])
    return row.append(f"  {asked_for(ask)}", "yellow")


def _step_urgency(step: ExecutionStepDocument) -> int:
    """Sorts failed and running steps first, and the quiet children of map steps last."""
    urgency = STEP_URGENCY[step["state"]]
    return urgency + len(STEP_URGENCY) if urgency >= URGENT_MAX and step["id"].endswith("]") else urgency


def _tree(name: str, status: str, told: str) -> Tree:
    sign, colour = STYLES[status]
    head = Text.assemble((f"{sign} ", colour), (name, "bold"), "  ", (status, colour))
    return Tree(head.append(f"  {told}", "bright_black"), guide_style="bright_black")


def _row(state: str, name: str) -> Text:
    sign, colour = STYLES[state]
    return (
        Text(no_wrap=True, overflow="ellipsis").append(f"{sign} ", colour).append(name).append(f"  {state:<9}", colour)
    )


def _end(row: Text, took: str, attempt: int, note: str = "", failed: bool = False) -> Text:
    row.append(f"  {took:>8}")
    if attempt > 1:
        row.append(f"  try {attempt}", "yellow")
    return row.append(f"  {note}", "red" if failed else "bright_black") if note else row


def _quiet(line: str) -> Text:
    return Text(line, "bright_black", no_wrap=True, overflow="ellipsis")


def _width(texts: Iterable[str]) -> int:
    return max(map(visible_width, texts), default=0)


def _most_urgent(rows: Sequence[Row], urgency: Callable[[Row], int], lines: Collection[str], room: int) -> list[Row]:
    """Chooses as many rows as there is room for, in their order; those in `lines` have their last line below them."""
    chosen = set[str]()
    for row in sorted(rows, key=urgency):
        room -= 2 if row["id"] in lines else 1
        if room < 0 and chosen:
            break
        chosen.add(row["id"])
    return [row for row in rows if row["id"] in chosen]
