"""User commands that control an execution."""

import json
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from coterie.engine.executor.execution import LiveExecution
from coterie.engine.executor.submissions import ExecutionRequest, Submissions
from coterie.engine.explanations import get_step_position
from coterie.engine.journal.port import ExecutionRecord, JournalNote, StepRow
from coterie.engine.model import RUN_ENDED, Json, require_json, validate_inputs
from coterie_protocols.errors import NotFound, UserError


class InvalidExecutionState(UserError):
    """The command is not valid in the execution's current state."""

    code = "not-possible"
    exit_code = 2


async def cancel(submissions: Submissions, id_: str, reason: str) -> str:
    """Cancel an execution and wait for it to finish. Do nothing if it has already finished."""
    live = await _find_active(submissions, id_)
    if live is not None:
        effective_reason = reason or "cancelled by a user"

        def act(now_ms: int) -> None:
            live.add_note("cancelled", None, {"reason": effective_reason}, now_ms)
            live.cancel(effective_reason, now_ms)

        await live.apply_command(act)
        await live.ended.wait()
    return submissions.find(id_).id


async def pause(submissions: Submissions, id_: str) -> str:
    """Stop starting new steps until the execution is resumed."""
    live = await _require_active(submissions, id_)

    def act(now_ms: int) -> None:
        live.add_note("paused", None, {}, now_ms)
        live.machine.pause(now_ms)

    await live.apply_command(act)
    return live.record.id


async def unpause(submissions: Submissions, id_: str) -> str:
    """Resume a paused execution."""
    live = await _require_active(submissions, id_)

    def act(now_ms: int) -> None:
        live.add_note("resumed", None, {}, now_ms)
        live.machine.resume(now_ms)

    await live.apply_command(act)
    return live.record.id


async def skip(submissions: Submissions, id_: str, step: str, reason: str) -> str:
    """Mark a step as done without a result, stopping it if it is running."""
    live = await _require_active(submissions, id_)
    position = get_step_position(live, step)
    if live.machine.state(position) in ("completed", "skipped"):
        raise InvalidExecutionState(
            f"step {step} is already {live.machine.state(position)}", "only steps that are not done can be skipped"
        )
    effective_reason = reason or "skipped by a user"

    def act(now_ms: int) -> None:
        live.add_note("skipped", position, {"reason": effective_reason}, now_ms)
        live.machine.skip_manually(position, effective_reason, now_ms)

    await live.apply_command(act)
    return live.record.id


async def prepare_retry(
    submissions: Submissions, id_: str, step: str | None
) -> tuple[ExecutionRecord, Callable[[LiveExecution, int], None] | None]:
    """Prepare to retry one step, or all failed steps, of an execution.

    Return the execution's record and a callback to run when it is restarted. The callback is None if the execution is
    active and the retry has already been applied.

    Raise NotFound for an unknown execution or step, and InvalidExecutionState or another UserError if nothing can be
    retried.
    """
    record = submissions.find(id_)
    live = submissions.live.get(record.id)
    if live is not None and live.is_finished:
        await live.ended.wait()  # it is about to finish
        live, record = None, submissions.core.journal.execution(record.id)
    execution = live or submissions.load_read_only(record)
    position = None if step is None else get_step_position(execution, step)
    if position is None and not any(execution.machine.counts()[state] for state in ("failed", "cancelled")):
        hint = f"to run it again, use `coterie rerun {record.id}`"
        raise InvalidExecutionState(f"execution {record.id} has no failed steps", hint)

    def act(live: LiveExecution, now_ms: int) -> None:
        live.retry_manually(position, now_ms)

    if live is None:
        act(execution, execution.clock.now_ms())  # dry run, so that any error reaches the caller
        return record, act
    await live.apply_command(lambda now_ms: act(live, now_ms))
    return record, None


def rerun(submissions: Submissions, id_: str, *, failed: bool, step: str | None) -> ExecutionRecord:
    """Create a new execution of the same plan, with the old execution as its origin.

    By default every step runs again. With `failed`, completed steps are kept. With `step`, completed steps are kept
    except for that step and its transitive dependents.
    """
    old = submissions.find(id_)
    planned = submissions.plans.get_for_execution(old)
    graph = planned.graph
    if step is not None and step not in graph.position:
        raise NotFound(f"{old.id} has no step {step!r}", f"available steps: {', '.join(graph.ids[:20])}")
    requested = [] if step is None else [graph.position[step]]
    to_rerun = _find_downstream(graph.dependents, [*_find_compensated_steps(submissions, old), *requested])
    rows: Iterable[StepRow] = _iter_reusable_rows(submissions, old, to_rerun) if failed or step is not None else ()
    request = ExecutionRequest(
        planned.spec, old.inputs, submitter=old.submitter, priority=old.priority, origin=old.id, source=old.source
    )
    return submissions.accept(request, rows)


