"""The commands of people to an execution."""

import json
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from coterie.engine.explaining import position_of
from coterie.engine.journal.port import ExecutionRecord, KeptNote, StepRow
from coterie.engine.model import RUN_ENDED, Json, checked_inputs, require_json
from coterie.engine.performing.execution import LiveExecution
from coterie.engine.performing.submissions import ExecutionRequest, Submissions
from coterie_protocols.errors import NotFound, UserError


class NotPossible(UserError):
    """The execution is in no state for that."""

    code = "not-possible"
    exit_code = 2


async def cancel(submissions: Submissions, id_: str, reason: str) -> str:
    """Stops what runs and starts nothing more; returns once it has ended. One that had ended stays as it is."""
    live = await _going(submissions, id_)
    if live is not None:
        why = reason or "cancelled by a person"

        def act(now_ms: int) -> None:
            live.note("cancelled", None, {"reason": why}, now_ms)
            live.cancel(why, now_ms)

        await live.perform(act)
        await live.ended.wait()
    return submissions.find(id_).id


async def pause(submissions: Submissions, id_: str) -> str:
    """Starts nothing more until it is resumed."""
    live = await _required(submissions, id_)

    def act(now_ms: int) -> None:
        live.note("paused", None, {}, now_ms)
        live.machine.pause(now_ms)

    await live.perform(act)
    return live.record.id


async def unpause(submissions: Submissions, id_: str) -> str:
    """Goes on with a paused execution."""
    live = await _required(submissions, id_)

    def act(now_ms: int) -> None:
        live.note("resumed", None, {}, now_ms)
        live.machine.resume(now_ms)

    await live.perform(act)
    return live.record.id


async def skip(submissions: Submissions, id_: str, step: str, reason: str) -> str:
    """Has a step count as done without a result; one that runs is stopped."""
    live = await _required(submissions, id_)
    position = position_of(live, step)
    if live.machine.state(position) in ("completed", "skipped"):
        raise NotPossible(f"{step} is {live.machine.state(position)} already", "skip steps that are not done")
    why = reason or "skipped by a person"

    def act(now_ms: int) -> None:
        live.note("skipped", position, {"reason": why}, now_ms)
        live.machine.skip_by_hand(position, why, now_ms)

    await live.perform(act)
    return live.record.id


async def revival(
    submissions: Submissions, id_: str, step: str | None
) -> tuple[ExecutionRecord, Callable[[LiveExecution, int], None] | None]:
    """An execution to try again, and what its next performance begins with; None where it is under way and was told.

    Raises NotFound, and NotPossible or another UserError where that step, or any, cannot be tried again.
    """
    record = submissions.find(id_)
    live = submissions.live.get(record.id)
    if live is not None and live.over:
        await live.ended.wait()  # in a moment
        live, record = None, submissions.core.journal.execution(record.id)
    seen = live or submissions.look(record)
    position = None if step is None else position_of(seen, step)
    if position is None and not any(seen.machine.counts()[state] for state in ("failed", "cancelled")):
        hint = f"to execute it once more: coterie workflow rerun {record.id}"
        raise NotPossible(f"nothing in {record.id} has failed", hint)

    def act(live: LiveExecution, now_ms: int) -> None:
        live.try_again(position, now_ms)

    if live is None:
        act(seen, seen.clock.now_ms())  # so that what cannot be is told to who asked
        return record, act
    await live.perform(lambda now_ms: act(live, now_ms))
    return record, None


def rerun(submissions: Submissions, id_: str, *, failed: bool, step: str | None) -> ExecutionRecord:
    """A new execution of the same plan that names the old one as its origin.

    Without more all of it runs again; with `failed` what had completed is taken over, and so it is with `step`, except
    for that step and everything that depends on it.
    """
    old = submissions.find(id_)
    planned = submissions.plans.of(old)
    graph = planned.graph
    if step is not None and step not in graph.position:
        raise NotFound(f"{old.id} has no step {step!r}", f"its steps: {', '.join(graph.ids[:20])}")
    asked = [] if step is None else [graph.position[step]]
    again = _downstream(graph.dependents, [*_undone(submissions, old), *asked])
    rows: Iterable[StepRow] = _taken_over(submissions, old, again) if failed or step is not None else ()
    request = ExecutionRequest(
        planned.spec, old.inputs, submitter=old.submitter, priority=old.priority, origin=old.id, source=old.source
    )
    return submissions.accept(request, rows)


