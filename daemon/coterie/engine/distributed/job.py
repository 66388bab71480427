"""The job side of a distributed run: reads its assignment, builds a local execution and reports the outcome."""

import json
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Literal, cast

from coterie.engine.distributed.payload import (
    EVENT_VARIABLE,
    ROLE_VARIABLE,
    STEP_VARIABLE,
    WORKFLOW_JOB_ID,
    QueueOptions,
    RunOptions,
    find_required_steps,
    read_json,
    read_payload,
)
from coterie.engine.distributed.stored_results import RESULT_MEMBER
from coterie.engine.executor.execution import LOST_ATTEMPTS_MAX
from coterie.engine.executor.state import ExecutionState
from coterie.engine.functions.archives import Archives, open_job_archives
from coterie.engine.functions.file import INDEX_PLACEHOLDER
from coterie.engine.functions.messages import WARNING_PREFIX
from coterie.engine.functions.values import to_plain_json_bytes
from coterie.engine.journal.port import ExecutionChange, ExecutionRecord, JournalNote, StepRow
from coterie.engine.model import Json, StepSpec, WorkflowSpec
from coterie.engine.text_cuts import CUTS
from coterie.generated.runner_commands import format_workflow_command, write_outputs
from coterie.generated.steps import STATE_DIR
from coterie_protocols.errors import UserError
from coterie_protocols.names import DISPATCH_SUFFIX, INLINE_OUTPUTS_BYTES_MAX, OUTPUT_CHARS_MAX, Status

NULL: Final = "null"
RUNNER_VARIABLES: Final = frozenset(
    {
        EVENT_VARIABLE,
        STEP_VARIABLE,
        ROLE_VARIABLE,
        "GITHUB_OUTPUT",
        "GITHUB_ENV",
        "GITHUB_PATH",
        "GITHUB_STATE",
    }
)
"""Variables that the job's process uses to communicate with the runner. Child processes do not inherit them."""

RESULT_BYTES_MAX: Final = INLINE_OUTPUTS_BYTES_MAX - 2048
"""Maximum size of a result in UTF-8 that fits in the event of its job, beside the other outputs."""

ERROR_CHARS_MAX: Final = 1000
SUCCESS_STATES: Final = frozenset({"completed", "skipped"})
WARNINGS_MAX: Final = 8
MS: Final = 1000
_ADD_MASK: Final = "::add-mask::"


@dataclass(frozen=True, slots=True)
class NeededJob:
    """The result and outputs of a dependency's job."""

    result: Status
    outputs: Mapping[str, str]

    def read_result(self, archives: Archives) -> bytes:
        """Return the JSON that functions receive. Raise UserError if it is unavailable."""
        if artifact := self.outputs.get("artifact"):
            return archives.read(artifact, RESULT_MEMBER)
        if not self.outputs.get("result"):  # the runner drops such an output
            raise UserError("the result of a dependency contains a secret", "read the secret in each step instead")
        return (self.outputs.get("value") or self.outputs["result"]).encode()


def extract_step_workflow(spec: WorkflowSpec, step: StepSpec) -> WorkflowSpec:
    """Return a workflow that contains `step` and stubs for the finished steps whose results it reads.

    The step's branch conditions and resources are dropped, because they were checked before its job started.
    """
    required_ids = set(find_required_steps(step, spec))
    steps = tuple(
        replace(other, arms={}, resources={}, queue_timeout_s=None)
        if other.id == step.id
        else _build_stub(other, required_ids)
        for other in spec.steps
        if other.id == step.id or other.id in required_ids
    )
    return replace(spec, steps=steps, outputs={}, max_parallel=0, fail_fast=False, timeout_s=None)


def _build_stub(step: StepSpec, required_ids: set[str]) -> StepSpec:
    needs = tuple(need for need in step.needs if need in required_ids)
    return StepSpec(step.id, "process", needs, step.name, {"expression": NULL}, merge="ended")


def build_initial_rows(
    part: WorkflowSpec, step: str, needs: Mapping[str, NeededJob], attempt: int, archives: Archives
) -> list[StepRow]:
    """Build the initial journal rows: the other steps have finished, and earlier attempts of `step` were lost.

    An attempt on a peer that failed is treated like an attempt in an engine that crashed.
    """
    now_ms = time.time_ns() // 1_000_000
    rows: list[StepRow] = []
    for position, other in enumerate(part.steps):
        if other.id != step:
            rows.append(replace(_build_dependency_row(position, needs.get(other.id), archives), ended_ms=now_ms))
        elif attempt > 1:
            lost = min(attempt - 1, LOST_ATTEMPTS_MAX - 1)
            rows.append(StepRow(position, "running", attempt=lost, lost=lost - 1, ready_ms=now_ms, started_ms=now_ms))
    return rows


