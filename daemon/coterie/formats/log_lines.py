"""Parsing of job logs. Each line starts with a timestamp, optionally followed by a marker such as `##[group]`."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Final, Generic, Protocol, TypeVar

if TYPE_CHECKING:
    from coterie_protocols.scheduling.tasks.step_records import LineRange

TIMESTAMP_CHARS: Final = len("2026-11-21T14:31:00.123Z ")
GROUP: Final = "##[group]"
END_GROUP: Final = "##[endgroup]"
ERROR: Final = "##[error]"
SETUP_GROUP: Final = f"{GROUP}Authority and sandbox"
NO_CHECKOUT_HINT: Final = "The workspace is empty. If the job needs your files, add `- uses: actions/checkout@v4`."
IMAGE_LINE_PREFIX: Final = "Image: "
HEADLESS_LINES_MAX: Final = 10_000
"""How many of its last lines are selected for a step whose heading is not in the log."""


class LoggedStep(Protocol):
    """A finished step. Its times have the format of the log's timestamps."""

    @property
    def name(self) -> str: ...
    @property
    def outcome(self) -> str: ...
    @property
    def reason(self) -> str: ...
    @property
    def started_at(self) -> str: ...
    @property
    def ended_at(self) -> str: ...
    @property
    def line_ranges(self) -> "Sequence[LineRange]": ...


Step = TypeVar("Step", bound=LoggedStep)


def select_job_lines(log: Iterable[str], job: str) -> Iterator[str]:
    """Yield one job's lines from a log that several jobs share, without the prefix that names the job."""
    prefix = f"{job} | "
    for line in log:
        if line.startswith(prefix, TIMESTAMP_CHARS):
            yield line[:TIMESTAMP_CHARS] + line[TIMESTAMP_CHARS + len(prefix) :]


def select_step_lines(log: Iterable[str], steps: Sequence[LoggedStep], selected: Sequence[LoggedStep]) -> Iterator[str]:
    """Yield the lines of the `selected` failed steps, which are among the job's `steps`.

    A step with `line_ranges` must be selected alone, and needs the log from its start. Other steps do not.
    """
    if len(selected) == 1 and selected[0].line_ranges:
        return _select_by_number(iter(log), selected[0].line_ranges)
    return _select_by_time(log, steps, selected)


def _select_by_number(log: Iterator[str], ranges: "Iterable[LineRange]") -> Iterator[str]:
    consumed = 0
    for lines in ranges:
        if lines.first > consumed:  # the ranges come from another machine, and might not ascend
            yield from islice(log, lines.first - 1 - consumed, lines.last - consumed)
            consumed = lines.last


def _select_by_time(log: Iterable[str], steps: Sequence[LoggedStep], selected: Sequence[LoggedStep]) -> Iterator[str]:
    """Yield each step's lines from its heading to its end time.

    Releases before 0.4.0 recorded no line ranges. The output of their concurrent steps is included too, except for the
    headers: showing too much is better than losing the error.
    """
    headings = StepHeadings(steps)
    selections = [_Selection(step) for step in selected]
    skip_notices = {f"Skipped {step.name}: {step.reason}" for step in steps if step.outcome == "skipped"}
    is_in_other_header = False
    for line in log:
        time, text = line[: TIMESTAMP_CHARS - 1], line[TIMESTAMP_CHARS:]
        if text.startswith(GROUP) and (started := headings.claim(text.removeprefix(GROUP), time)):
            is_in_other_header = all(started is not step for step in selected)
            for selection in selections:
                selection.note_heading(started, time)
        if is_in_other_header and not text.startswith(ERROR):
            is_in_other_header = text != END_GROUP
            continue
        running = [selection for selection in selections if not selection.has_ended and _covers(selection.step, time)]
        if not running or text in skip_notices:
            continue
        if owners := [selection for selection in running if selection.has_heading]:
            for selection in owners:
                selection.has_error |= text.startswith(ERROR)
            yield line
        else:
            running[0].headless_lines.append(line)
    for selection in selections:
        yield from selection.headless_lines


def strip_header(lines: Iterable[str], step: LoggedStep) -> list[str]:
    """Return the selected lines of a step without timestamps, and without the group that shows its command."""
    texts = [line[TIMESTAMP_CHARS:] for line in lines]
    has_header = texts[:1] == [GROUP + format_heading(step.name)] and END_GROUP in texts
    return texts[texts.index(END_GROUP) + 1 :] if has_header else texts


def format_heading(name: str) -> str:
    """Return the text that follows the group marker on the first line of the step `name`."""
    return name.partition("\n")[0]


@dataclass(slots=True)
class _Selection:
    """How far the log has progressed through a selected step."""

    step: LoggedStep
    has_heading: bool = False
    has_error: bool = False
    has_ended: bool = False
    headless_lines: deque[str] = field(default_factory=lambda: deque(maxlen=HEADLESS_LINES_MAX))
    """The lines since the step's start time. If its heading follows, they belong to the previous step."""

    def note_heading(self, started: LoggedStep, time: str) -> None:
        if started is self.step:
            self.has_heading = True
            self.headless_lines.clear()
        elif self.has_error and time == self.step.ended_at:
            self.has_ended = True  # the next step began in the same millisecond


class StepHeadings(Generic[Step]):
    """Tells the headings of steps from the groups that steps print. Each step has one heading."""

    def __init__(self, steps: Iterable[Step]) -> None:
        self._unclaimed: dict[str, deque[Step]] = {}
        for step in sorted(steps, key=lambda step: step.started_at):
            if step.outcome != "skipped":
                self._unclaimed.setdefault(format_heading(step.name), deque()).append(step)

    def claim(self, heading: str, time: str) -> Step | None:
        """Return the step that begins with this heading, if any. Call it for each group, in the log's order."""
        steps = self._unclaimed.get(heading)
        while steps and steps[0].ended_at < time:
            steps.popleft()
        return steps.popleft() if steps and _covers(steps[0], time) else None


def _covers(step: LoggedStep, time: str) -> bool:
    return step.started_at <= time <= step.ended_at
