"""Live views of runs and executions: states, durations, notes, and the last line of each log."""

import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

from rich.console import Console, RenderableType
from rich.live import Live
from rich.text import Text
from rich.tree import Tree

from coterie.cli.render.execution_table import (
    format_answer_command,
    format_input_request,
    format_step_duration,
    format_step_note,
    format_step_progress,
    get_display_status,
    get_first_line,
)
from coterie.cli.render.failed_steps import explain_failures
from coterie.cli.render.formatting import (
    format_duration,
    format_run_time,
    get_run_conclusion,
    list_shown_jobs,
    map_peer_names,
    name_job,
    seconds_between,
)
from coterie.cli.render.log_text import END_GROUP, GROUP, strip_timestamp
from coterie.cli.render.maps import find_merged_jobs
from coterie.cli.render.output import STATUS_STYLES
from coterie.cli.render.terminal_text import pad_to_width, sanitize_document, visible_width
from coterie.cli.runs.follow import (
    ExecutionFollower,
    ExecutionSource,
    InputHandler,
    RunFollower,
    collect_new_input_requests,
)
from coterie.cli.runs.logs import JobLogSource, follow_lines
from coterie.cli.runs.status import format_job_note, format_job_peer
from coterie.client.calls.client import Client
from coterie.client.calls.client_executions import FINISHED_STATUSES
from coterie.formats.documents import AskDocument, ExecutionDocument, ExecutionStepDocument, JobDocument, RunDocument
from coterie_protocols.errors import UserError
from coterie_protocols.results import is_failed_job

T = TypeVar("T")
Row = TypeVar("Row", bound=JobDocument | ExecutionStepDocument)
TAILS_MAX = 16
"""The maximum number of logs to tail at a time."""

FRAME_S = 0.1  # at most ten frames per second
TICK_S = 1.0  # updates durations when there are no events
JOB_URGENCY = {"failure": 0, "running": 1, "cancelled": 2, "success": 3, "queued": 4, "waiting": 5, "skipped": 6}
STEP_URGENCY = {"failed": 0, "running": 1, "cancelled": 2, "ready": 3, "completed": 4, "pending": 5, "skipped": 6}
URGENT_MAX = 3
FINAL_ROWS_MAX = 60
"""The maximum number of steps in the final frame, which stays on the terminal."""
STYLES = {
    name: (symbol, "bright_black" if color == "dim" else color) for name, (symbol, color) in STATUS_STYLES.items()
}


def watch_run_live(client: Client, follower: RunFollower) -> RunDocument:
    """Show a live view of a run until it finishes, and leave the last frame on the terminal."""
    console = Console()
    logs = JobLogSource(client, follower.run, follower)
    tails = LogTails(lambda job: follow_lines(logs, job), follower.wake_waiters)
    names = map_peer_names(client.members())

    def next_frame(seen: int) -> tuple[int, Tree, RunDocument | None]:
        nonlocal names
        seen, run = follower.wait_for_change(seen, TICK_S)
        finished = follower.is_finished(run)
        if any(job["peer"] and job["peer"] not in names for job in run["jobs"]):
            names = map_peer_names(client.members())
        merged = find_merged_jobs(run)
        tails.follow(job["id"] for job in run["jobs"] if job["status"] == "running" and job["id"] not in merged)
        rows = None if finished else max(console.height - 2, 4)
        has_failed = finished and run["status"] == "failure"
        shown = explain_failures(run, client.run_steps(run["run"])["jobs"]) if has_failed else run
        return seen, render_run(shown, names, tails.last, rows), run if finished else None

    return draw(console, next_frame)


