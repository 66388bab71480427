"""Human-readable explanations of step states and failures."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from coterie.engine.executor.execution import LiveExecution
from coterie.engine.executor.submissions import Submissions
from coterie.engine.journal.port import ExecutionRecord, JournalNote
from coterie.engine.model import RUN_ENDED, Json, StepState
from coterie_protocols.errors import NotFound

ERRORS_MAX = 100
TRACEBACKS_MAX = 5
EXPLANATIONS_MAX = 1000
ROUTINE_NOTE_KINDS = frozenset({"expanded", "asked", "answered", "received", "waiting"})
"""The kinds of journal note that do not by themselves make a step worth explaining."""


@dataclass(frozen=True, slots=True)
class StepExplanation:
    """The reason for a step's state. `history` lists failed attempts and user commands, oldest first."""

    step: str
    state: StepState
    attempt: int
    why: str
    history: tuple[dict[str, Json], ...] = field(default=())


def explain(submissions: Submissions, id_: str, step: str | None) -> list[StepExplanation]:
    """Explain `step`, or by default every step that did not complete uneventfully."""
    record = submissions.find(id_)
    live = submissions.live.get(record.id) or submissions.load_read_only(record)
    notes: dict[int, list[JournalNote]] = {}
    for _, note in submissions.core.journal.notes(record.id):
        if note.position is not None:
            notes.setdefault(note.position, []).append(note)
    if step is not None:
        positions: Iterable[int] = [get_step_position(live, step)]
    else:
        hidden_states = ("completed",) if record.state in RUN_ENDED else ()
        count = len(live.graph.ids)
        selected = {index for index in range(count) if live.machine.state(index) not in hidden_states}
        selected |= {
            index
            for index, step_notes in notes.items()
            if any(note.kind not in ROUTINE_NOTE_KINDS for note in step_notes)
        }
        positions = sorted(selected)[:EXPLANATIONS_MAX]
    return [
        _explain_step(submissions, live, index, notes.get(index, []), details=step is not None) for index in positions
    ]


def _explain_step(
    submissions: Submissions, live: LiveExecution, position: int, notes: list[JournalNote], details: bool
) -> StepExplanation:
    state, reason = live.machine.state(position), live.machine.explain(position)
    if state == "ready":
        reason = (
            submissions.core.admission.explain_wait((live.record.id, position))
            or "waiting for a free slot behind other steps of this execution"
        )
    if state == "running":
        reason = _explain_running_step(live, position, notes, live.clock.now_ms()) or reason
    history = tuple({"kind": note.kind, "at_ms": note.at_ms, **_filter_note_body(note, details)} for note in notes)
    return StepExplanation(live.steps.id(position), state, live.machine.attempts(position), reason, history)


def _explain_running_step(live: LiveExecution, position: int, notes: list[JournalNote], now_ms: int) -> str:
    if notes and notes[-1].kind == "asked":
        return f"waiting for input: coterie answer {live.record.id} {live.steps.id(position)}"
    running = live.running.get(position)
    if running is None:
        return ""
    if running.spec.type == "wait":
        return f"waiting: {', '.join(f'{name} {value}' for name, value in running.spec.config.items())}"
    progress = f", {running.progress}" if running.progress else ""
    return f"running for {(now_ms - running.started_ms) / 1000:.1f} s{progress}"


def _filter_note_body(note: JournalNote, details: bool) -> dict[str, Json]:
    omitted_keys = ("items",) if details else ("items", "detail")
    return {key: value for key, value in note.body.items() if key not in omitted_keys}


def get_last_errors(submissions: Submissions, record: ExecutionRecord) -> dict[str, str]:
    """Return the last error of each failed step, by step ID."""
    graph = submissions.plans.get_for_execution(record).graph
    errors: dict[str, str] = {}
    if record.counts.get("failed"):
        for row in submissions.core.journal.rows(record.id, limit=None):
            if row.state == "failed" and len(errors) < ERRORS_MAX and row.position < len(graph.ids):
                errors[graph.ids[row.position]] = row.reason
    return errors


def get_tracebacks(submissions: Submissions, record: ExecutionRecord) -> dict[str, str]:
    """Return the last traceback of the first few failed steps, including map children, by step ID."""
    by_step: dict[str, str] = {}
    if record.counts.get("failed"):
        execution = submissions.load_read_only(record)
        for _, note in submissions.core.journal.notes(record.id):
            if note.kind != "failed" or note.position is None or execution.machine.state(note.position) != "failed":
                continue
            step = execution.steps.id(note.position)
            if note.body["detail"] and (step in by_step or len(by_step) < TRACEBACKS_MAX):
                by_step[step] = str(note.body["detail"])
    return by_step


def get_step_position(live: LiveExecution, step: str) -> int:
    """Return the position of the step with this ID. Raise NotFound if there is none."""
    try:
        return live.steps.position(step)
    except KeyError:
        step_ids = ", ".join(live.graph.ids[:20])
        raise NotFound(f"{live.record.id} has no step {step!r}", f"available steps: {step_ids}") from None
