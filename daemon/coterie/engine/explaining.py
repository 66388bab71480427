"""Human-readable explanations of step states and failures."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from coterie.engine.journal.port import ExecutionRecord, KeptNote
from coterie.engine.model import RUN_ENDED, Json, StepState
from coterie.engine.performing.execution import LiveExecution
from coterie.engine.performing.submissions import Submissions
from coterie_protocols.errors import NotFound

ERRORS_MAX = 100
TRACEBACKS_MAX = 5
EXPLAINED_MAX = 1000
ORDINARY = frozenset({"expanded", "asked", "answered", "received", "waiting"})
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
    live = submissions.live.get(record.id) or submissions.look(record)
    notes: dict[int, list[KeptNote]] = {}
    for _, note in submissions.core.journal.notes(record.id):
        if note.position is not None:
            notes.setdefault(note.position, []).append(note)
    if step is not None:
        positions: Iterable[int] = [position_of(live, step)]
    else:
        hidden_states = ("completed",) if record.state in RUN_ENDED else ()
        count = len(live.graph.ids)
        selected = {index for index in range(count) if live.machine.state(index) not in hidden_states}
        selected |= {
            index for index, step_notes in notes.items() if any(note.kind not in ORDINARY for note in step_notes)
        }
        positions = sorted(selected)[:EXPLAINED_MAX]
    return [_explained(submissions, live, index, notes.get(index, []), details=step is not None) for index in positions]


def _explained(
    submissions: Submissions, live: LiveExecution, position: int, notes: list[KeptNote], details: bool
) -> StepExplanation:
    state, reason = live.machine.state(position), live.machine.why(position)
    if state == "ready":
        reason = (
            submissions.core.admission.why((live.record.id, position))
            or "waiting for a free slot behind other steps of this execution"
        )
    if state == "running":
        reason = _running(live, position, notes, live.clock.now_ms()) or reason
    history = tuple({"kind": note.kind, "at_ms": note.at_ms, **_told(note, details)} for note in notes)
    return StepExplanation(live.steps.id(position), state, live.machine.attempts(position), reason, history)


def _running(live: LiveExecution, position: int, notes: list[KeptNote], now_ms: int) -> str:
    if notes and notes[-1].kind == "asked":
        return f"waiting for input: coterie workflow answer {live.record.id} {live.steps.id(position)}"
    running = live.running.get(position)
    if running is None:
        return ""
    if running.spec.type == "wait":
        return f"waiting: {', '.join(f'{name} {value}' for name, value in running.spec.config.items())}"
    progress = f", {running.progress}" if running.progress else ""
    return f"running for {(now_ms - running.started_ms) / 1000:.1f} s{progress}"


def _told(note: KeptNote, details: bool) -> dict[str, Json]:
    omitted_keys = ("items",) if details else ("items", "detail")
    return {key: value for key, value in note.body.items() if key not in omitted_keys}


def last_errors(submissions: Submissions, record: ExecutionRecord) -> dict[str, str]:
    """Return the last error of each failed step, by step ID."""
    graph = submissions.plans.of(record).graph
    errors: dict[str, str] = {}
    if record.counts.get("failed"):
        for row in submissions.core.journal.rows(record.id, limit=None):
            if row.state == "failed" and len(errors) < ERRORS_MAX and row.position < len(graph.ids):
                errors[graph.ids[row.position]] = row.reason
    return errors


def tracebacks(submissions: Submissions, record: ExecutionRecord) -> dict[str, str]:
    """Return the last traceback of the first few failed steps, including map children, by step ID."""
    by_step: dict[str, str] = {}
    if record.counts.get("failed"):
        execution = submissions.look(record)
        for _, note in submissions.core.journal.notes(record.id):
            if note.kind != "failed" or note.position is None or execution.machine.state(note.position) != "failed":
                continue
            step = execution.steps.id(note.position)
            if note.body["detail"] and (step in by_step or len(by_step) < TRACEBACKS_MAX):
                by_step[step] = str(note.body["detail"])
    return by_step


def position_of(live: LiveExecution, step: str) -> int:
    """Return the position of the step with this ID. Raise NotFound if there is none."""
    try:
        return live.steps.position(step)
    except KeyError:
        step_ids = ", ".join(live.graph.ids[:20])
        raise NotFound(f"{live.record.id} has no step {step!r}", f"available steps: {step_ids}") from None
