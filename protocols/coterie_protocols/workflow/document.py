"""Encode and decode the plan blob, which holds the submission of a run.

The blob can come from another peer, so all sizes are bounded and all decoding errors raise BadMessage.
"""

import json
from collections.abc import Mapping
from typing import Final, NoReturn, cast

from coterie_protocols.clock.ops import LABELS_MAX, PENDING_MAX
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.workflow import document_values as values
from coterie_protocols.workflow.calls import CALLED_MAX
from coterie_protocols.workflow.document_values import ENTRIES_MAX, TEXT_CHARS_MAX
from coterie_protocols.workflow.document_writer import TRIGGER_FILTERS, submission_to_value
from coterie_protocols.workflow.model import (
    JOBS_MAX,
    Call,
    Concurrency,
    Container,
    Defaults,
    InputSpec,
    Interface,
    Json,
    Plan,
    PlannedJob,
    Problem,
    Step,
    Strategy,
    Submission,
    Trigger,
)
from coterie_protocols.workflow.sealing import SEALED_CHARS_MAX
from coterie_protocols.workflow.steps import STEPS_MAX
from coterie_protocols.workflow.triggers import INPUT_TYPES, InputType

FILES_MAX: Final = CALLED_MAX + 1

SUBMISSION_BYTES_MAX: Final = 16 * 1024 * 1024
FORMAT: Final = "coterie.submission/1"


def submission_to_bytes(submission: Submission) -> bytes:
    """Encode a submission as compact UTF-8 JSON. Key order is preserved, because it is visible to expressions.

    Raise UserError if the submission is too large or cannot be represented in JSON (NaN, a lone surrogate).
    """
    value = {"format": FORMAT, **submission_to_value(submission)}
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        data = text.encode()
    except (ValueError, RecursionError):
        message = (
            f"{submission.plan.file}: cannot encode the plan as JSON: it contains NaN, infinity or invalid Unicode"
        )
        raise UserError(message, "check the matrix and the event payload") from None
    if len(data) > SUBMISSION_BYTES_MAX:
        message = f"{submission.plan.file}: the plan is {len(data)} bytes; the limit is {SUBMISSION_BYTES_MAX}"
        raise UserError(message, "use a smaller payload, or move long scripts into files in the source tree")
    return data


def decode_submission_untrusted(data: bytes) -> Submission:
    """Decode a submission. Invalid data raises BadMessage and never any other exception."""
    return submission_untrusted(_value(data))


def decode_cause_untrusted(data: bytes) -> tuple[Mapping[str, str], Mapping[str, Json]]:
    """Decode only `git` and `payload`, which is five times faster than decoding the whole submission.

    Raise BadMessage if the data is invalid.
    """
    fields = Fields(_value(data), "submission")
    return values.texts(fields, "git"), values.json_object(fields, "payload")


def _value(data: bytes) -> object:
    if len(data) > SUBMISSION_BYTES_MAX:
        raise BadMessage(f"submission: {len(data)} bytes; the limit is {SUBMISSION_BYTES_MAX}")
    try:
        value: object = json.loads(data.decode(), parse_constant=_no_constant)
    except (ValueError, RecursionError) as error:
        raise BadMessage(f"submission: invalid JSON: {str(error)[:120]}") from None
    if Fields(value, "submission").raw("format") != FORMAT:
        raise BadMessage(f"submission: unsupported format; expected {FORMAT}")
    return value


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not valid JSON")


def submission_untrusted(value: object) -> Submission:
    """Parse a submission from a decoded JSON value. Raise BadMessage if it is invalid."""
    fields = Fields(value, "submission")
    return Submission(
        plan=_plan(fields.raw("plan")),
        event=fields.text("event"),
        payload=values.json_object(fields, "payload"),
        inputs=values.json_object(fields, "inputs"),
        git=values.texts(fields, "git"),
        files=fields.text_map("files", FILES_MAX, TEXT_CHARS_MAX),
        variables=fields.mapping("variables", ENTRIES_MAX, _variables),
        secrets=fields.text("secrets", SEALED_CHARS_MAX),
        environments=fields.text_map("environments", ENTRIES_MAX, TEXT_CHARS_MAX),
    )