def _build_dependency_row(position: int, need: NeededJob | None, archives: Archives) -> StepRow:
    if need is None:
        raise UserError("the result of a dependency of this step is missing", "submit the workflow again")
    state, arm = need.outputs.get("state", ""), need.outputs.get("arm")
    if need.result == "skipped" or (need.result == "success" and state == "skipped"):
        return StepRow(position, "skipped")
    if need.result == "success" and state == "completed":
        result = need.read_result(archives)
        return StepRow(position, "completed", attempt=1, result=None if result == NULL.encode() else result, arm=arm)
    if need.result == "cancelled":
        return StepRow(position, "cancelled")
    reason = need.outputs.get("error", "")
    return StepRow(position, "failed", attempt=1, tolerated=need.result == "success", reason=reason)


@dataclass(frozen=True, slots=True)
class JobAssignment:
    """The work assigned to one job.

    `step` is empty if the job runs the whole workflow. `attempt` is the number of times that a peer has started the
    job. Implements `DirectoryProvider` with the job's checkout and temporary directory.
    """

    spec: WorkflowSpec
    inputs: Mapping[str, Json]
    step: str
    needs: Mapping[str, NeededJob]
    run: str
    attempt: int
    submitter: str
    checkout: Path
    temporary: Path
    output: Path
    env: Mapping[str, str]
    options: RunOptions | None
    role: str
    """The job's part in a distributed map, if any."""

    @property
    def own_step(self) -> StepSpec:
        return next(step for step in self.spec.steps if step.id == self.step)

    @property
    def archives(self) -> Archives:
        return open_job_archives(self.temporary)

    @property
    def queue(self) -> QueueOptions | None:
        return None if self.options is None else self.options.queue

    @property
    def dispatcher(self) -> str:
        """The job that dispatches the items of its map."""
        return self.step if self.queue is not None and self.queue.has_exact_results else self.step + DISPATCH_SUFFIX

    @property
    def outbox(self) -> Path:
        """The directory of the files that tasks return, which has the name of their artifact."""
        if self.role == "pilot":
            return self.temporary / STATE_DIR / f"{self.dispatcher}.item-{INDEX_PLACEHOLDER}"
        return self.temporary / STATE_DIR / f"{self.step or WORKFLOW_JOB_ID}.files"

    def build_spec(self) -> WorkflowSpec:
        """Return the part of the workflow that this job runs. Raise UserError if the step does not exist."""
        if not self.step:
            return self.spec
        for step in self.spec.steps:
            if step.id == self.step:
                return extract_step_workflow(self.spec, step)
        raise UserError(f"the workflow {self.spec.id} has no step '{self.step}'", "submit the workflow again")

    def source_dir(self, record: ExecutionRecord) -> Path | None:
        """Return the directory from which functions are imported and in which scripts run."""
        return self.checkout

    def work_dir(self, record: ExecutionRecord) -> Path | None:
        """Return the temporary directory, which is deleted with the job."""
        return self.temporary


def read_assignment(environ: Mapping[str, str], cwd: Path) -> JobAssignment:
    """Read the assignment from the runner's environment variables. Raise UserError if one is missing."""
    try:
        spec, inputs, options = read_payload(
            read_json(Path(environ.get(EVENT_VARIABLE) or environ["GITHUB_EVENT_PATH"]))
        )
        return JobAssignment(
            spec=spec,
            inputs=inputs,
            step=environ.get(STEP_VARIABLE, ""),
            needs=_parse_needs(read_json(Path(environ["COTERIE_NEEDS_PATH"]))),
            run=environ["COTERIE_RUN"],
            attempt=int(environ["COTERIE_ATTEMPT"]),
            submitter=environ.get("GITHUB_ACTOR", ""),
            checkout=cwd,
            temporary=Path(environ["RUNNER_TEMP"]),
            output=Path(environ["GITHUB_OUTPUT"]),
            env={name: value for name, value in environ.items() if name not in RUNNER_VARIABLES},
            options=options,
            role=environ.get(ROLE_VARIABLE, ""),
        )
    except KeyError as error:
        raise UserError(
            f"environment variable {error.args[0]} is not set",
            "this command only works as a step of a job: see `coterie submit`",
        ) from None


def _parse_needs(document: object) -> dict[str, NeededJob]:
    needs = cast("dict[str, dict[str, Any]]", document)
    return {id_: NeededJob(need["result"], need["outputs"]) for id_, need in needs.items()}


