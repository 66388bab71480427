"""Shows a run of a GitHub Actions file while it goes on, what became of it, and what one would do.

As lines for people, or as JSON lines with act's keys (`recorder.Show`): editors and scripts read them.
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
"""The last lines of a failed step that are shown where its output was not."""
WIDTH_MAX: Final = 32
INDENT: Final = "  "
LEVELS: Final = {"failure": "error"}


@dataclass(slots=True)
class _JobShown:
    prefix: str
    depth: int = 0
    heading: bool = False
    """A step has begun, and its output has not: what comes is what the runner says of it."""
    between: bool = True
    """True while no step runs. A group is no heading of a step then, but holds output, such as that of a service."""
    group: bool = False
    tail: deque[str] = field(default_factory=lambda: deque[str](maxlen=TAIL_LINES))


class LineShow:
    """Prints a line for whatever happens, each with its job (`recorder.Show`)."""

    def __init__(self, width: int, quiet: bool, verbose: bool) -> None:
        self._width = min(width, WIDTH_MAX)
        self._quiet = quiet
        self._verbose = verbose
        self._shown: dict[str, _JobShown] = {}
        self.summaries: dict[str, list[str]] = {}
        """The markdown that steps left, by job."""
        self.failed: dict[str, FailedStep] = {}
        """The last step of each job that failed, and was not to."""

    def job_began(self, job: str) -> None:
        """Gives the job its colour."""
        colour = COLOURS[len(self._shown) % len(COLOURS)]
        self._shown[job] = _JobShown(paint(f"{shortened(job).ljust(self._width)} |", colour) + " ", heading=True)

    def step_began(self, job: str, title: str, depth: int) -> None:
        """A heading over its output."""
        shown = self._shown[job]
        shown.depth, shown.heading, shown.between, shown.group = depth, True, False, False
        shown.tail.clear()
        if not self._quiet:
            self._print(job, paint(f"▸ {title}", "bold"))

    def line(self, job: str, text: str) -> None:
        """Prints a line of a step's output; the runner's lines before it only if they are wanted."""
        shown = self._shown[job]
        said = readable(text)
        if shown.between and text.startswith(GROUP):
            shown.heading = False
        if text.startswith(END_GROUP):
            shown.heading, shown.group = shown.between, False
        elif said is None or (shown.heading and (not self._verbose or text.startswith(GROUP)) and not _warns(text)):
            return
        else:
            said = INDENT * (1 + shown.group) + said
            shown.group = shown.group or text.startswith(GROUP)
            shown.tail.append(said)
            if not self._quiet:
                self._print(job, said)

    def step_ended(self, job: str, end: "StepEnd") -> None:
        """Its result, with what was held back of a failed one."""
        if end.summary:
            self.summaries.setdefault(job, []).append(end.summary)
        shown = self._shown[job]
        shown.depth, shown.heading, shown.between = len(end.path) - 1, True, True
        if end.conclusion == "skipped":
            if self._verbose:
                self._print(job, paint(f"– {end.title}: {end.reason}", "dim"))
            return
        if self._quiet and end.outcome == "failure":
            for line in shown.tail:
                self._print(job, line)
        if end.conclusion == "failure":
            self.failed.setdefault(job, FailedStep(end.title, tuple(shown.tail)[-FAILURE_LINES:]))
        sign, colour = SIGNS[end.outcome]
        tolerated = ", but may (continue-on-error)" if end.outcome != end.conclusion else ""
        self._print(job, f"{paint(sign, colour)} {end.title}  {paint(duration(end.seconds) + tolerated, 'dim')}")

    def job_ended(self, job: "KeptJob") -> None:
        """The summary has it."""

    def _print(self, job: str, text: str) -> None:
        shown = self._shown[job]
        show(shown.prefix + INDENT * shown.depth + text)


class SilentShow:
    """Says nothing: for `--json`, which tells all at the end."""

    def job_began(self, job: str) -> None: ...
    def step_began(self, job: str, title: str, depth: int) -> None: ...
    def line(self, job: str, text: str) -> None: ...
    def step_ended(self, job: str, end: "StepEnd") -> None: ...
    def job_ended(self, job: "KeptJob") -> None: ...


def _warns(text: str) -> bool:
    """Is it something that went wrong, or may have? The runner says so also where it is quiet otherwise."""
    return text.startswith(("##[warning]", "##[error]"))


def shortened(job: str) -> str:
    """Beginning and end of a long name: cells of a matrix differ in either."""
    return job if len(job) <= WIDTH_MAX else f"{job[: WIDTH_MAX // 2]}…{job[-(WIDTH_MAX - WIDTH_MAX // 2 - 1) :]}"


def print_summary(jobs: Mapping[str, "KeptJob"], attempt: int, status: str, seconds: float) -> None:
    """Prints the end of each job, and why some did not run."""
    print()
    rows = [[status_sign(job.status), _called(job), _time(job, attempt), _note(job)] for job in jobs.values()]
    print_table(["result", "job", "time", "why"], rows)
    print()
    ran = sum(1 for job in jobs.values() if job.attempt == attempt and job.log)
    print(f"{status_sign(status)} after {duration(seconds)}, {count(ran, 'job')} ran", flush=True)


def _called(job: "KeptJob") -> str:
    """The id by which commands call a job, and the name that GitHub shows, unless it repeats the values of a matrix."""
    key, _, values = job.id.partition(" (")
    repeats = job.name in ("", key) or (values and job.name.endswith(values))
    return job.id if repeats else f"{job.id}  {paint(job.name, 'dim')}"


def _time(job: "KeptJob", attempt: int) -> str:
    if job.attempt != attempt:
        return "before"
    return duration(job.seconds) if job.log else ""


def _note(job: "KeptJob") -> str:
    note = job.reason.split("\n", 1)[0]
    return f"{note} (continue-on-error)" if job.tolerated else note


def show_dry_run(prepared: Prepared, run: KeptRun | None, request: RunRequest, as_json: bool) -> None:
    """Prints each job with whether it would run, and why."""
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
        [paint("✓ runs", "green") if job.runs else paint("– does not", "dim"), job.job, ", ".join(job.needs), job.why]
        for job in jobs
    ]
    print_table(["", "job", "needs", "why"], rows)


class JsonLines:
    """Prints an object for whatever happens in the jobs of one workflow."""

    def __init__(self, workflow: str, quiet: bool, verbose: bool) -> None:
        self._workflow = workflow
        self._quiet = quiet
        self._verbose = verbose
        self._steps: dict[str, str] = {}
        self._headings: set[str] = set()
        """Jobs whose step has begun, and its output has not: what comes is what the runner says of it."""

    def job_began(self, job: str) -> None:
        """Prints nothing yet: the first step names the job."""
        self._headings.add(job)

    def step_began(self, job: str, title: str, depth: int) -> None:
        """The step's title."""
        self._headings.add(job)
        self._steps[job] = _name(title)
        self._print(job, f"⭐ Run Main {_name(title)}", {"step": _name(title), "stage": "Main"})

    def line(self, job: str, text: str) -> None:
        """Prints a line of a step's output, with `raw_output`."""
        said = readable(text)
        if job not in self._steps and text.startswith(GROUP):
            self._headings.discard(job)  # not the heading of a step: a service starts, say
        if text.startswith(END_GROUP):
            self._headings.discard(job)
        elif said is not None and not self._quiet and (self._verbose or job not in self._headings):
            self._print(job, f"{said}\n", {"step": self._steps.get(job, ""), "stage": "Main", "raw_output": True})

    def step_ended(self, job: str, end: "StepEnd") -> None:
        """The step's result, with `stepResult` and `executionTime` in nanoseconds."""
        ended = {
            "step": _name(end.title),
            "stage": end.stage.title(),
            "stepID": list(end.path),
            "stepResult": end.conclusion,
        }
        said = f"{end.conclusion.title()} - {end.stage.title()} {_name(end.title)}" + (end.reason and f": {end.reason}")
        self._print(job, said, {**ended, "executionTime": int(end.seconds * 1e9)}, end.conclusion)

    def job_ended(self, job: "KeptJob") -> None:
        """The job's result, with `jobResult`."""
        said = f"Job {job.status}{f': {job.reason}' if job.reason else ''}"
        self._print(job.id, said, {"jobResult": job.status}, job.status)

    def _print(self, job: str, message: str, more: Mapping[str, object], status: str = "") -> None:
        line = {
            "dryrun": False,
            "job": f"{self._workflow}/{job}",
            "jobID": job.partition(" ")[0],
            "level": LEVELS.get(status, "info"),
            "msg": message,
            "time": datetime.fromtimestamp(unix_ms() / 1000, UTC).isoformat(timespec="seconds").replace("+00:00", "Z"),
            **more,
        }
        print_json(line)


def _name(title: str) -> str:
    """The name that act gives to a step without one."""
    return title.removeprefix("Run ")
