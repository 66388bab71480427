"""Parsing and validation of `submit` and `expand` ops. Malformed input raises only BadMessage."""

from typing import cast

from coterie_protocols.clock.ops import (
    ACTIONS_MAX,
    ATTEMPT_MAX,
    CARES,
    GROUP_CHARS_MAX,
    INPUTS_MAX,
    LABELS_MAX,
    MS_MAX,
    NEEDS_MAX,
    OUTPUT_CHARS_MAX,
    PENDING_MAX,
    PLACEMENTS,
    RUN_TAGS_MAX,
    TASKS_MAX,
    Care,
    Expand,
    Group,
    Occasion,
    Placement,
    Rerun,
    RunFacts,
    RunId,
    Submit,
    TaskSpec,
)
from coterie_protocols.encoding import blob_cid_from_text_untrusted, event_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields


def submit_untrusted(fields: Fields) -> Submit:
    """Parse a `submit` op. Raise BadMessage if it is malformed."""
    tasks = _tasks(fields)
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
        inputs=fields.text_map("inputs", INPUTS_MAX, OUTPUT_CHARS_MAX),
        priority=fields.number("priority", 0.0, 1000.0),
        placement=cast(Placement, fields.choice("placement", PLACEMENTS)),
        care=cast(Care, fields.choice("care", CARES)),
        retries=fields.integer("retries", 0, 100),
        tasks=tasks,
        group=_group(fields.raw("group")) if fields.has("group") else None,
        occasion=Occasion(*pair_untrusted(fields.raw("occasion"))) if fields.has("occasion") else None,
        rerun=_rerun_or_none(fields.raw("rerun")),
        facts=_facts_or_none(fields.raw("facts")),
    )


def expand_untrusted(fields: Fields) -> Expand:
    """Parse an `expand` op. Raise BadMessage if it is malformed."""
    return Expand(
        run=run_id_untrusted(fields),
        task=fields.text("task"),
        attempt=fields.integer("attempt", 1, ATTEMPT_MAX),
        claim=event_cid_from_text_untrusted(fields.raw("claim")),
        tasks=_tasks(fields),
    )


def _tasks(fields: Fields) -> tuple[TaskSpec, ...]:
    """Parse a task list. A task without `job` is a matrix combination that inherits from the preceding task."""
    tasks: list[TaskSpec] = []
    for task in fields.items("tasks", TASKS_MAX, lambda value: Fields(value, "task")):
        if task.has("job"):
            job = task.text("job")
            tasks.append(_task(task, TaskSpec(job, job, (), ())))
        elif tasks and task.has("id"):
            tasks.append(_task(task, tasks[-1]))
        else:
            raise BadMessage("task: job is required, unless the task has an id and follows another task")
    return tuple(tasks)


def _task(fields: Fields, defaults: TaskSpec) -> TaskSpec:
    return TaskSpec(
        id=fields.text("id") if fields.has("id") else defaults.id,
        job=defaults.job,
        needs=fields.texts("needs", NEEDS_MAX) if fields.has("needs") else defaults.needs,
        labels=fields.texts("labels", LABELS_MAX) if fields.has("labels") else defaults.labels,
        conditional=fields.flag("if") if fields.has("if") else defaults.conditional,
        continue_on_error=fields.flag("coe") if fields.has("coe") else defaults.continue_on_error,
        fail_fast=fields.flag("fail_fast") if fields.has("fail_fast") else defaults.fail_fast,
        max_parallel=fields.integer("max_parallel", 0, TASKS_MAX)
        if fields.has("max_parallel")
        else defaults.max_parallel,
        deferred=fields.flag("deferred") if fields.has("deferred") else defaults.deferred,
        group=_group_or_none(fields.raw("group")) if fields.has("group") else defaults.group,
    )


def _group_or_none(value: object) -> Group | None:
    return None if value is None else _group(value)


def _group(value: object) -> Group:
    fields = Fields(value, "group")
    return Group(
        name=fields.text("name", GROUP_CHARS_MAX),
        cancel_in_progress=fields.has("cancel") and fields.flag("cancel"),
        pending_max=fields.integer("pending", 1, PENDING_MAX) if fields.has("pending") else 1,
    )


def _rerun_or_none(value: object) -> Rerun | None:
    """Parse `rerun`, or return None if it is absent or malformed.

    The first release ignores this field, and all peers must reject the same events.
    """
    try:
        fields = Fields(value, "rerun")
        return Rerun(
            run=run_id_untrusted(fields),
            attempt=fields.integer("attempt", 2, MS_MAX),
            failed=fields.has("failed") and fields.flag("failed"),
            job=fields.text("job") if fields.has("job") else "",
        )
    except BadMessage:
        return None


def _facts_or_none(value: object) -> RunFacts | None:
    """Parse `facts`, or return None if it is absent or malformed, for the same reason as with `rerun`."""
    try:
        fields = Fields(value, "facts")
        return RunFacts(
            repository=fields.optional_text("repository") or "",
            ref=fields.optional_text("ref") or "",
            actions=_actions_by_job(fields) if fields.has("actions") else None,
            tags=fields.mapping(
                "tags", TASKS_MAX, lambda tags: Fields({"tags": tags}, "facts").texts("tags", RUN_TAGS_MAX)
            ),
            workflow=fields.optional_text("workflow") or "",
        )
    except BadMessage:
        return None


def _actions_by_job(fields: Fields) -> dict[str, tuple[str, ...]]:
    actions = fields.texts("actions", ACTIONS_MAX)

    def resolve(indexes: object) -> tuple[str, ...]:
        return Fields({"indexes": indexes}, "facts").items("indexes", ACTIONS_MAX, lambda index: _item(actions, index))

    return {job: used for job, used in fields.mapping("jobs", TASKS_MAX, resolve).items() if used}


def _item(actions: tuple[str, ...], index: object) -> str:
    return actions[Fields({"index": index}, "facts").integer("index", 0, len(actions) - 1)]


def pair_untrusted(value: object) -> tuple[str, str]:
    """Parse a list of exactly two strings. Raise BadMessage if it is malformed."""
    fields = Fields({"pair": value}, "pair")
    strings = fields.texts("pair", 2)
    if len(strings) != 2:
        raise BadMessage("pair: expected two strings")
    return strings[0], strings[1]


def run_id_untrusted(fields: Fields) -> RunId:
    """Parse the `run` field of an op. Raise BadMessage if it is malformed."""
    return RunId(fields.text("run", 32))
