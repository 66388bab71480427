"""Parsing and validation of `submit` and `expand` ops. Malformed input raises only BadMessage."""

from typing import Final, cast, get_args

from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.clock.ops import (
    ACTIONS_MAX,
    ATTEMPT_MAX,
    EXECUTION_GUARANTEES,
    GROUP_CHARS_MAX,
    INPUTS_MAX,
    LABELS_MAX,
    MS_MAX,
    NEEDS_MAX,
    OUTPUT_CHARS_MAX,
    PENDING_MAX,
    PLACEMENTS,
    RULES_V2,
    RUN_TAGS_MAX,
    TASKS_MAX,
    ConcurrencyGroup,
    ExecutionGuarantee,
    Expand,
    Placement,
    Rerun,
    RunFacts,
    RunId,
    Submit,
    TaskSpec,
    TriggerKey,
)
from coterie_protocols.clock.people import parse_person_untrusted
from coterie_protocols.clock.placement_encoding import (
    parse_large_inputs_untrusted,
    parse_preferred_untrusted,
    parse_reads_untrusted,
)
from coterie_protocols.clock.provenance import parse_provenance_untrusted
from coterie_protocols.clock.submission import INPUT_ARTIFACTS_MAX, RERUN_JOBS_MAX, TaskRole
from coterie_protocols.clock.transitions import parse_forge_order_untrusted
from coterie_protocols.encoding import blob_cid_from_text_untrusted, event_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.names import PAUSE_S_MAX

RUN_ID_CHARS_MAX: Final = 32


def parse_submit_untrusted(fields: Fields) -> Submit:
    """Parse a `submit` op. Raise BadMessage if it is malformed."""
    tasks = _parse_tasks(fields)
    ids: set[str] = set()
    jobs: set[str] = set()
    for task in tasks:
        if task.id in ids or not set(task.needs) <= ids | jobs - {task.job}:
            raise BadMessage("submit: task ids must be unique, and each task must come after the tasks that it needs")
        ids.add(task.id)
        jobs.add(task.job)
    if not tasks:
        raise BadMessage("submit: no tasks")
    return Submit(
        workflow=fields.text("workflow"),
        event=fields.text("event", 64),
        plan=blob_cid_from_text_untrusted(fields.raw("plan")),
        source=None if fields.raw("source") is None else blob_cid_from_text_untrusted(fields.raw("source")),
        inputs=fields.string_map("inputs", INPUTS_MAX, OUTPUT_CHARS_MAX),
        priority=fields.number("priority", 0.0, 1000.0),
        placement=cast(Placement, fields.choice("placement", PLACEMENTS)),
        guarantee=cast(ExecutionGuarantee, fields.choice("care", EXECUTION_GUARANTEES)),
        retries=fields.integer("retries", 0, 100),
        tasks=tasks,
        group=_parse_group(fields.raw("group")) if fields.has("group") else None,
        trigger_key=TriggerKey(*parse_pair_untrusted(fields.raw("occasion"))) if fields.has("occasion") else None,
        rerun=_parse_optional_rerun(fields.raw("debug_rerun" if fields.has("debug_rerun") else "rerun")),
        facts=_parse_optional_facts(fields.raw("facts")),
        rules=fields.lenient_integer("rules", RULES_V2, MS_MAX),
        epoch=fields.lenient_integer("epoch", 0, MS_MAX),
        order=fields.lenient_integer("order", 0, MS_MAX),
        large_inputs=parse_large_inputs_untrusted(fields),
        reads=parse_reads_untrusted(fields),
        artifacts=_parse_input_artifacts(fields),
        preferred=parse_preferred_untrusted(fields),
        forge_order=parse_forge_order_untrusted(fields.raw("forge")) if fields.has("forge") else None,
        person=parse_person_untrusted(fields),
    )


