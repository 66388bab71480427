"""Report the progress, summary and dry run of a local GitHub Actions run.

Reporters implement `recorder.Show`. They print either human-readable lines or, for editors and scripts, JSON lines with
act's keys.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.cli.render.failed_steps import FAILURE_LINES, FailedStep
from coterie.cli.render.formatting import count, duration
from coterie.cli.render.log_text import END_GROUP, GROUP, readable
from coterie.cli.render.output import SIGNS, paint, print_json, print_table, show, status_sign
from coterie.local.preparation import Prepared
from coterie.local.request import RunRequest
from coterie.local.store.run_file import KeptRun
from coterie.system.wall_clock import unix_ms

if TYPE_CHECKING:
    from coterie.local.store.run_file import KeptJob
    from coterie.runner.output.step_records import StepEnd

COLOURS: Final = ("cyan", "blue", "yellow", "green")
TAIL_LINES: Final = 50
"""How many lines of a failed step are shown when its output was suppressed."""
WIDTH_MAX: Final = 32
INDENT: Final = "  "
LEVELS: Final = {"failure": "error"}


@dataclass(slots=True)
class _JobShown:
    prefix: str
    depth: int = 0
    heading: bool = False
    """True from the start of a step until its output starts, while the runner prints the step's header."""
    between: bool = True
    """True while no step is running. A group then holds output, such as a service's, rather than a step header."""
    group: bool = False
    tail: deque[str] = field(default_factory=lambda: deque[str](maxlen=TAIL_LINES))


class LineShow:
    """A reporter that prints each event as a line prefixed with its job (`recorder.Show`)."""

    def __init__(self, width: int, quiet: bool, verbose: bool) -> None:
        self._width = min(width, WIDTH_MAX)
        self._quiet = quiet
        self._verbose = verbose
        self._shown: dict[str, _JobShown] = {}
        self.summaries: dict[str, list[str]] = {}
        """The Markdown summaries written by steps, by job."""
        self.failed: dict[str, FailedStep] = {}
        """The failed step of each job, excluding steps with continue-on-error."""

    def job_began(self, job: str) -> None:
        """Assign the job a color."""
        color = COLOURS[len(self._shown) % len(COLOURS)]
        self._shown[job] = _JobShown(paint(f"{shortened(job).ljust(self._width)} |", color) + " ", heading=True)

    def step_began(self, job: str, title: str, depth: int) -> None:
        """Print the step's title."""
        state = self._shown[job]
        state.depth, state.heading, state.between, state.group = depth, True, False, False
        state.tail.clear()
        if not self._quiet:
            self._print(job, paint(f"▸ {title}", "bold"))

    def line(self, job: str, text: str) -> None:
        """Print a line of step output. The runner's header lines are printed only in verbose mode."""
        state = self._shown[job]
        message = readable(text)
        if state.between and text.startswith(GROUP):
            state.heading = False
        if text.startswith(END_GROUP):
            state.heading, state.group = state.between, False
        elif message is None or (state.heading and (not self._verbose or text.startswith(GROUP)) and not _warns(text)):
            return
        else:
            message = INDENT * (1 + state.group) + message
            state.group = state.group or text.startswith(GROUP)
            state.tail.append(message)
            if not self._quiet:
                self._print(job, message)

    def step_ended(self, job: str, end: "StepEnd") -> None:
        """Print the step's result, preceded by its suppressed output if it failed."""
        if end.summary:
            self.summaries.setdefault(job, []).append(end.summary)
        state = self._shown[job]
        state.depth, state.heading, state.between = len(end.path) - 1, True, True
        if end.conclusion == "skipped":
            if self._verbose:
                self._print(job, paint(f"– {end.title}: {end.reason}", "dim"))
            return
        if self._quiet and end.outcome == "failure":
            for line in state.tail:
                self._print(job, line)
        if end.conclusion == "failure":
            self.failed.setdefault(job, FailedStep(end.title, tuple(state.tail)[-FAILURE_LINES:]))
        symbol, color = SIGNS[end.outcome]
        tolerated = " (continue-on-error)" if end.outcome != end.conclusion else ""
        self._print(job, f"{paint(symbol, color)} {end.title}  {paint(duration(end.seconds) + tolerated, 'dim')}")

    def job_ended(self, job: "KeptJob") -> None:
        """Do nothing; job results are printed in the summary."""

    def _print(self, job: str, text: str) -> None:
        state = self._shown[job]
        show(state.prefix + INDENT * state.depth + text)


class SilentShow:
    """A reporter that prints nothing. With `--json`, one document is printed at the end instead."""

    def job_began(self, job: str) -> None: ...
    def step_began(self, job: str, title: str, depth: int) -> None: ...
    def line(self, job: str, text: str) -> None: ...
    def step_ended(self, job: str, end: "StepEnd") -> None: ...
    def job_ended(self, job: "KeptJob") -> None: ...


