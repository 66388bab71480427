"""Encode and decode the plan blob, which holds the submission of a run.

The blob can come from another peer, so all sizes are bounded and all decoding errors raise BadMessage.
"""

import json
from collections.abc import Mapping
from typing import Final, NoReturn, cast

from coterie_protocols.clock.ops import LABELS_MAX, PENDING_MAX
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.fields import Fields
from coterie_protocols.names import PeerId
from coterie_protocols.workflow.blobs import document_values as values
from coterie_protocols.workflow.blobs.document_values import ENTRIES_MAX, TEXT_CHARS_MAX
from coterie_protocols.workflow.blobs.document_writer import TRIGGER_FILTERS, serialize_submission
from coterie_protocols.workflow.model import (
    DEFAULT_OPTIONS,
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
    RunOptions,
    Step,
    Strategy,
    Submission,
    Trigger,
)
from coterie_protocols.workflow.planning.calls import CALLED_WORKFLOWS_MAX
from coterie_protocols.workflow.planning.splits import ASSIGNED_CHARS_MAX
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import SEALED_CHARS_MAX
from coterie_protocols.workflow.syntax.steps import STEPS_MAX
from coterie_protocols.workflow.syntax.triggers import INPUT_TYPES, InputType

FILES_MAX: Final = CALLED_WORKFLOWS_MAX + 1

SUBMISSION_BYTES_MAX: Final = 16 * 1024 * 1024
FORMAT: Final = "coterie.submission/1"


def encode_submission(submission: Submission) -> bytes:
    """Encode a submission as compact UTF-8 JSON. Key order is preserved, because it is visible to expressions.

    Raise UserError if the submission is too large or cannot be represented in JSON (NaN, a lone surrogate).
    """
    value = {"format": FORMAT, **serialize_submission(submission)}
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
    return parse_submission_untrusted(_load_json(data))


def decode_trigger_data_untrusted(data: bytes) -> tuple[RunMetadata, Mapping[str, Json]]:
    """Decode only `git` and `payload`, which is five times faster than decoding the whole submission.

    Raise BadMessage if the data is invalid.
    """
    fields = Fields(_load_json(data), "submission")
    return RunMetadata.from_map(values.parse_string_map(fields, "git")), values.parse_json_object(fields, "payload")


def decode_inputs_untrusted(data: bytes) -> Mapping[str, Json]:
    """Decode only `inputs`. Raise BadMessage if the data is invalid."""
    return values.parse_json_object(Fields(_load_json(data), "submission"), "inputs")


def _load_json(data: bytes) -> object:
    if len(data) > SUBMISSION_BYTES_MAX:
        raise BadMessage(f"submission: {len(data)} bytes; the limit is {SUBMISSION_BYTES_MAX}")
    try:
        value: object = json.loads(data.decode(), parse_constant=_reject_constant)
    except (ValueError, RecursionError) as error:
        raise BadMessage(f"submission: invalid JSON: {str(error)[:120]}") from None
    if Fields(value, "submission").raw("format") != FORMAT:
        raise BadMessage(f"submission: unsupported format; expected {FORMAT}")
    return value


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not valid JSON")


def parse_submission_untrusted(value: object) -> Submission:
    """Parse a submission from a decoded JSON value. Raise BadMessage if it is invalid."""
    fields = Fields(value, "submission")
    return Submission(
        plan=_parse_plan(fields.raw("plan")),
        event=fields.text("event"),
        payload=values.parse_json_object(fields, "payload"),
        inputs=values.parse_json_object(fields, "inputs"),
        git=RunMetadata.from_map(values.parse_string_map(fields, "git")),
        files=fields.string_map("files", FILES_MAX, TEXT_CHARS_MAX),
        variables=fields.mapping("variables", ENTRIES_MAX, _parse_variables),
        secrets=fields.text("secrets", SEALED_CHARS_MAX),
        environments=fields.string_map("environments", ENTRIES_MAX, TEXT_CHARS_MAX),
        shared_secrets=fields.mapping("shared_secrets", ENTRIES_MAX, _parse_strings),
        approvers=fields.mapping("approvers", ENTRIES_MAX, lambda peers: tuple(map(PeerId, _parse_strings(peers)))),
        options=_parse_options(fields.raw("options")) if fields.has("options") else DEFAULT_OPTIONS,
        splits=fields.mapping("splits", JOBS_MAX, _parse_shards),
        known_skips=fields.string_map("known_skips", JOBS_MAX, ASSIGNED_CHARS_MAX),
    )


def _parse_shards(value: object) -> dict[str, tuple[str, ...]]:
    return Fields({"shards": value}, "splits").mapping("shards", JOBS_MAX, _parse_strings)


def _parse_strings(value: object) -> tuple[str, ...]:
    return Fields({"strings": value}, "submission").strings("strings", ENTRIES_MAX, TEXT_CHARS_MAX)


