"""Report the progress, summary and dry run of a local GitHub Actions run.

Reporters implement `RunReporter`. They print either human-readable lines or, for editors and scripts, JSON lines with
act's keys.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.app.local.preparation import PreparedRun
from coterie.app.local.request import RunRequest
from coterie.app.local.store.run_file import SavedRun
from coterie.cli.render.failed_steps import FAILURE_LINES, FailedStep
from coterie.cli.render.formatting import format_count, format_duration
from coterie.cli.render.log_text import END_GROUP, GROUP, format_log_line
from coterie.cli.render.omissions import format_omissions
from coterie.cli.render.output import (
    STATUS_STYLES,
    colorize,
    format_status,
    print_json,
    print_note,
    print_table,
    print_text,
)
from coterie.formats.log_lines import IMAGE_LINE_PREFIX
from coterie.system.wall_clock import unix_ms
from coterie_protocols.results import get_conclusion

if TYPE_CHECKING:
    from coterie.actions.runner.output.step_records import StepResult
    from coterie.app.local.store.run_file import SavedJob

JOB_COLORS: Final = ("cyan", "blue", "yellow", "green")
TAIL_LINES: Final = 50
"""How many lines of a failed step are shown when its output was suppressed."""
WIDTH_MAX: Final = 32
INDENT: Final = "  "
LEVELS: Final = {"failure": "error"}


@dataclass(slots=True)
class _JobDisplayState:
    prefix: str
    depth: int = 0
    in_header: bool = False
    """True from the start of a step until its output starts, while the runner prints the step's header."""
    between_steps: bool = True
    """True while no step is running. Log groups in that state contain output, such as service logs, not a header."""
    running_steps: int = 0
    """The number of top-level steps that are running. Background steps make it more than 1."""
    in_group: bool = False
    tail: deque[str] = field(default_factory=lambda: deque[str](maxlen=TAIL_LINES))


class LineReporter:
    """A `RunReporter` that prints each event as a line prefixed with its job. If `quiet`, only failures."""

    def __init__(self, width: int, quiet: bool, verbose: bool) -> None:
        self._width = min(width, WIDTH_MAX)
        self._quiet = quiet
        self._verbose = verbose
        self._jobs: dict[str, _JobDisplayState] = {}
        self.summaries: dict[str, list[str]] = {}
        """The Markdown summaries written by steps, by job."""
        self.failed: dict[str, FailedStep] = {}
        """The failed step of each job, excluding steps with continue-on-error."""
        self._lines_since_failure = 0

    @property
    def is_failure_buried(self) -> bool:
        """Whether later output, such as the logs of services, has pushed the first failed step out of view."""
        return self._lines_since_failure > FAILURE_LINES

    def on_job_started(self, job: str) -> None:
        """Assign the job a color."""
        color = JOB_COLORS[len(self._jobs) % len(JOB_COLORS)]
        self._jobs[job] = _JobDisplayState(
            colorize(f"{shorten_job_name(job).ljust(self._width)} |", color) + " ", in_header=True
        )

    def on_step_started(self, job: str, title: str, depth: int) -> None:
        """Print the step's title."""
        state = self._jobs[job]
        state.depth, state.in_header, state.between_steps, state.in_group = depth, True, False, False
        state.running_steps += not depth
        state.tail.clear()
        if not self._quiet:
            self._print(job, colorize(f"▸ {title}", "bold"))

    def on_line(self, job: str, text: str) -> None:
        """Print a line of step output. The runner's header lines are printed only in verbose mode."""
        state = self._jobs[job]
        message = format_log_line(text)
        if state.between_steps and text.startswith(GROUP):
            state.in_header = False
        if text.startswith(END_GROUP):
            state.in_header, state.in_group = state.between_steps, False
        elif message is None or (
            state.in_header and (not self._verbose or text.startswith(GROUP)) and not _is_for_the_user(text)
        ):
            return
        else:
            message = INDENT * (1 + state.in_group) + message
            state.in_group = state.in_group or text.startswith(GROUP)
            state.tail.append(message)
            if not self._quiet:
                self._print(job, message)

    def on_step_finished(self, job: str, end: "StepResult") -> None:
        """Print the step's result, preceded by its suppressed output if it failed."""
        if end.summary:
            self.summaries.setdefault(job, []).append(end.summary)
        state = self._jobs[job]
        state.depth = len(end.path) - 1
        if not state.depth and end.outcome != "skipped":
            state.running_steps = max(state.running_steps - 1, 0)
        state.in_header = state.between_steps = state.running_steps <= bool(state.depth)
        if end.conclusion == "skipped":
            if self._verbose:
                self._print(job, colorize(f"– {end.title}: {end.reason}", "dim"))
            return
        if end.last_lines is not None:  # the tail also has the output of concurrent steps
            state.tail.clear()
            state.tail.extend(INDENT + text for line in end.last_lines if line and (text := format_log_line(line)))
        if end.conclusion == "failure":
            self.failed.setdefault(job, FailedStep(end.title, tuple(state.tail)[-FAILURE_LINES:]))
        if self._quiet and end.conclusion == "success":
            return
        while self._quiet and state.tail:
            self._print(job, state.tail.popleft())
        symbol, color = STATUS_STYLES[end.outcome]
        tolerated = " (continue-on-error)" if end.outcome != end.conclusion else ""
        self._print(
            job, f"{colorize(symbol, color)} {end.title}  {colorize(format_duration(end.seconds) + tolerated, 'dim')}"
        )

    def on_job_finished(self, job: "SavedJob") -> None:
        """Do nothing; job results are printed in the summary."""

    def _print(self, job: str, text: str) -> None:
        state = self._jobs[job]
        if self.failed and not self._quiet:
            self._lines_since_failure += 1
        print_text(state.prefix + INDENT * state.depth + text)