def watch_execution_live(source: ExecutionSource, on_ask: InputHandler | None = None) -> ExecutionDocument:
    """Show a live view of an execution until it finishes, and leave the last frame on the terminal.

    The view is suspended while the user is prompted for input.
    """
    console = Console()
    follower = ExecutionFollower(source)
    tails = LogTails(source.lines, follower.wake_waiters)
    prompted = set[str]()

    def next_frame(seen: int) -> tuple[int, Tree | None, tuple[ExecutionDocument, list[AskDocument]] | None]:
        seen, execution, steps = follower.wait_for_change(seen, TICK_S)
        if execution is None:
            return seen, None, None
        finished = execution["status"] in FINISHED_STATUSES
        asks = [] if on_ask is None else collect_new_input_requests(execution, prompted)
        tails.follow(step["id"] for step in steps if step["state"] == "running")
        rows = FINAL_ROWS_MAX if finished else max(console.height - 2, 4)
        tree = render_execution(execution, steps, {**tails.last, **follower.last}, rows, on_ask is None)
        return seen, tree, (execution, asks) if finished or asks else None

    while True:
        execution, asks = draw(console, next_frame)
        if on_ask is None or not asks:
            return execution
        for ask in asks:
            on_ask(ask)


def draw(
    console: Console, next_frame: Callable[[int], tuple[int, RenderableType | None, T | None]], screen: bool = False
) -> T:
    """Draw frames from `next_frame` until it returns a result, and return that result.

    `next_frame` takes the last version seen and returns (version, frame, result). With `screen`, use the terminal's
    alternate screen.
    """
    seen = 0
    with Live(console=console, auto_refresh=False, vertical_overflow="crop", screen=screen) as live:
        while True:
            seen, frame, result = next_frame(seen)
            if frame is not None:
                live.update(frame, refresh=True)
            if result is not None:
                return result
            time.sleep(FRAME_S)  # changes during the sleep are batched into the next frame


class LogTails:
    """The last line of each followed log, in `last`. Each log is read from `lines` on its own thread."""

    def __init__(self, lines: Callable[[str], Iterator[str]], touch: Callable[[], None]) -> None:
        self._lines = lines
        self._touch = touch
        self._reading: set[str] = set()
        self.last: dict[str, str] = {}

    def follow(self, running: Iterable[str]) -> None:
        """Start tailing the logs of the running jobs or steps."""
        for name in running:
            if name not in self._reading and len(self._reading) < TAILS_MAX:
                self._reading.add(name)
                threading.Thread(target=self._read, args=(name,), daemon=True).start()

    def _read(self, name: str) -> None:
        try:
            for line in self._lines(name):
                text = strip_timestamp(line).strip()
                if text and not text.startswith(END_GROUP):
                    self.last[name] = text.removeprefix(GROUP)
                    self._touch()
        except UserError:
            self.last.pop(name, None)  # the event stream reports the error if it matters
        self._reading.discard(name)


def render_run(run: RunDocument, names: Mapping[str, str], last_lines: Mapping[str, str], rows_max: int | None) -> Tree:
    """Render a run. If it exceeds `rows_max` rows, finished and waiting jobs are collapsed into a count."""
    run, names, last_lines = sanitize_document(run), sanitize_document(names), sanitize_document(last_lines)
    jobs = list_shown_jobs(run)
    elapsed = format_duration(seconds_between(run["submitted_at"], run["ended_at"]))
    tree = _render_root(run["workflow"], get_run_conclusion(run), f"{elapsed}  {run['run']}")
    lines = {
        job["id"]: last_lines[job["id"]] for job in jobs if job["status"] == "running" and last_lines.get(job["id"])
    }
    shown = (
        jobs
        if rows_max is None
        else _select_most_urgent(jobs, lambda job: JOB_URGENCY[job["status"]], lines, rows_max - 2)
    )
    name = _measure_width(map(name_job, shown))
    peer = _measure_width(format_job_peer(job, names) for job in shown)
    for job in shown:
        row = _render_row(job["status"], pad_to_width(name_job(job), name))
        row.append(f"  {pad_to_width(format_job_peer(job, names), peer)}", "blue")
        node = tree.add(
            _append_details(
                row,
                format_run_time(job),
                job["attempt"],
                format_job_note(job),
                is_failed_job(job["status"], job["reason"]),
            )
        )
        if job["id"] in lines:
            node.add(_render_dim(lines[job["id"]]))
    if hidden := len(jobs) - len(shown):
        tree.add(Text(f"… {hidden} more", "bright_black"))
    return tree