def _plan(value: object) -> Plan:
    fields = Fields(value, "plan")
    bodies = fields.items("bodies", JOBS_MAX, _body)
    jobs = fields.items("jobs", JOBS_MAX, lambda item: _job(item, bodies))
    _check_order(jobs)
    return Plan(
        file=fields.text("file", TEXT_CHARS_MAX),
        name=fields.text("name", TEXT_CHARS_MAX),
        run_name=fields.optional_text("run_name", TEXT_CHARS_MAX),
        events=fields.texts("events", ENTRIES_MAX, TEXT_CHARS_MAX),
        inputs=dict(fields.items("inputs", ENTRIES_MAX, lambda item: values.pair(item, _input))),
        env=values.texts(fields, "env"),
        defaults=_defaults(fields.raw("defaults")),
        jobs=jobs,
        warnings=fields.items("warnings", ENTRIES_MAX, _problem),
        triggers=fields.items("triggers", ENTRIES_MAX, _trigger),
        concurrency=_concurrency(fields.raw("concurrency")),
        interface=_interface(fields.raw("interface")),
    )


def _check_order(jobs: tuple[PlannedJob, ...]) -> None:
    earlier: set[str] = set()
    for job in jobs:
        if job.id in earlier or not earlier.issuperset(job.needs):
            raise BadMessage("plan: job ids must be unique, and each job must come after its dependencies")
        earlier.add(job.id)


def _body(value: object) -> PlannedJob:
    """Parse the fields that all jobs of a matrix share. The per-combination fields of the result are empty."""
    fields = Fields(value, "job body")
    return PlannedJob(
        id="",
        job=fields.text("job"),
        name="",
        position=values.position(fields.raw("position")),
        needs=fields.texts("needs", JOBS_MAX),
        needs_jobs=fields.texts("needs_jobs", JOBS_MAX),
        labels=(),
        stage=fields.integer("stage", 0, JOBS_MAX),
        steps=fields.items("steps", STEPS_MAX, _step),
        if_=fields.optional_text("if", TEXT_CHARS_MAX),
        env=values.texts(fields, "env"),
        defaults=_defaults(fields.raw("defaults")),
        outputs=values.texts(fields, "outputs"),
        call=_call(fields.raw("call")),
        container=_container(fields.raw("container")),
        services=dict(fields.items("services", ENTRIES_MAX, lambda item: values.pair(item, _service))),
    )


def _job(value: object, bodies: tuple[PlannedJob, ...]) -> PlannedJob:
    fields = Fields(value, "job")
    body = bodies[_index(fields, len(bodies))]
    return PlannedJob(
        id=fields.text("id"),
        job=body.job,
        name=fields.text("name", TEXT_CHARS_MAX),
        position=body.position,
        needs=body.needs,
        needs_jobs=body.needs_jobs,
        labels=fields.texts("labels", LABELS_MAX),
        stage=body.stage,
        steps=body.steps,
        if_=body.if_,
        env=body.env,
        defaults=body.defaults,
        outputs=body.outputs,
        matrix=dict(fields.items("matrix", ENTRIES_MAX, lambda item: values.pair(item, values.json_value))),
        strategy=_strategy(fields.raw("strategy")),
        timeout_minutes=values.number(fields, "timeout_minutes"),
        continue_on_error=values.flag(fields, "continue_on_error"),
        deferred=fields.flag("deferred"),
        call=body.call,
        concurrency=_concurrency(fields.raw("concurrency")),
        environment=fields.optional_text("environment", TEXT_CHARS_MAX),
        container=body.container,
        services=body.services,
    )


def _index(fields: Fields, count: int) -> int:
    if not count:
        raise BadMessage("plan: a job has no body")
    return fields.integer("body", 0, count - 1)


def _step(value: object) -> Step:
    fields = Fields(value, "step")
    return Step(
        id=fields.text("id"),
        position=values.position(fields.raw("position")),
        name=fields.optional_text("name", TEXT_CHARS_MAX),
        run=fields.optional_text("run", TEXT_CHARS_MAX),
        uses=fields.optional_text("uses", TEXT_CHARS_MAX),
        with_=values.texts(fields, "with"),
        env=values.texts(fields, "env"),
        if_=fields.optional_text("if", TEXT_CHARS_MAX),
        shell=fields.optional_text("shell", TEXT_CHARS_MAX),
        working_directory=fields.optional_text("working_directory", TEXT_CHARS_MAX),
        timeout_minutes=values.number(fields, "timeout_minutes"),
        continue_on_error=values.flag(fields, "continue_on_error"),
        background=fields.flag("background"),
        wait=values.optional_texts(fields, "wait"),
        cancel=fields.optional_text("cancel"),
    )