def parse_expand_untrusted(fields: Fields) -> Expand:
    """Parse an `expand` op. Raise BadMessage if it is malformed."""
    return Expand(
        run=parse_run_id_untrusted(fields),
        task=fields.text("task"),
        attempt=fields.integer("attempt", 1, ATTEMPT_MAX),
        claim=event_cid_from_text_untrusted(fields.raw("claim")),
        tasks=_parse_tasks(fields),
    )


def _parse_tasks(fields: Fields) -> tuple[TaskSpec, ...]:
    """Parse a task list. A task without `job` is a matrix combination that inherits from the preceding task."""
    tasks: list[TaskSpec] = []
    for task in fields.items("tasks", TASKS_MAX, lambda value: Fields(value, "task")):
        if task.has("job"):
            job = task.text("job")
            tasks.append(_parse_task(task, TaskSpec(job, job, (), ())))
        elif tasks and task.has("id"):
            tasks.append(_parse_task(task, tasks[-1]))
        else:
            raise BadMessage("task: job is required, unless the task has an id and follows another task")
    return tuple(tasks)


def _parse_task(fields: Fields, defaults: TaskSpec) -> TaskSpec:
    return TaskSpec(
        id=fields.text("id") if fields.has("id") else defaults.id,
        job=defaults.job,
        needs=fields.strings("needs", NEEDS_MAX) if fields.has("needs") else defaults.needs,
        labels=fields.strings("labels", LABELS_MAX) if fields.has("labels") else defaults.labels,
        conditional=fields.flag("if") if fields.has("if") else defaults.conditional,
        continue_on_error=fields.flag("coe") if fields.has("coe") else defaults.continue_on_error,
        fail_fast=fields.flag("fail_fast") if fields.has("fail_fast") else defaults.fail_fast,
        max_parallel=fields.integer("max_parallel", 0, TASKS_MAX)
        if fields.has("max_parallel")
        else defaults.max_parallel,
        deferred=fields.flag("deferred") if fields.has("deferred") else defaults.deferred,
        group=_parse_optional_group(fields.raw("group")) if fields.has("group") else defaults.group,
        protected=fields.raw("protected") is True if fields.has("protected") else defaults.protected,
        always=fields.raw("always") is True if fields.has("always") else defaults.always,
        after_failure=fields.raw("after_failure") is True if fields.has("after_failure") else defaults.after_failure,
        role=_parse_role(fields.raw("role")) if fields.has("role") else defaults.role,
        omitted=fields.raw("omitted") is True if fields.has("omitted") else defaults.omitted,
        environment=_parse_name(fields.raw("environment")) if fields.has("environment") else defaults.environment,
        unprotected=_parse_names(fields.raw("unprotected")) if fields.has("unprotected") else defaults.unprotected,
        name=_parse_name(fields.raw("name")) if fields.has("name") else defaults.name,
        state=_parse_name(fields.raw("state")) if fields.has("state") else defaults.state,
    )


def _parse_name(value: object) -> str:
    """Treat anything but a string as empty, because older releases accept any value."""
    return value if isinstance(value, str) else ""


def _parse_names(value: object) -> tuple[str, ...]:
    return tuple(filter(None, map(_parse_name, cast("list[object]", value)))) if isinstance(value, list) else ()


def _parse_role(value: object) -> TaskRole:
    """Treat an unknown role as absent, because older releases accept any value."""
    return cast(TaskRole, value) if value in get_args(TaskRole) else ""


def _parse_optional_group(value: object) -> ConcurrencyGroup | None:
    return None if value is None else _parse_group(value)


def _parse_group(value: object) -> ConcurrencyGroup:
    fields = Fields(value, "group")
    return ConcurrencyGroup(
        name=fields.text("name", GROUP_CHARS_MAX),
        cancel_in_progress=fields.has("cancel") and fields.flag("cancel"),
        pending_max=fields.integer("pending", 1, PENDING_MAX) if fields.has("pending") else 1,
    )