def _parse_options(value: object) -> RunOptions:
    fields = Fields(value, "options")
    return RunOptions(
        matrix=fields.mapping("matrix", ENTRIES_MAX, _parse_strings),
        env=values.parse_string_map(fields, "env"),
        skips_other_platforms=fields.flag("skip_other_platforms"),
        offered_labels=fields.strings("offered_labels", ENTRIES_MAX),
        has_rules_v3=fields.flag("current_rules"),
        name_style=fields.text("name_style") if fields.has("name_style") else "",
        images=values.parse_string_map(fields, "images") if fields.has("images") else {},
        has_pattern_secrets=fields.has("pattern_secrets") and fields.flag("pattern_secrets"),
        has_state=fields.has("state") and fields.flag("state"),
    )


def _parse_plan(value: object) -> Plan:
    fields = Fields(value, "plan")
    bodies = fields.items("bodies", JOBS_MAX, _parse_body)
    jobs = fields.items("jobs", JOBS_MAX, lambda item: _parse_job(item, bodies))
    _check_order(jobs)
    return Plan(
        file=fields.text("file", TEXT_CHARS_MAX),
        name=fields.text("name", TEXT_CHARS_MAX),
        run_name=fields.optional_text("run_name", TEXT_CHARS_MAX),
        events=fields.strings("events", ENTRIES_MAX, TEXT_CHARS_MAX),
        inputs=dict(fields.items("inputs", ENTRIES_MAX, lambda item: values.parse_pair(item, _parse_input))),
        env=values.parse_string_map(fields, "env"),
        defaults=_parse_defaults(fields.raw("defaults")),
        jobs=jobs,
        warnings=fields.items("warnings", ENTRIES_MAX, _parse_problem),
        triggers=fields.items("triggers", ENTRIES_MAX, _parse_trigger),
        concurrency=_parse_concurrency(fields.raw("concurrency")),
        interface=_parse_interface(fields.raw("interface")),
    )


def _check_order(jobs: tuple[PlannedJob, ...]) -> None:
    earlier: set[str] = set()
    for job in jobs:
        if job.id in earlier or not earlier.issuperset(job.needs):
            raise BadMessage("plan: job ids must be unique, and each job must come after its dependencies")
        earlier.add(job.id)


def _parse_body(value: object) -> PlannedJob:
    """Parse the fields that all jobs of a matrix share. The per-combination fields of the result are empty."""
    fields = Fields(value, "job body")
    return PlannedJob(
        id="",
        job=fields.text("job"),
        name="",
        position=values.parse_position(fields.raw("position")),
        needs=fields.strings("needs", JOBS_MAX),
        needs_jobs=fields.strings("needs_jobs", JOBS_MAX),
        labels=(),
        stage=fields.integer("stage", 0, JOBS_MAX),
        steps=fields.items("steps", STEPS_MAX, _parse_step),
        if_=fields.optional_text("if", TEXT_CHARS_MAX),
        env=values.parse_string_map(fields, "env"),
        defaults=_parse_defaults(fields.raw("defaults")),
        outputs=values.parse_string_map(fields, "outputs"),
        call=_parse_call(fields.raw("call")),
        container=_parse_optional_container(fields.raw("container")),
        services=dict(fields.items("services", ENTRIES_MAX, lambda item: values.parse_pair(item, _parse_container))),
        environment_url=fields.optional_text("environment_url", TEXT_CHARS_MAX),
        is_deployment=fields.raw("deployment") is not False,
    )


def _parse_job(value: object, bodies: tuple[PlannedJob, ...]) -> PlannedJob:
    fields = Fields(value, "job")
    body = bodies[_parse_body_index(fields, len(bodies))]
    return PlannedJob(
        id=fields.text("id"),
        job=body.job,
        name=fields.text("name", TEXT_CHARS_MAX),
        position=body.position,
        needs=body.needs,
        needs_jobs=body.needs_jobs,
        labels=fields.strings("labels", LABELS_MAX),
        stage=body.stage,
        steps=body.steps,
        if_=body.if_,
        env=body.env,
        defaults=body.defaults,
        outputs=body.outputs,
        matrix=dict(fields.items("matrix", ENTRIES_MAX, lambda item: values.parse_pair(item, values.cast_json))),
        strategy=_parse_strategy(fields.raw("strategy")),
        timeout_minutes=values.parse_number_or_expr(fields, "timeout_minutes"),
        continue_on_error=values.parse_bool_or_expr(fields, "continue_on_error"),
        deferred=fields.flag("deferred"),
        call=body.call,
        concurrency=_parse_concurrency(fields.raw("concurrency")),
        environment=fields.optional_text("environment", TEXT_CHARS_MAX),
        state=fields.optional_text("state") or "",
        container=body.container,
        services=body.services,
        environment_url=body.environment_url,
        is_deployment=body.is_deployment,
    )


def _parse_body_index(fields: Fields, count: int) -> int:
    if not count:
        raise BadMessage("plan: a job has no body")
    return fields.integer("body", 0, count - 1)