Write = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class StepReport:
    """The outcome of a step.

    `result` is JSON. `value` is the encoding for functions, if that differs from `result`. `error` is the reason for a
    failure.
    """

    state: Literal["completed", "failed", "skipped", "cancelled"]
    arm: str = ""
    result: str = NULL
    error: str = ""
    value: str = ""
    other_outputs: Mapping[str, str] = field(default_factory=dict[str, str])
    warnings: Sequence[str] = ()

    @classmethod
    def from_result(cls, data: bytes | None, arm: str = "") -> "StepReport":
        """Return the report of a completed step, given its result as the journal stores it."""
        value = NULL if data is None else data.decode()
        result = to_plain_json_bytes(value.encode()).decode()
        return cls("completed", arm, result, value="" if value == result else value)

    @property
    def size(self) -> int:
        return sum(len(text.encode()) for text in (self.result, self.value, *self.warnings))

    @property
    def fits_in_outputs(self) -> bool:
        return max(len(self.result), len(self.value)) <= OUTPUT_CHARS_MAX and self.size <= RESULT_BYTES_MAX

    @property
    def ok(self) -> bool:
        """Whether the job should succeed."""
        return self.state in SUCCESS_STATES

    def enforce_size_limit(self, subject: str) -> "StepReport":
        """Return this report, or a failure if the result is too large for job outputs. `subject` names its producer."""
        if self.fits_in_outputs:
            return self
        error = (
            f"{subject} returned {len(self.result)} characters ({self.size} bytes) of JSON, but job outputs are "
            f"limited to {OUTPUT_CHARS_MAX} characters ({RESULT_BYTES_MAX} bytes): write the data to shared storage, "
            "or register the workflow again"
        )
        return replace(self, state="failed", arm="", result=NULL, value="", error=error)

    def write(self, path: Path) -> None:
        outputs = {"state": self.state, "arm": self.arm, "result": self.result, **self.other_outputs}
        outputs["error"] = CUTS.truncate(self.error, ERROR_CHARS_MAX)
        if self.value:
            outputs["value"] = self.value
        if self.warnings:
            outputs["warnings"] = "\n".join(self.warnings)
        write_outputs(path, outputs)


def serialize_outputs(outputs: Mapping[str, Json]) -> str:
    """Serialize the outputs of a workflow as compact JSON."""
    return json.dumps(dict(outputs), ensure_ascii=False, separators=(",", ":"))


class StepPrinter:
    """Prints a job's output and progress. Implements `OutputSink` and `ExecutionObserver`.

    If `step` is empty, the job runs the whole workflow and each line is prefixed with its step. The caller reports the
    error that fails the job.
    """

    def __init__(self, write: Write, step: str) -> None:
        self._write = write
        self._step = step
        self._is_whole_workflow = not step
        self._started: set[tuple[str, int, int]] = set()
        self.warnings: list[str] = []
        """What workers have printed for the caller."""
        self.add_mask: Callable[[str], object] | None = None
        """Set if the runner does not look for commands in the job's output."""
        self.label_line: Callable[[str], str] = lambda step: f"[{step}] " if self._is_whole_workflow else ""

    def line(self, record: ExecutionRecord, step: str, attempt: int, text: str) -> None:
        """Print one line of a step's output."""
        if text.startswith(_ADD_MASK):
            CUTS.keep_whole(text.removeprefix(_ADD_MASK))
            if self.add_mask is not None:
                self.add_mask(text.removeprefix(_ADD_MASK))
                return
        if text.startswith(WARNING_PREFIX) and len(self.warnings) < WARNINGS_MAX:
            self.warnings[:] = dict.fromkeys((*self.warnings, text.removeprefix(WARNING_PREFIX)))
            if self.add_mask is not None:
                text = f"warning: {text.removeprefix(WARNING_PREFIX)}"
        self._write(self.label_line(step) + text)

    def ended(self, record: ExecutionRecord, step: str, attempt: int) -> None:
        """Do nothing, since lines are not buffered."""

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        """Print failed attempts and, for a whole workflow, the start and end of each step."""
        for note in notes:
            if note.kind == "failed" and note.position is not None:
                self._print_failure(live.steps.id(note.position), note)
        if self._is_whole_workflow:
            for row in rows:
                self._print_transition(live, row)

    def _print_failure(self, step: str, note: JournalNote) -> None:
        body = note.body
        message = f"{step}: {body['class']}: {body['message']}"
        retry_at_ms = body["retry_at_ms"]
        if retry_at_ms is not None:
            wait_s = max(0, retry_at_ms - note.at_ms) / MS
            self._write(
                format_workflow_command("warning", f"{message} (attempt {body['attempt']}; retrying in {wait_s:.1f} s)")
            )
        elif step != self._step:
            self._write(format_workflow_command("warning", message))

    def _print_transition(self, live: ExecutionState, row: StepRow) -> None:
        step = live.steps.id(row.position)
        match row.state:
            case "running":
                key = (live.record.id, row.position, row.attempt)
                if key not in self._started:
                    self._started.add(key)
                    self._write(f"[{step}] started" + (f", attempt {row.attempt}" if row.attempt > 1 else ""))
            case "completed" | "failed" | "cancelled":
                duration_s = ((row.ended_ms or 0) - (row.started_ms or row.ended_ms or 0)) / MS
                self._write(f"[{step}] {row.state} in {duration_s:.1f} s")
            case "skipped":
                self._write(f"[{step}] skipped" + (f": {row.reason}" if row.reason else ""))
            case _:
                return
