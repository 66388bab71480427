"""Annotations (errors, warnings and notices) and the step records that outlive the log.

The `status` and `summary` commands and other tools read the records. Source: actions/runner,
src/Runner.Worker/ExecutionContext.cs (AddIssue) and ActionCommandManager.cs (ValidateLinesAndColumns).
"""

from collections.abc import Callable, Mapping
from dataclasses import astuple, dataclass, field, replace
from pathlib import Path
from typing import Final, Literal

from coterie.formats.failure_summary import OutputTail
from coterie_protocols.names import Status
from coterie_protocols.scheduling.tasks.step_records import (
    LEVELS,
    LOCATION_CHARS_MAX,
    MESSAGE_CHARS_MAX,
    NAME_CHARS_MAX,
    NUMBER_MAX,
    STEPS_MAX,
    SUMMARY_CHARS_MAX,
    Annotation,
    JobSteps,
    JobTests,
    Level,
    LineRange,
    StepRecord,
    encode_steps,
)

LEVEL_MAX: Final = 10
"""The maximum number of annotations per level that are stored for a step."""
LAST_LINES_MAX: Final = 50
"""The maximum length of `StepResult.last_lines`."""


def mask_annotation(annotation: Annotation, mask: Callable[[str], str]) -> Annotation:
    """Return the annotation with secrets masked."""
    return replace(
        annotation, message=mask(annotation.message), title=mask(annotation.title), file=mask(annotation.file)
    )


class Annotations:
    """The annotations of one step, limited to the first LEVEL_MAX of each level."""

    def __init__(self) -> None:
        self.items: list[Annotation] = []
        self._counts = dict.fromkeys(LEVELS, 0)

    def has_capacity(self, level: Level) -> bool:
        """Return whether another annotation of `level` can be stored."""
        return self._counts[level] < LEVEL_MAX

    def add(self, annotation: Annotation) -> None:
        """Store the annotation, truncated, unless the limit for its level has been reached."""
        if self.has_capacity(annotation.level):
            self._counts[annotation.level] += 1
            self.items.append(
                replace(
                    annotation,
                    message=annotation.message[:MESSAGE_CHARS_MAX],
                    title=annotation.title[:LOCATION_CHARS_MAX],
                    file=annotation.file[:LOCATION_CHARS_MAX],
                )
            )


def build_annotation(level: Level, message: str, properties: Mapping[str, str], workspace: Path) -> Annotation:
    """Build the annotation for a workflow command. Inconsistent positions are dropped, as on GitHub."""
    line, end_line = parse_position(properties.get("line")), parse_position(properties.get("endline"))
    column, end_column = parse_position(properties.get("col")), parse_position(properties.get("endcolumn"))
    line = end_line if line is None else line
    column = end_column if column is None else column
    if line is None or (end_line is not None and end_line != line):
        column = end_column = None
    if line is not None and end_line is not None and end_line < line:
        line = end_line = None
    if column is not None and end_column is not None and end_column < column:
        column = end_column = None
    file = make_relative(properties.get("file", ""), workspace)
    return Annotation(level, message, properties.get("title", ""), file, line, end_line, column, end_column)


def parse_position(text: str | None) -> int | None:
    """Parse a line or column number. Return None if it is invalid."""
    if not text or not text.strip().isascii() or not text.strip().isdigit() or len(text) > len(str(NUMBER_MAX)):
        return None
    return min(int(text), NUMBER_MAX)


def make_relative(file: str, workspace: Path) -> str:
    """Return `file` relative to the workspace if it is inside it, otherwise unchanged."""
    return Path(file).relative_to(workspace).as_posix() if Path(file).is_relative_to(workspace) else file


def format_location(annotation: Annotation) -> str:
    """Format the known parts of the location, as in `app.py:3:1`."""
    parts = (annotation.file, annotation.line, annotation.column)
    return ":".join(str(part) for part in parts if part) if annotation.file else ""