def render_execution(
    execution: ExecutionDocument,
    steps: Sequence[ExecutionStepDocument],
    last_lines: Mapping[str, str],
    rows_max: int,
    show_answer_command: bool = True,
) -> Tree:
    """Render an execution. If it exceeds `rows_max` rows, finished and waiting steps are collapsed into a count.

    With `show_answer_command`, each input request is followed by the command that answers it.
    """
    execution, steps, last_lines = sanitize_document(execution), sanitize_document(steps), sanitize_document(last_lines)
    details = filter(None, (format_run_time(execution), format_step_progress(execution["counts"]), execution["id"]))
    tree = _render_root(execution["name"], get_display_status(execution), "  ".join(details))
    asks = {ask["step"]: ask for ask in execution["asks"]}
    lines = {
        step["id"]: last_lines[step["id"]]
        for step in steps
        if step["state"] == "running" and last_lines.get(step["id"])
    }
    shown = _select_most_urgent(steps, _rank_step, lines, rows_max - 2 * len(asks) - 3)
    width = _measure_width(step["id"] for step in shown)
    for step in shown:
        ask = asks.get(step["id"])
        node = tree.add(_render_step(step, pad_to_width(step["id"], width), ask))
        if ask is not None and show_answer_command:
            node.add(Text(format_answer_command(execution, ask), "yellow", no_wrap=True))
        elif step["id"] in lines:
            node.add(_render_dim(lines[step["id"]]))
    if hidden := sum(execution["counts"].values()) - len(shown):
        tree.add(Text(f"… {hidden:,} more", "bright_black"))
    if execution["reason"]:
        tree.add(Text(get_first_line(execution["reason"]), "red" if execution["status"] == "failed" else "yellow"))
    return tree


def _render_step(step: ExecutionStepDocument, name: str, ask: AskDocument | None) -> Text:
    if ask is None:
        row = _render_row(step["state"], name)
        note = get_first_line(format_step_note(step))
        return _append_details(row, format_step_duration(step), step["attempt"], note, step["state"] == "failed")
    row = _append_details(_render_row("waiting for input", name), format_step_duration(step), step["attempt"])
    return row.append(f"  {format_input_request(ask)}", "yellow")


def _rank_step(step: ExecutionStepDocument) -> int:
    """Rank failed and running steps first, and inactive children of map steps last."""
    urgency = STEP_URGENCY[step["state"]]
    return urgency + len(STEP_URGENCY) if urgency >= URGENT_MAX and step["id"].endswith("]") else urgency


def _render_root(name: str, status: str, details: str) -> Tree:
    symbol, color = STYLES[status]
    head = Text.assemble((f"{symbol} ", color), (name, "bold"), "  ", (status, color))
    return Tree(head.append(f"  {details}", "bright_black"), guide_style="bright_black")


def _render_row(state: str, name: str) -> Text:
    symbol, color = STYLES[state]
    return (
        Text(no_wrap=True, overflow="ellipsis").append(f"{symbol} ", color).append(name).append(f"  {state:<9}", color)
    )


def _append_details(row: Text, elapsed: str, attempt: int, note: str = "", failed: bool = False) -> Text:
    row.append(f"  {elapsed:>8}")
    if attempt > 1:
        row.append(f"  attempt {attempt}", "yellow")
    return row.append(f"  {note}", "red" if failed else "bright_black") if note else row


def _render_dim(line: str) -> Text:
    return Text(line, "bright_black", no_wrap=True, overflow="ellipsis")


def _measure_width(texts: Iterable[str]) -> int:
    return max(map(visible_width, texts), default=0)


def _select_most_urgent(
    rows: Sequence[Row], urgency: Callable[[Row], int], lines: Collection[str], available: int
) -> list[Row]:
    """Select the most urgent rows that fit in `available` lines, and return them in their original order.

    A row whose ID is in `lines` also shows a log line, and therefore takes two lines.
    """
    selected = set[str]()
    for row in sorted(rows, key=urgency):
        available -= 2 if row["id"] in lines else 1
        if available < 0 and selected:
            break
        selected.add(row["id"])
    return [row for row in rows if row["id"] in selected]
