"""Format executions and their steps consistently for tables, lines and live views."""

from collections.abc import Mapping, Sequence

from coterie.cli.render.formatting import age, clock_time, count, ran_for, short_run, state_line
from coterie.cli.render.output import paint, print_fields, print_table, say, show, status_sign
from coterie.cli.render.terminal_text import text_alone
from coterie.formats.documents import AskDocument, ExecutionDocument, ExecutionStepDocument

STEP_ENDED = frozenset({"completed", "failed", "skipped", "cancelled"})
WAITING = frozenset({"pending", "ready"})
ORDER = ("running", "completed", "failed", "skipped", "cancelled", "ready", "pending")


def steps_done(counts: Mapping[str, int]) -> str:
    """Return `9 steps` or `4 of 9 steps`."""
    total = sum(counts.values())
    if not total:
        return ""  # not known yet
    done = sum(number for state, number in counts.items() if state in STEP_ENDED)
    return count(total, "step") if done == total else f"{done:,} of {count(total, 'step')}"


def get_display_status(execution: ExecutionDocument) -> str:
    """Return the status to show for an execution, which is `waiting for input` while it has an input request."""
    return "waiting for input" if execution["asks"] and execution["status"] == "running" else execution["status"]


def step_took(step: ExecutionStepDocument) -> str:
    """Return the duration of the current or last attempt, or "" while the step waits for its next one."""
    return "" if step["state"] in WAITING else ran_for(step)


def step_note(step: ExecutionStepDocument) -> str:
    """Return the reason why a step failed, was skipped, or is waiting."""
    if step["state"] == "pending" and (due_at := step.get("due_at")):
        suffix = f": {step['reason']}" if step["reason"] else ""
        return f"retrying at {clock_time(due_at)}{suffix}"
    return step["reason"]


def in_order(steps: Sequence[ExecutionStepDocument]) -> list[ExecutionStepDocument]:
    """Sort steps by position, with the children of a map step (`resize[3]`) directly after it."""
    positions = {step["id"]: step["position"] for step in steps}

    def sort_key(step: ExecutionStepDocument) -> tuple[int, int]:
        position: int = step["position"]
        return positions.get(step["id"].partition("[")[0], position), position

    return sorted(steps, key=sort_key)


def step_line(step: ExecutionStepDocument) -> str:
    """Describe a step's state in one line."""
    elapsed = step_took(step) if step["state"] in STEP_ENDED and step["state"] != "skipped" else ""
    return state_line(step["state"], step["attempt"], elapsed, first_line(step_note(step)))


def first_line(text: str) -> str:
    return text.strip().partition("\n")[0]


def asked_for(ask: AskDocument) -> str:
    """Describe an `input` step's prompt and fields in one line."""
    form = ask["form"]
    fields = ", ".join(form.get("properties", {}))
    prompt = str(form.get("title") or "")
    deadline_note = f", until {clock_time(deadline)}" if (deadline := ask.get("deadline_at")) else ""
    return f"{prompt} ({fields}){deadline_note}" if prompt else f"{fields}{deadline_note}"


def answer_command(execution: ExecutionDocument, ask: AskDocument) -> str:
    """Return the command that answers an input request."""
    return f"coterie workflow answer {short_run(execution['id'])} {ask['step']}"


def next_command(execution: ExecutionDocument) -> tuple[str, str] | None:
    """Return a label and the command for the most likely next action, if any."""
    name = short_run(execution["id"])
    if execution.get("folder"):  # a local run
        is_resumable = execution["status"] in ("failed", "cancelled", "paused")
        return ("resume", f"coterie workflow run --resume {name}") if is_resumable else None
    if execution["asks"]:
        return "answer", answer_command(execution, execution["asks"][0])
    match execution["status"]:
        case "failed":
            return "explain", f"coterie workflow explain {name}; then retry: coterie workflow retry {name}"
        case "cancelled":
            return "retry", f"coterie workflow retry {name}"
        case "paused":
            return "resume", f"coterie workflow resume {name}"
        case "pending" | "running":
            return "follow", f"coterie workflow watch {name}"
        case _:
            return None


def print_execution(execution: ExecutionDocument, steps: Sequence[ExecutionStepDocument], hidden: int) -> None:
    """Print an execution with its steps, input requests and failure reason. The next command goes to stderr."""
    execution, steps = text_alone(execution), text_alone(steps)
    show(f"{status_sign(get_display_status(execution))}  {paint(execution['name'], 'bold')}  {execution['id']}")
    show(paint(f"  {_circumstances(execution)}", "dim"))
    if execution["reason"]:
        show(f"  {execution['reason']}")
    print()
    awaiting_input = {ask["step"] for ask in execution["asks"]}
    rows = [_row(step, step["id"] in awaiting_input) for step in in_order(steps)]
    if rows:
        print_table(["step", "status", "type", "attempt", "duration", "note"], rows)
    if hidden:
        show(paint(f"... and {hidden:,} more; use --all to see all steps", "dim"))
    _print_asks(execution)
    print_outputs(execution)
    _say_rest(execution)


def _circumstances(execution: ExecutionDocument) -> str:
    parts = [execution["workflow"] if execution["workflow"] != execution["name"] else ""]
    submitter = execution["submitter"].partition(":")[2] or execution["submitter"]
    suffix = f" by {submitter}" if submitter else ""
    parts.append(f"submitted {age(execution['created_at'])}{suffix}")
    if execution["started_at"]:
        parts.append(f"{'took' if execution['ended_at'] else 'running for'} {ran_for(execution)}")
    parts.append(steps_done(execution["counts"]))
    if execution["origin"]:
        parts.append(f"rerun of {execution['origin']}")
    if execution["key"]:
        parts.append(f"key {execution['key']}")
    return ", ".join(filter(None, parts))


def _row(step: ExecutionStepDocument, awaits_input: bool) -> list[str]:
    attempt = str(step["attempt"]) if step["attempt"] > 1 else ""
    note = first_line(step_note(step))
    return [
        step["id"],
        status_sign("waiting for input" if awaits_input else step["state"]),
        step["type"],
        attempt,
        step_took(step),
        note,
    ]


def _print_asks(execution: ExecutionDocument) -> None:
    for ask in execution["asks"]:
        print()
        show(f"{paint('?', 'yellow')} {paint(ask['step'], 'bold')} is waiting for input: {asked_for(ask)}")
        show(f"  to answer: {answer_command(execution, ask)}")


def print_outputs(execution: ExecutionDocument) -> None:
    import json

    outputs: dict[str, object] = execution["outputs"]
    if outputs:
        print()
        fields = {name: value if isinstance(value, str) else json.dumps(value) for name, value in outputs.items()}
        print_fields(fields)


def _say_rest(execution: ExecutionDocument) -> None:
    if execution["code_changed"]:
        names = ", ".join(execution["code_changed"])
        say(f"{paint('warning:', 'yellow')} the code of {names} has changed since submission")
    suggestion = next_command(execution)
    if suggestion is not None and not execution["asks"]:
        say(f"{suggestion[0]}: {suggestion[1]}")