class StepOutput:
    """The output of one step. `write` logs a line with secrets masked. `summary` is the step's Markdown summary."""

    def __init__(self, write: Callable[[str], None], mask: Callable[[str], str] = str) -> None:
        self._write = write
        self._mask = mask
        self.annotations = Annotations()
        self.summary = ""
        self.tail = OutputTail()

    def write(self, text: str) -> None:
        """Log one or more lines."""
        self.tail.add(text)
        self._write(text)

    def annotate(self, annotation: Annotation, line: str | None = None) -> None:
        """Store and log an annotation, unless its message is empty. `line` is the original output line, if any."""
        if not annotation.message:
            return
        if annotation.message.strip() and self.annotations.has_capacity(annotation.level):
            self.annotations.add(mask_annotation(annotation, self._mask))  # a truncated secret could not be masked
        if line is None:
            line = (
                "".join(f"{part}: " for part in (format_location(annotation), annotation.title) if part)
                + annotation.message
            )
        self.write(f"##[{annotation.level}]{line}")

    def error(self, message: str) -> None:
        """Report an error annotation."""
        self._report("error", message)

    def warning(self, message: str) -> None:
        """Report a warning annotation."""
        self._report("warning", message)

    def _report(self, level: Level, message: str) -> None:
        self.annotate(Annotation(level, message))


SUMMARIES_CHARS_MAX: Final = 12 * 1024 * 1024
"""The maximum total length of a task's summaries, which bounds the size of its serialized step records.

For comparison, GitHub shows 20 summaries per job.
"""


@dataclass(frozen=True, slots=True)
class StepResult:
    """The result of a step: `outcome` before `continue-on-error` is applied, and `conclusion` after.

    `path` holds the IDs of the enclosing composite steps, followed by the step's ID. `reason` explains why the step was
    skipped or failed, and `summary` is its Markdown summary. A `pre` or `post` stage has the ID of the step that uses
    the action. `cpu_ms` and `peak_memory` (bytes) exclude nested steps. `cause` is the line of output that best
    explains a failure. `started_ms` and `ended_ms` are Unix times, and are 0 until a `StepTimer` has set them.

    If the step did not succeed and ran concurrently with another, `line_ranges` locates a top-level step in the log,
    and `last_lines` is the end of the step's own output, which is not saved.
    """

    path: tuple[str, ...]
    stage: Literal["pre", "main", "post"]
    title: str
    outcome: Status
    conclusion: Status
    seconds: float = 0.0
    reason: str = ""
    annotations: tuple[Annotation, ...] = ()
    summary: str = ""
    cpu_ms: int = 0
    peak_memory: int = 0
    cause: str = ""
    started_ms: int = 0
    ended_ms: int = 0
    line_ranges: tuple[LineRange, ...] = ()
    last_lines: tuple[str, ...] | None = None
    number: int = 0
    """The position of a top-level step in the order in which the job's steps started, or 0 if it is unknown."""