def _parse_step(value: object) -> Step:
    fields = Fields(value, "step")
    return Step(
        id=fields.text("id"),
        position=values.parse_position(fields.raw("position")),
        name=fields.optional_text("name", TEXT_CHARS_MAX),
        run=fields.optional_text("run", TEXT_CHARS_MAX),
        uses=fields.optional_text("uses", TEXT_CHARS_MAX),
        with_=values.parse_string_map(fields, "with"),
        env=values.parse_string_map(fields, "env"),
        if_=fields.optional_text("if", TEXT_CHARS_MAX),
        shell=fields.optional_text("shell", TEXT_CHARS_MAX),
        working_directory=fields.optional_text("working_directory", TEXT_CHARS_MAX),
        timeout_minutes=values.parse_number_or_expr(fields, "timeout_minutes"),
        continue_on_error=values.parse_bool_or_expr(fields, "continue_on_error"),
        background=fields.flag("background"),
        wait=values.parse_optional_strings(fields, "wait"),
        cancel=fields.optional_text("cancel"),
    )


def _parse_trigger(value: object) -> Trigger:
    fields = Fields(value, "trigger")
    return Trigger(
        event=fields.text("event"),
        schedules=fields.items("schedules", ENTRIES_MAX, lambda item: values.parse_pair(item, values.parse_string)),
        **{name: values.parse_optional_strings(fields, name) for name in TRIGGER_FILTERS},
    )


def _parse_interface(value: object) -> Interface:
    fields = Fields(value, "interface")
    return Interface(
        inputs=dict(fields.items("inputs", ENTRIES_MAX, lambda item: values.parse_pair(item, _parse_input))),
        secrets=dict(fields.items("secrets", ENTRIES_MAX, lambda item: values.parse_pair(item, values.parse_bool))),
        outputs=values.parse_string_map(fields, "outputs"),
    )


def _parse_concurrency(value: object) -> Concurrency | None:
    if value is None:
        return None
    group, cancel, pending = values.parse_list(value, 3, "concurrency")
    if type(pending) is not int or not 1 <= pending <= PENDING_MAX:
        raise BadMessage("concurrency: invalid limit for pending entries")
    return Concurrency(values.parse_string(group), values.parse_bool(cancel), pending)


def _parse_call(value: object) -> Call | None:
    if value is None:
        return None
    uses, with_, secrets = values.parse_list(value, 3, "call")
    fields = Fields({"with": with_, "secrets": secrets}, "call")
    arguments = dict(fields.items("with", ENTRIES_MAX, lambda item: values.parse_pair(item, _parse_argument)))
    return Call(
        values.parse_string(uses), arguments, None if secrets is None else values.parse_string_map(fields, "secrets")
    )


def _parse_argument(value: object) -> bool | float | str:
    return cast(float, value) if type(value) in (bool, int, float) else values.parse_string(value)


def _parse_optional_container(value: object) -> Container | None:
    return None if value is None else _parse_container(value)


def _parse_container(value: object) -> Container:
    fields = Fields(value, "container")
    return Container(
        image=fields.text("image", TEXT_CHARS_MAX),
        env=values.parse_string_map(fields, "env"),
        ports=fields.strings("ports", ENTRIES_MAX, TEXT_CHARS_MAX),
        volumes=fields.strings("volumes", ENTRIES_MAX, TEXT_CHARS_MAX),
        options=fields.text("options", TEXT_CHARS_MAX),
        username=fields.text("username", TEXT_CHARS_MAX),
        password=fields.text("password", TEXT_CHARS_MAX),
        entrypoint=fields.text("entrypoint", TEXT_CHARS_MAX),
        command=fields.text("command", TEXT_CHARS_MAX),
    )


def _parse_variables(value: object) -> dict[str, str]:
    return dict(Fields({"texts": value}, "variables").mapping("texts", ENTRIES_MAX, values.parse_string))


def _parse_input(value: object) -> InputSpec:
    fields = Fields(value, "input")
    return InputSpec(
        type=cast(InputType, fields.choice("type", INPUT_TYPES)),
        required=fields.flag("required"),
        default=fields.optional_text("default", TEXT_CHARS_MAX),
        options=fields.strings("options", ENTRIES_MAX, TEXT_CHARS_MAX),
        description=fields.text("description", TEXT_CHARS_MAX),
    )


def _parse_defaults(value: object) -> Defaults:
    shell, directory = values.parse_list(value, 2, "defaults")
    return Defaults(values.parse_optional_string(shell), values.parse_optional_string(directory))


def _parse_strategy(value: object) -> Strategy:
    fail_fast, index, total, parallel = values.parse_list(value, 4, "strategy")
    return Strategy(
        values.parse_bool(fail_fast), values.parse_count(index), values.parse_count(total), values.parse_count(parallel)
    )


def _parse_problem(value: object) -> Problem:
    message, position, severity, value_position = values.parse_list(value, 4, "problem")
    if severity not in ("error", "warning"):
        raise BadMessage("problem: unknown severity")
    return Problem(
        values.parse_string(message),
        values.parse_position(position),
        severity,
        None if value_position is None else values.parse_position(value_position),
    )