def _parse_optional_rerun(value: object) -> Rerun | None:
    """Parse `rerun`, or return None if it is absent or malformed.

    The first release ignores this field, and all peers must reject the same events.
    """
    try:
        fields = Fields(value, "rerun")
        return Rerun(
            run=parse_run_id_untrusted(fields),
            attempt=fields.integer("attempt", 2, MS_MAX),
            failed=fields.has("failed") and fields.flag("failed"),
            job=fields.text("job") if fields.has("job") else "",
            first=_parse_first_run(fields.raw("first")),
            other_jobs=fields.strings("other_jobs", RERUN_JOBS_MAX) if fields.has("other_jobs") else (),
        )
    except BadMessage:
        return None


def _parse_first_run(value: object) -> RunId | None:
    return RunId(value) if isinstance(value, str) and 0 < len(value) <= RUN_ID_CHARS_MAX else None


def _parse_optional_facts(value: object) -> RunFacts | None:
    """Parse `facts`, or return None if it is absent or malformed, for the same reason as with `rerun`."""
    try:
        fields = Fields(value, "facts")
        pause_s, origin = fields.lenient_integer("pause", 0, PAUSE_S_MAX), fields.raw("untrusted")
        kind = fields.raw("kind")
        return RunFacts(
            repository=fields.optional_text("repository") or "",
            ref=fields.optional_text("ref") or "",
            actions=_parse_actions_by_job(fields) if fields.has("actions") else None,
            tags=fields.mapping(
                "tags", TASKS_MAX, lambda tags: Fields({"tags": tags}, "facts").strings("tags", RUN_TAGS_MAX)
            ),
            workflow=fields.optional_text("workflow") or "",
            is_trial=pause_s > 0 or (fields.has("trial") and fields.flag("trial")),
            pause_s=pause_s,
            provenance=parse_provenance_untrusted(fields.raw("provenance")),
            untrusted="dependabot" if origin == "dependabot" else "fork" if origin else "",
            kind=kind if isinstance(kind, str) else "",
            secret_jobs=_parse_secret_jobs(fields),
        )
    except BadMessage:
        return None


def _parse_secret_jobs(facts: Fields) -> tuple[str, ...]:
    """A malformed value must not discard the other facts, which older peers still read."""
    try:
        return facts.strings("secret_jobs", TASKS_MAX)
    except BadMessage:
        return ()


def _parse_actions_by_job(fields: Fields) -> dict[str, tuple[str, ...]]:
    actions = fields.strings("actions", ACTIONS_MAX)

    def resolve(indexes: object) -> tuple[str, ...]:
        return Fields({"indexes": indexes}, "facts").items(
            "indexes", ACTIONS_MAX, lambda index: _get_action(actions, index)
        )

    return {job: used for job, used in fields.mapping("jobs", TASKS_MAX, resolve).items() if used}


def _get_action(actions: tuple[str, ...], index: object) -> str:
    return actions[Fields({"index": index}, "facts").integer("index", 0, len(actions) - 1)]


def parse_pair_untrusted(value: object) -> tuple[str, str]:
    """Parse a list of exactly two strings. Raise BadMessage if it is malformed."""
    fields = Fields({"pair": value}, "pair")
    strings = fields.strings("pair", 2)
    if len(strings) != 2:
        raise BadMessage("pair: expected two strings")
    return strings[0], strings[1]


def parse_run_id_untrusted(fields: Fields) -> RunId:
    """Parse the `run` field of an op. Raise BadMessage if it is malformed."""
    return RunId(fields.text("run", RUN_ID_CHARS_MAX))


def parse_artifact_untrusted(value: object) -> Artifact:
    fields = Fields(value, "artifact")
    return Artifact(
        name=fields.text("name"),
        blob=blob_cid_from_text_untrusted(fields.raw("blob")),
        size_bytes=fields.integer("size", 0, MS_MAX),
        is_exclusive=fields.has("exclusive") and fields.raw("exclusive") is True,
    )


def _parse_input_artifacts(submit: Fields) -> tuple[Artifact, ...]:
    """A malformed value counts as absent, because older peers ignore it."""
    try:
        return submit.items("artifacts", INPUT_ARTIFACTS_MAX, parse_artifact_untrusted)
    except BadMessage:
        return ()