def renew(submissions: Submissions, old: ExecutionRecord, request: ExecutionRequest) -> ExecutionRecord:
    """Replace a failed execution with a new execution of the updated workflow. The new execution inherits the key.

    A completed step is reused if the step, its dependencies and the inputs are all unchanged.
    """
    planned, old_plan = submissions.plans.plan_spec(request.spec), submissions.plans.get_for_execution(old)
    graph, new_document, old_document = planned.graph, json.loads(planned.document), json.loads(old_plan.document)
    old_steps = {step["id"]: step for step in old_document["steps"]}
    changed = [position for position, step in enumerate(new_document["steps"]) if old_steps.get(step["id"]) != step]
    compensated = (
        graph.position.get(old_plan.graph.ids[position]) for position in _find_compensated_steps(submissions, old)
    )
    to_rerun = _find_downstream(
        graph.dependents, [*changed, *(position for position in compensated if position is not None)]
    )
    same_inputs = validate_inputs(planned.spec, request.inputs) == old.inputs and new_document.get(
        "variables"
    ) == old_document.get("variables")
    rows: list[StepRow] = []
    for row in _iter_reusable_rows(submissions, old, set()) if same_inputs else ():
        position = graph.position.get(old_plan.graph.ids[row.position])
        if position is not None and position not in to_rerun:
            rows.append(replace(row, position=position))
    rows.sort(key=lambda row: row.position)
    return submissions.accept(replace(request, origin=old.id, planned=planned), rows)


def _find_compensated_steps(submissions: Submissions, old: ExecutionRecord) -> list[int]:
    """Return the positions of compensated steps, whose effects have been undone."""
    return [row.position for row in submissions.core.journal.rows(old.id) if row.compensation]


def _iter_reusable_rows(submissions: Submissions, old: ExecutionRecord, to_rerun: set[int]) -> Iterable[StepRow]:
    journal, count = submissions.core.journal, len(submissions.plans.get_for_execution(old).graph.ids)
    for row in list(journal.rows(old.id)):
        if row.position < count and row.position not in to_rerun and row.state == "completed":
            row.result = journal.result(old.id, row.position)
            row.result_blob = None
            yield row


def _find_downstream(dependents: "Any", start: list[int]) -> set[int]:
    reached, pending = set(start), list(start)
    while pending:
        for position in dependents[pending.pop()]:
            if position not in reached:
                reached.add(position)
                pending.append(position)
    return reached


async def signal(submissions: Submissions, id_: str, name: str, data: Json) -> None:
    """Send a signal to an unfinished execution. Raise BadInputs if `data` is not JSON."""
    require_json(data, "the signal data")
    live = await _require_active(submissions, id_)
    await live.apply_command(lambda now_ms: live.add_note("signalled", None, {"name": name, "data": data}, now_ms))
    live.wake_waiting_steps()


async def answer(submissions: Submissions, id_: str, step: str, value: Json) -> None:
    """Answer an `input` step. Raise NotWaitingForInput, InvalidAnswer or BadInputs."""
    require_json(value, "the answer")
    live = await _require_active(submissions, id_)
    position = get_step_position(live, step)
    check_answer(submissions.core.journal.notes(live.record.id, position), step, value)
    await live.apply_command(lambda now_ms: live.add_note("answered", position, {"value": value}, now_ms))
    live.wake_waiting_steps()


async def _require_active(submissions: Submissions, id_: str) -> LiveExecution:
    live = await _find_active(submissions, id_)
    if live is None:
        record = submissions.find(id_)
        command = "rerun" if record.state == "completed" else "retry"
        outcome = {"cancelled": "was cancelled"}.get(record.state, f"has {record.state}")
        raise InvalidExecutionState(
            f"execution {record.id} {outcome} and can no longer be changed", f"coterie {command} {record.id}"
        )
    return live


async def _find_active(submissions: Submissions, id_: str) -> LiveExecution | None:
    """Return the active execution, or None if it has finished."""
    record = submissions.find(id_)
    live = submissions.live.get(record.id)
    if live is not None and live.is_finished:
        return None
    if live is None and record.state not in RUN_ENDED:
        raise InvalidExecutionState(f"execution {record.id} is not running in any engine", "resume it first")
    return live


class NotWaitingForInput(UserError):
    """The step has not requested input, or has already received its answer."""

    code = "not-asked"
    exit_code = 2


class InvalidAnswer(UserError):
    """The answer does not match the schema of the step's form."""

    code = "bad-answer"
    exit_code = 65


def check_answer(live_notes: list[tuple[int, JournalNote]], step: str, value: Json) -> None:
    """Raise NotWaitingForInput or InvalidAnswer if the step cannot accept `value`."""
    import jsonschema

    prompts = [(seq, note) for seq, note in live_notes if note.kind == "asked"]
    answer_seqs = [seq for seq, note in live_notes if note.kind == "answered"]
    if not prompts or (answer_seqs and answer_seqs[-1] > prompts[-1][0]):
        raise NotWaitingForInput(
            f"step {step} is not waiting for input", "list pending prompts with `coterie status RUN`"
        )
    validator: Any = jsonschema.Draft202012Validator(prompts[-1][1].body["form"])
    errors = list(validator.iter_errors(value))
    if errors:
        details = "; ".join(
            f"{'.'.join(map(str, error.absolute_path)) or 'answer'}: {error.message}" for error in errors[:5]
        )
        raise InvalidAnswer(f"invalid answer: {details}", "check the schema in the step's form")