class SilentReporter:
    """A reporter that prints nothing. With `--json`, one document is printed at the end instead."""

    def on_job_started(self, job: str) -> None: ...
    def on_step_started(self, job: str, title: str, depth: int) -> None: ...
    def on_line(self, job: str, text: str) -> None: ...
    def on_step_finished(self, job: str, end: "StepResult") -> None: ...
    def on_job_finished(self, job: "SavedJob") -> None: ...


def _is_for_the_user(text: str) -> bool:
    """Return whether the line is printed even within a hidden header."""
    return text.startswith(("##[notice]", "##[warning]", "##[error]", IMAGE_LINE_PREFIX))


def shorten_job_name(job: str) -> str:
    """Keep the start and end of a long name, because matrix jobs can differ in either."""
    return job if len(job) <= WIDTH_MAX else f"{job[: WIDTH_MAX // 2]}…{job[-(WIDTH_MAX - WIDTH_MAX // 2 - 1) :]}"


def print_summary(
    jobs: Mapping[str, "SavedJob"], attempt: int, status: str, seconds: float, only_failures: bool = False
) -> None:
    """Print each job's result, and why any jobs did not run."""
    rows = [
        [
            format_status(job.status),
            _format_job_name(job),
            _format_job_time(job, attempt),
            f"{job.explain()} (continue-on-error)" if job.tolerated else job.explain(),
        ]
        for job in jobs.values()
        if not only_failures or job.status in ("failure", "cancelled")
    ]
    if rows:
        print()
        print_table(["result", "job", "time", "reason"], rows)
        print()
    if omissions := format_omissions((job.id, job.status, job.reason) for job in jobs.values()):
        print_note(omissions)
    ran = sum(1 for job in jobs.values() if job.attempt == attempt and job.log)
    status = get_conclusion(status, (job.status for job in jobs.values()))
    print(f"{format_status(status)} after {format_duration(seconds)}, {format_count(ran, 'job')} ran", flush=True)


def _format_job_name(job: "SavedJob") -> str:
    """Return the job's ID, followed by its GitHub display name unless that only repeats the matrix values."""
    key, _, values = job.id.partition(" (")
    repeats = job.name in ("", key) or (values and job.name.endswith(values))
    return job.id if repeats else f"{job.id}  {colorize(job.name, 'dim')}"