class StepTimer:
    """Gives top-level steps their start and end times. `wall_ms` must be the clock that stamps the log's lines."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._starts: dict[tuple[str, str], list[int]] = {}

    def start(self, job: str, title: str) -> None:
        """Note that a step starts. Readers find its log lines by time, so this must precede the first."""
        self._starts.setdefault((job, title), []).append(self._wall_ms())

    def finish(self, job: str, result: StepResult) -> StepResult:
        """Return the result of a step that has just finished, with its times."""
        ended_ms = self._wall_ms()
        started_ms = estimated_ms = max(0, ended_ms - round(result.seconds * 1000))
        if result.outcome != "skipped" and (starts := self._starts.get((job, result.title))):
            # Concurrent steps, and the attempts of a step that is being debugged, can have the same title.
            started_ms = min(starts, key=lambda start_ms: abs(start_ms - estimated_ms))
            starts.remove(started_ms)
        return replace(result, started_ms=min(started_ms, estimated_ms), ended_ms=ended_ms)


def ignore_step_result(_: StepResult) -> None:
    """Do nothing. The default callback for jobs without an observer."""


@dataclass(slots=True)
class _PendingRecord:
    """The incomplete record of a step, including the nested steps of a composite action."""

    annotations: Annotations = field(default_factory=Annotations)
    summary: list[str] = field(default_factory=list[str])
    remaining_chars: int = SUMMARY_CHARS_MAX
    cpu_ms: int = 0
    peak_memory: int = 0
    cause: str = ""


class StepRecords:
    """Collects the results of a task's steps. `wall_ms` returns Unix milliseconds."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self.long_outputs: dict[str, Mapping[str, str]] = {}
        """The outputs that are too long to store in the Merkle clock, by job."""
        self._timer = StepTimer(wall_ms)
        self._jobs: dict[str, list[StepRecord]] = {}
        self._endings: dict[str, JobSteps] = {}
        self._pending: dict[tuple[str, str], _PendingRecord] = {}
        """By job and ID of the top-level step, because background steps run concurrently."""
        self._remaining_chars = SUMMARIES_CHARS_MAX
        self._remaining_steps = STEPS_MAX

    def record_start(self, job: str, title: str) -> None:
        """Record that a top-level step starts."""
        self._timer.start(job, title)

    def record(self, job: str, result: StepResult) -> None:
        """Record a step's result. Nested steps are attributed to the composite step, which finishes later."""
        pending = self._pending.setdefault((job, result.path[0]), _PendingRecord())
        for annotation in result.annotations:
            pending.annotations.add(annotation)
        summary = result.summary[: min(pending.remaining_chars, self._remaining_chars)]
        self._remaining_chars -= len(summary)
        pending.remaining_chars -= len(summary)
        pending.summary.append(summary)
        pending.cause = pending.cause or result.cause
        pending.cpu_ms += result.cpu_ms
        pending.peak_memory = max(pending.peak_memory, result.peak_memory)
        if len(result.path) == 1:
            del self._pending[job, result.path[0]]
            self._add(job, self._timer.finish(job, result), pending)

    def _add(self, job: str, result: StepResult, pending: _PendingRecord) -> None:
        if not self._remaining_steps:
            return
        self._remaining_steps -= 1
        records = self._jobs.setdefault(job, [])
        records.append(
            StepRecord(
                number=result.number or len(records) + 1,
                name=result.title[:NAME_CHARS_MAX],
                outcome=result.outcome,
                conclusion=result.conclusion,
                started_ms=result.started_ms,
                ended_ms=result.ended_ms,
                reason=result.reason[:MESSAGE_CHARS_MAX],
                annotations=tuple(pending.annotations.items),
                summary="".join(pending.summary),
                cpu_ms=pending.cpu_ms,
                peak_memory=pending.peak_memory,
                cause=pending.cause if result.conclusion == "failure" else "",
                line_ranges=result.line_ranges,
            )
        )

    def has_steps(self, job: str) -> bool:
        return job in self._jobs

    def record_end(self, job: str, tests: JobTests | None, environment_url: str, *, is_deployment: bool) -> None:
        """Record what a job has besides its steps. Test results share the size limit of summaries."""
        if tests is not None:
            chars = len(tests.passed_ids) + sum(len(text) for test in tests.failures for text in astuple(test))
            if chars > self._remaining_chars:
                tests = replace(tests, failures=(), passed_ids="", problem="the run has too many results to store")
            else:
                self._remaining_chars -= chars
        self._endings[job] = JobSteps(job, (), {}, tests, environment_url, is_deployment)

    def serialize(self) -> bytes | None:
        """Serialize the steps and long outputs of all jobs. Return None if there were no steps."""
        if not self._jobs:
            return None
        return encode_steps(
            replace(
                self._endings.get(id_, JobSteps(id_, ())), steps=tuple(steps), outputs=self.long_outputs.get(id_, {})
            )
            for id_, steps in self._jobs.items()
        )