def _warns(text: str) -> bool:
    """Return whether the line is a warning or an error, which is printed even within a hidden header."""
    return text.startswith(("##[warning]", "##[error]"))


def shortened(job: str) -> str:
    """Keep the start and end of a long name, because matrix jobs can differ in either."""
    return job if len(job) <= WIDTH_MAX else f"{job[: WIDTH_MAX // 2]}…{job[-(WIDTH_MAX - WIDTH_MAX // 2 - 1) :]}"


def print_summary(jobs: Mapping[str, "KeptJob"], attempt: int, status: str, seconds: float) -> None:
    """Print each job's result, and why any jobs did not run."""
    print()
    rows = [[status_sign(job.status), _called(job), _time(job, attempt), _note(job)] for job in jobs.values()]
    print_table(["result", "job", "time", "reason"], rows)
    print()
    ran = sum(1 for job in jobs.values() if job.attempt == attempt and job.log)
    print(f"{status_sign(status)} after {duration(seconds)}, {count(ran, 'job')} ran", flush=True)


def _called(job: "KeptJob") -> str:
    """Return the job's ID, followed by its GitHub display name unless that only repeats the matrix values."""
    key, _, values = job.id.partition(" (")
    repeats = job.name in ("", key) or (values and job.name.endswith(values))
    return job.id if repeats else f"{job.id}  {paint(job.name, 'dim')}"


def _time(job: "KeptJob", attempt: int) -> str:
    if job.attempt != attempt:
        return "earlier"
    return duration(job.seconds) if job.log else ""


def _note(job: "KeptJob") -> str:
    note = job.reason.split("\n", 1)[0]
    return f"{note} (continue-on-error)" if job.tolerated else note


def show_dry_run(prepared: Prepared, run: KeptRun | None, request: RunRequest, as_json: bool) -> None:
    """Print whether each job would run, and why."""
    from coterie.local.dry_run import forecast, forecast_document

    run = run or KeptRun(Path(request.tree), "0", request)
    jobs = forecast(prepared, run)
    if as_json:
        print_json(forecast_document(run, jobs))
        return
    submission = prepared.workflow.submission
    print(f"{paint(submission.plan.name, 'bold')} on {submission.event}")
    print()
    rows = [
        [paint("✓ runs", "green") if job.runs else paint("– skipped", "dim"), job.job, ", ".join(job.needs), job.why]
        for job in jobs
    ]
    print_table(["", "job", "needs", "reason"], rows)


class JsonLines:
    """A reporter that prints each event of one workflow as a JSON object in act's format."""

    def __init__(self, workflow: str, quiet: bool, verbose: bool) -> None:
        self._workflow = workflow
        self._quiet = quiet
        self._verbose = verbose
        self._steps: dict[str, str] = {}
        self._headings: set[str] = set()
        """The jobs whose current step is still printing its header rather than its output."""

    def job_began(self, job: str) -> None:
        """Print nothing; the job first appears with its first step."""
        self._headings.add(job)

    def step_began(self, job: str, title: str, depth: int) -> None:
        """Print the step's title."""
        self._headings.add(job)
        self._steps[job] = _name(title)
        self._print(job, f"⭐ Run Main {_name(title)}", {"step": _name(title), "stage": "Main"})

    def line(self, job: str, text: str) -> None:
        """Print a line of step output, with `raw_output` set."""
        message = readable(text)
        if job not in self._steps and text.startswith(GROUP):
            self._headings.discard(job)  # not a step header; for example, a service is starting
        if text.startswith(END_GROUP):
            self._headings.discard(job)
        elif message is not None and not self._quiet and (self._verbose or job not in self._headings):
            self._print(job, f"{message}\n", {"step": self._steps.get(job, ""), "stage": "Main", "raw_output": True})

    def step_ended(self, job: str, end: "StepEnd") -> None:
        """Print the step's result, with `stepResult` and `executionTime` in nanoseconds."""
        fields = {
            "step": _name(end.title),
            "stage": end.stage.title(),
            "stepID": list(end.path),
            "stepResult": end.conclusion,
        }
        message = f"{end.conclusion.title()} - {end.stage.title()} {_name(end.title)}" + (
            end.reason and f": {end.reason}"
        )
        self._print(job, message, {**fields, "executionTime": int(end.seconds * 1e9)}, end.conclusion)

    def job_ended(self, job: "KeptJob") -> None:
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


def _name(title: str) -> str:
    """Return the name that act gives an unnamed step."""
    return title.removeprefix("Run ")