def _trigger(value: object) -> Trigger:
    fields = Fields(value, "trigger")
    return Trigger(
        event=fields.text("event"),
        schedules=fields.items("schedules", ENTRIES_MAX, lambda item: values.pair(item, values.text)),
        **{name: values.optional_texts(fields, name) for name in TRIGGER_FILTERS},
    )


def _interface(value: object) -> Interface:
    fields = Fields(value, "interface")
    return Interface(
        inputs=dict(fields.items("inputs", ENTRIES_MAX, lambda item: values.pair(item, _input))),
        secrets=dict(fields.items("secrets", ENTRIES_MAX, lambda item: values.pair(item, values.truth))),
        outputs=values.texts(fields, "outputs"),
    )


def _concurrency(value: object) -> Concurrency | None:
    if value is None:
        return None
    group, cancel, pending = values.list_of(value, 3, "concurrency")
    if type(pending) is not int or not 1 <= pending <= PENDING_MAX:
        raise BadMessage("concurrency: invalid limit for pending entries")
    return Concurrency(values.text(group), values.truth(cancel), pending)


def _call(value: object) -> Call | None:
    if value is None:
        return None
    uses, with_, secrets = values.list_of(value, 3, "call")
    fields = Fields({"with": with_, "secrets": secrets}, "call")
    arguments = dict(fields.items("with", ENTRIES_MAX, lambda item: values.pair(item, _argument)))
    return Call(values.text(uses), arguments, None if secrets is None else values.texts(fields, "secrets"))


def _argument(value: object) -> bool | float | str:
    return cast(float, value) if type(value) in (bool, int, float) else values.text(value)


def _container(value: object) -> Container | None:
    return None if value is None else _service(value)


def _service(value: object) -> Container:
    fields = Fields(value, "container")
    return Container(
        image=fields.text("image", TEXT_CHARS_MAX),
        env=values.texts(fields, "env"),
        ports=fields.texts("ports", ENTRIES_MAX, TEXT_CHARS_MAX),
        volumes=fields.texts("volumes", ENTRIES_MAX, TEXT_CHARS_MAX),
        options=fields.text("options", TEXT_CHARS_MAX),
        username=fields.text("username", TEXT_CHARS_MAX),
        password=fields.text("password", TEXT_CHARS_MAX),
        entrypoint=fields.text("entrypoint", TEXT_CHARS_MAX),
        command=fields.text("command", TEXT_CHARS_MAX),
    )


def _variables(value: object) -> dict[str, str]:
    return dict(Fields({"texts": value}, "variables").mapping("texts", ENTRIES_MAX, values.text))


def _input(value: object) -> InputSpec:
    fields = Fields(value, "input")
    return InputSpec(
        type=cast(InputType, fields.choice("type", INPUT_TYPES)),
        required=fields.flag("required"),
        default=fields.optional_text("default", TEXT_CHARS_MAX),
        options=fields.texts("options", ENTRIES_MAX, TEXT_CHARS_MAX),
        description=fields.text("description", TEXT_CHARS_MAX),
    )


def _defaults(value: object) -> Defaults:
    shell, directory = values.list_of(value, 2, "defaults")
    return Defaults(values.optional_text(shell), values.optional_text(directory))


def _strategy(value: object) -> Strategy:
    fail_fast, index, total, parallel = values.list_of(value, 4, "strategy")
    return Strategy(values.truth(fail_fast), values.count(index), values.count(total), values.count(parallel))


def _problem(value: object) -> Problem:
    message, position, severity, value_position = values.list_of(value, 4, "problem")
    if severity not in ("error", "warning"):
        raise BadMessage("problem: unknown severity")
    return Problem(
        values.text(message),
        values.position(position),
        severity,
        None if value_position is None else values.position(value_position),
    )
