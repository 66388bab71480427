"""Encodes and decodes step results, the blob that a task's `done` refers to. See section 11 of SPEC.md."""

import json
from binascii import b2a_base64
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from hashlib import blake2s
from typing import Final, Literal, cast

from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.names import MS_MAX, OUTPUTS_MAX, STATUSES, TASKS_MAX, Status
from coterie_protocols.resources import AMOUNT_MAX

Level = Literal["error", "warning", "notice"]
LEVELS: Final[tuple[Level, ...]] = ("error", "warning", "notice")
FORMAT: Final = "coterie.steps/1"
DOCUMENT_BYTES_MAX: Final = 64 * 1024 * 1024
SUMMARY_CHARS_MAX: Final = 1024 * 1024
LONG_OUTPUT_CHARS_MAX: Final = 1024 * 1024
STEPS_MAX: Final = 20_000
ANNOTATIONS_MAX: Final = 30
MESSAGE_CHARS_MAX: Final = 4096
NAME_CHARS_MAX: Final = 4096
LOCATION_CHARS_MAX: Final = 1024
NUMBER_MAX: Final = 2**31 - 1
LINE_RANGES_MAX: Final = 1_000
TESTS_MAX: Final = 250_000
FAILED_TESTS_MAX: Final = 100
TEST_TEXT_CHARS_MAX: Final = 500
TEST_ID_CHARS: Final = 8
TEST_FILES_MAX: Final = 10_000
TEST_MS_MAX: Final = 24 * 3600 * 1000
URL_CHARS_MAX: Final = 2048


@dataclass(frozen=True, slots=True)
class LineRange:
    """Consecutive lines of a job's log, including `last`. Lines start at 1, and those of other jobs do not count."""

    first: int
    last: int


@dataclass(frozen=True, slots=True)
class Annotation:
    """An annotation created by a step. Lines and columns start at 1. `file` is relative if it is in the workspace."""

    level: Level
    message: str
    title: str = ""
    file: str = ""
    line: int | None = None
    end_line: int | None = None
    column: int | None = None
    end_column: int | None = None


@dataclass(frozen=True, slots=True)
class StepRecord:
    """One step of a job. Times are Unix milliseconds; `conclusion` is the outcome after `continue-on-error`.

    `cpu_ms` is the CPU time of its processes, and `peak_memory` is in bytes. Both are 0 if they were not measured.
    `cause` is the line of output that best explains a failure. `line_ranges` are the lines of a step that did not
    succeed and ran concurrently with another.
    """

    number: int
    name: str
    outcome: Status
    conclusion: Status
    started_ms: int
    ended_ms: int
    reason: str = ""
    annotations: tuple[Annotation, ...] = ()
    summary: str = ""
    cpu_ms: int = 0
    peak_memory: int = 0
    cause: str = ""
    line_ranges: tuple[LineRange, ...] = ()


@dataclass(frozen=True, slots=True)
class FailedTest:
    """A test that failed. `suite` is its class, file or package, if any, and `details` usually a stack trace."""

    suite: str
    name: str
    message: str
    details: str


@dataclass(frozen=True, slots=True)
class JobTests:
    """The numbers of tests in a job's reports, and the first `failures`. `problem` says why some may be missing.

    `passed_ids` has the result of `compute_test_id` for each test that passed, separated by spaces. A shard also has
    the ID of its `suite`, the `durations` of its test files in milliseconds, and in `skip_ids` an ID for each skipped
    test and its reason.
    """

    passed: int
    failed: int
    skipped: int
    failures: tuple[FailedTest, ...] = ()
    problem: str = ""
    passed_ids: str = ""
    suite: str = ""
    durations: Mapping[str, int] = field(default_factory=dict[str, int])
    skip_ids: str = ""


def compute_test_id(suite: str, name: str) -> str:
    """Return a hash of TEST_ID_CHARS characters, which takes less space than the names."""
    digest = blake2s(f"{suite}\0{name}".encode(errors="replace"), digest_size=6).digest()
    return b2a_base64(digest, newline=False).decode()


def is_web_url(text: str) -> bool:
    """Return whether a page may link to a URL that a job has chosen."""
    return text.startswith(("http://", "https://")) and text.isprintable() and len(text) <= URL_CHARS_MAX


@dataclass(frozen=True, slots=True)
class JobSteps:
    """The steps of one job, and the job's outputs that are too large for an event. `id` is its id within the run.

    `is_deployment` is false if the job uses its environment with `deployment: false`.
    """

    id: str
    steps: tuple[StepRecord, ...]
    outputs: Mapping[str, str] = field(default_factory=dict[str, str])
    tests: JobTests | None = None
    environment_url: str = ""
    is_deployment: bool = True


def encode_steps(jobs: Iterable[JobSteps]) -> bytes:
    value = {
        "format": FORMAT,
        "jobs": [
            {
                "id": job.id,
                "steps": [_encode_step(step) for step in job.steps],
                **({"outputs": dict(job.outputs)} if job.outputs else {}),
                **({"tests": encode_tests(job.tests)} if job.tests else {}),
                **({"environment_url": job.environment_url} if job.environment_url else {}),
                **({} if job.is_deployment else {"deployment": False}),
            }
            for job in jobs
        ],
    }
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode("utf-8", "replace")


def encode_tests(tests: JobTests) -> dict[str, object]:
    omitted = () if tests.suite else ("suite", "durations", "skip_ids")
    return {name: value for name, value in asdict(tests).items() if name not in omitted}