def renew(submissions: Submissions, old: ExecutionRecord, request: ExecutionRequest) -> ExecutionRecord:
    """A new execution in the place of a failed one, whose key it gets: the workflow was mended since.

    What had completed is taken over where neither the step, nor what it depends on, nor an input has changed.
    """
    planned, before = submissions.plans.make(request.spec), submissions.plans.of(old)
    graph, now, then = planned.graph, json.loads(planned.document), json.loads(before.document)
    known = {step["id"]: step for step in then["steps"]}
    changed = [position for position, step in enumerate(now["steps"]) if known.get(step["id"]) != step]
    undone = (graph.position.get(before.graph.ids[position]) for position in _undone(submissions, old))
    again = _downstream(graph.dependents, [*changed, *(position for position in undone if position is not None)])
    alike = checked_inputs(planned.spec, request.inputs) == old.inputs and now.get("variables") == then.get("variables")
    rows: list[StepRow] = []
    for row in _taken_over(submissions, old, set()) if alike else ():
        position = graph.position.get(before.graph.ids[row.position])
        if position is not None and position not in again:
            rows.append(replace(row, position=position))
    rows.sort(key=lambda row: row.position)
    return submissions.accept(replace(request, origin=old.id, planned=planned), rows)


def _undone(submissions: Submissions, old: ExecutionRecord) -> list[int]:
    """The steps that were undone when the execution had failed: what they did is not there any more."""
    return [row.position for row in submissions.core.journal.rows(old.id) if row.compensation]


def _taken_over(submissions: Submissions, old: ExecutionRecord, again: set[int]) -> Iterable[StepRow]:
    journal, count = submissions.core.journal, len(submissions.plans.of(old).graph.ids)
    for row in list(journal.rows(old.id)):
        if row.position < count and row.position not in again and row.state == "completed":
            row.result = journal.result(old.id, row.position)
            row.result_blob = None
            yield row


def _downstream(dependents: "Any", start: list[int]) -> set[int]:
    found, pending = set(start), list(start)
    while pending:
        for position in dependents[pending.pop()]:
            if position not in found:
                found.add(position)
                pending.append(position)
    return found


async def signal(submissions: Submissions, id_: str, name: str, data: Json) -> None:
    """Sends a signal to an execution that has not ended. Raises BadInputs."""
    require_json(data, "the data of the signal")
    live = await _required(submissions, id_)
    await live.perform(lambda now_ms: live.note("signalled", None, {"name": name, "data": data}, now_ms))
    live.wake_waiting_steps()


async def answer(submissions: Submissions, id_: str, step: str, value: Json) -> None:
    """Answers an `input` step. Raises NotAsked, BadAnswer, BadInputs."""
    require_json(value, "the answer")
    live = await _required(submissions, id_)
    position = position_of(live, step)
    check_answer(submissions.core.journal.notes(live.record.id, position), step, value)
    await live.perform(lambda now_ms: live.note("answered", position, {"value": value}, now_ms))
    live.wake_waiting_steps()


async def _required(submissions: Submissions, id_: str) -> LiveExecution:
    live = await _going(submissions, id_)
    if live is None:
        record = submissions.find(id_)
        again = "rerun" if record.state == "completed" else "retry"
        ended = {"cancelled": "was cancelled"}.get(record.state, f"has {record.state}")
        raise NotPossible(f"{record.id} {ended}: there is nothing to change", f"coterie workflow {again} {record.id}")
    return live


async def _going(submissions: Submissions, id_: str) -> LiveExecution | None:
    """The execution under way; None for one that has ended."""
    record = submissions.find(id_)
    live = submissions.live.get(record.id)
    if live is not None and live.over:
        return None
    if live is None and record.state not in RUN_ENDED:
        raise NotPossible(f"nothing performs {record.id} now", "resume it first")
    return live


class NotAsked(UserError):
    """Nobody asked, or the question has been answered."""

    code = "not-asked"
    exit_code = 2


class BadAnswer(UserError):
    """The answer does not fit the form."""

    code = "bad-answer"
    exit_code = 65


def check_answer(live_notes: list[tuple[int, KeptNote]], step: str, value: Json) -> None:
    """Raises NotAsked or BadAnswer where `value` cannot be the answer of that step."""
    import jsonschema

    asked = [(seq, note) for seq, note in live_notes if note.kind == "asked"]
    answered = [seq for seq, note in live_notes if note.kind == "answered"]
    if not asked or (answered and answered[-1] > asked[-1][0]):
        raise NotAsked(f"{step} asks nothing now", "see what is asked: coterie workflow status RUN")
    checker: Any = jsonschema.Draft202012Validator(asked[-1][1].body["form"])
    errors = list(checker.iter_errors(value))
    if errors:
        told = "; ".join(
            f"{'.'.join(map(str, error.absolute_path)) or 'answer'}: {error.message}" for error in errors[:5]
        )
        raise BadAnswer(f"the answer does not fit: {told}", "the form names what it must be")