def _format_job_time(job: "SavedJob", attempt: int) -> str:
    if job.attempt != attempt:
        return "earlier"
    return format_duration(job.seconds) if job.log else ""


def show_dry_run(prepared: PreparedRun, run: SavedRun | None, request: RunRequest, as_json: bool) -> None:
    """Print whether each job would run, and why."""
    from coterie.app.local.dry_run import build_forecast_document, forecast_run

    run = run or SavedRun(Path(request.tree), "0", request)
    jobs, obstacles = forecast_run(prepared, run)
    if as_json:
        print_json(build_forecast_document(run, jobs, obstacles))
        return
    submission = prepared.workflow.submission
    print(f"{colorize(submission.plan.name, 'bold')} on {submission.event}")
    print()
    rows = [
        [
            colorize("✓ runs", "green") if job.runs else colorize("– skipped", "dim"),
            job.job,
            ", ".join(job.needs),
            job.why,
        ]
        for job in jobs
    ]
    print_table(["", "job", "needs", "reason"], rows)
    for obstacle in obstacles:
        print()
        print_note(f"{colorize('!', 'yellow')} {obstacle.problem}")
        print_note(f"  {colorize('fix:', 'cyan')} {obstacle.fix}")


class ActJsonReporter:
    """A reporter that prints each event of one workflow as a JSON object in act's format."""

    def __init__(self, workflow: str, quiet: bool, verbose: bool) -> None:
        self._workflow = workflow
        self._quiet = quiet
        self._verbose = verbose
        self._steps: dict[str, str] = {}
        self._headings: set[str] = set()
        """The jobs whose current step is still printing its header rather than its output."""

    def on_job_started(self, job: str) -> None:
        """Print nothing; the job first appears with its first step."""
        self._headings.add(job)

    def on_step_started(self, job: str, title: str, depth: int) -> None:
        """Print the step's title."""
        self._headings.add(job)
        self._steps[job] = _format_act_step_name(title)
        self._print(
            job, f"⭐ Run Main {_format_act_step_name(title)}", {"step": _format_act_step_name(title), "stage": "Main"}
        )

    def on_line(self, job: str, text: str) -> None:
        """Print a line of step output, with `raw_output` set."""
        message = format_log_line(text)
        if job not in self._steps and text.startswith(GROUP):
            self._headings.discard(job)  # not a step header; for example, a service is starting
        if text.startswith(END_GROUP):
            self._headings.discard(job)
        elif message is not None and not self._quiet and (self._verbose or job not in self._headings):
            self._print(job, f"{message}\n", {"step": self._steps.get(job, ""), "stage": "Main", "raw_output": True})

    def on_step_finished(self, job: str, end: "StepResult") -> None:
        """Print the step's result, with `stepResult` and `executionTime` in nanoseconds."""
        fields = {
            "step": _format_act_step_name(end.title),
            "stage": end.stage.title(),
            "stepID": list(end.path),
            "stepResult": end.conclusion,
        }
        message = f"{end.conclusion.title()} - {end.stage.title()} {_format_act_step_name(end.title)}" + (
            end.reason and f": {end.reason}"
        )
        self._print(job, message, {**fields, "executionTime": int(end.seconds * 1e9)}, end.conclusion)

    def on_job_finished(self, job: "SavedJob") -> None:
        """Print the job's result, with `jobResult`."""
        message = f"Job {job.status}{f': {job.reason}' if job.reason else ''}"
        self._print(job.id, message, {"jobResult": job.status}, job.status)

    def _print(self, job: str, message: str, fields: Mapping[str, object], status: str = "") -> None:
        line = {
            "dryrun": False,
            "job": f"{self._workflow}/{job}",
            "jobID": job.partition(" ")[0],
            "level": LEVELS.get(status, "info"),
            "msg": message,
            "time": datetime.fromtimestamp(unix_ms() / 1000, UTC).isoformat(timespec="seconds").replace("+00:00", "Z"),
            **fields,
        }
        print_json(line)


def _format_act_step_name(title: str) -> str:
    """Return the name that act gives an unnamed step."""
    return title.removeprefix("Run ")