def _encode_step(step: StepRecord) -> dict[str, object]:
    return {
        "number": step.number,
        "name": step.name,
        "outcome": step.outcome,
        "conclusion": step.conclusion,
        "started": step.started_ms,
        "ended": step.ended_ms,
        **({"reason": step.reason} if step.reason else {}),
        **({"cause": step.cause} if step.cause else {}),
        **({"line_ranges": [asdict(lines) for lines in step.line_ranges]} if step.line_ranges else {}),
        **(
            {"annotations": [_encode_annotation(annotation) for annotation in step.annotations]}
            if step.annotations
            else {}
        ),
        **({"summary": step.summary} if step.summary else {}),
        **({"cpu_ms": step.cpu_ms, "peak_memory": step.peak_memory} if step.peak_memory else {}),
    }


def _encode_annotation(annotation: Annotation) -> dict[str, object]:
    names = ("level", "message", "title", "file", "line", "end_line", "column", "end_column")
    values = {name: cast(object, getattr(annotation, name)) for name in names}
    return {name: value for name, value in values.items() if value not in ("", None)}


def decode_steps_untrusted(data: bytes) -> tuple[JobSteps, ...]:
    """Decode the steps of all jobs. Raise BadMessage if the document is invalid."""
    if len(data) > DOCUMENT_BYTES_MAX:
        raise BadMessage(f"steps: more than {DOCUMENT_BYTES_MAX} bytes")
    try:
        value: object = json.loads(data)
    except (ValueError, RecursionError):
        raise BadMessage("steps: invalid JSON") from None
    fields = Fields(value, "steps")
    if fields.raw("format") != FORMAT:
        raise BadMessage(f"steps: expected the format {FORMAT}")
    return fields.items("jobs", TASKS_MAX, _decode_job)


def _decode_job(value: object) -> JobSteps:
    fields = Fields(value, "job")
    outputs = fields.string_map("outputs", OUTPUTS_MAX, LONG_OUTPUT_CHARS_MAX) if fields.has("outputs") else {}
    url = fields.optional_text("environment_url", URL_CHARS_MAX) or ""
    return JobSteps(
        fields.text("id", NAME_CHARS_MAX),
        fields.items("steps", STEPS_MAX, _decode_step),
        outputs,
        _decode_tests(fields.raw("tests")) if fields.has("tests") else None,
        url if is_web_url(url) else "",
        fields.raw("deployment") is not False,
    )


def _decode_tests(value: object) -> JobTests:
    fields = Fields(value, "tests")
    passed, failed, skipped = (fields.integer(name, 0, NUMBER_MAX) for name in ("passed", "failed", "skipped"))
    failures = fields.items("failures", FAILED_TESTS_MAX, _decode_failed_test)
    ids = fields.text("passed_ids", TESTS_MAX * (TEST_ID_CHARS + 1))
    problem, suite = fields.text("problem", TEST_TEXT_CHARS_MAX), fields.optional_text("suite") or ""
    durations = fields.mapping(
        "durations", TEST_FILES_MAX, lambda ms: Fields({"duration": ms}, "tests").integer("duration", 0, TEST_MS_MAX)
    )
    skip_ids = fields.optional_text("skip_ids", TESTS_MAX * (TEST_ID_CHARS + 1)) or ""
    return JobTests(passed, failed, skipped, failures, problem, ids, suite, durations, skip_ids)


def _decode_failed_test(value: object) -> FailedTest:
    fields = Fields(value, "failed test")
    suite, name, message = (fields.text(name, TEST_TEXT_CHARS_MAX) for name in ("suite", "name", "message"))
    return FailedTest(suite, name, message, fields.text("details", MESSAGE_CHARS_MAX))


def _decode_step(value: object) -> StepRecord:
    fields = Fields(value, "step")
    return StepRecord(
        number=fields.integer("number", 1, NUMBER_MAX),
        name=fields.text("name", NAME_CHARS_MAX),
        outcome=cast(Status, fields.choice("outcome", STATUSES)),
        conclusion=cast(Status, fields.choice("conclusion", STATUSES)),
        started_ms=fields.integer("started", 0, MS_MAX),
        ended_ms=fields.integer("ended", 0, MS_MAX),
        reason=fields.optional_text("reason", MESSAGE_CHARS_MAX) or "",
        annotations=fields.items("annotations", ANNOTATIONS_MAX, _decode_annotation),
        summary=fields.optional_text("summary", SUMMARY_CHARS_MAX) or "",
        cpu_ms=fields.integer("cpu_ms", 0, AMOUNT_MAX) if fields.has("cpu_ms") else 0,
        peak_memory=fields.integer("peak_memory", 0, AMOUNT_MAX) if fields.has("peak_memory") else 0,
        cause=fields.optional_text("cause", MESSAGE_CHARS_MAX) or "",
        line_ranges=fields.items("line_ranges", LINE_RANGES_MAX, _decode_line_range),
    )


def _decode_line_range(value: object) -> LineRange:
    fields = Fields(value, "line range")
    first = fields.integer("first", 1, AMOUNT_MAX)
    return LineRange(first, fields.integer("last", first, AMOUNT_MAX))


def _decode_annotation(value: object) -> Annotation:
    fields = Fields(value, "annotation")
    return Annotation(
        level=cast(Level, fields.choice("level", frozenset(LEVELS))),
        message=fields.optional_text("message", MESSAGE_CHARS_MAX) or "",
        title=fields.optional_text("title", LOCATION_CHARS_MAX) or "",
        file=fields.optional_text("file", LOCATION_CHARS_MAX) or "",
        line=_decode_optional_number(fields, "line"),
        end_line=_decode_optional_number(fields, "end_line"),
        column=_decode_optional_number(fields, "column"),
        end_column=_decode_optional_number(fields, "end_column"),
    )


def _decode_optional_number(fields: Fields, name: str) -> int | None:
    return fields.integer(name, 0, NUMBER_MAX) if fields.has(name) else None
