"""Format executions and their steps consistently for tables, lines and live views."""

from collections.abc import Mapping, Sequence

from coterie.cli.render.formatting import (
    format_age,
    format_clock_time,
    format_count,
    format_run_time,
    format_state_line,
    shorten_run_id,
)
from coterie.cli.render.output import colorize, format_status, print_fields, print_message, print_table, print_text
from coterie.cli.render.terminal_text import sanitize_document
from coterie.formats.documents import AskDocument, ExecutionDocument, ExecutionStepDocument

STEP_FINISHED = frozenset({"completed", "failed", "skipped", "cancelled"})
WAITING = frozenset({"pending", "ready"})
ORDER = ("running", "completed", "failed", "skipped", "cancelled", "ready", "pending")


def format_step_progress(counts: Mapping[str, int]) -> str:
    """Return `9 steps` or `4 of 9 steps`."""
    total = sum(counts.values())
    if not total:
        return ""  # not known yet
    done = sum(number for state, number in counts.items() if state in STEP_FINISHED)
    return format_count(total, "step") if done == total else f"{done:,} of {format_count(total, 'step')}"


def get_display_status(execution: ExecutionDocument) -> str:
    """Return the status to show for an execution, which is `waiting for input` while it has an input request."""
    return "waiting for input" if execution["asks"] and execution["status"] == "running" else execution["status"]


def format_step_duration(step: ExecutionStepDocument) -> str:
    """Return the duration of the current or last attempt, or "" while the step waits for its next attempt."""
    return "" if step["state"] in WAITING else format_run_time(step)


def format_step_note(step: ExecutionStepDocument) -> str:
    """Return the reason why a step failed, was skipped, or is waiting."""
    if step["state"] == "pending" and (due_at := step["due_at"]):
        suffix = f": {step['reason']}" if step["reason"] else ""
        return f"retrying at {format_clock_time(due_at)}{suffix}"
    return step["reason"]


def sort_steps(steps: Sequence[ExecutionStepDocument]) -> list[ExecutionStepDocument]:
    """Sort steps by position, with the children of a map step (`resize[3]`) directly after it."""
    positions = {step["id"]: step["position"] for step in steps}

    def sort_key(step: ExecutionStepDocument) -> tuple[int, int]:
        position: int = step["position"]
        return positions.get(step["id"].partition("[")[0], position), position

    return sorted(steps, key=sort_key)


def format_step_line(step: ExecutionStepDocument) -> str:
    """Describe a step's state in one line."""
    elapsed = format_step_duration(step) if step["state"] in STEP_FINISHED and step["state"] != "skipped" else ""
    return format_state_line(step["state"], step["attempt"], elapsed, get_first_line(format_step_note(step)))


def get_first_line(text: str) -> str:
    return text.strip().partition("\n")[0]


def format_input_request(ask: AskDocument) -> str:
    """Describe an `input` step's prompt and fields in one line."""
    form = ask["form"]
    fields = ", ".join(form.get("properties", {}))
    prompt = str(form.get("title") or "")
    deadline_note = f", until {format_clock_time(deadline)}" if (deadline := ask["deadline_at"]) else ""
    return f"{prompt} ({fields}){deadline_note}" if prompt else f"{fields}{deadline_note}"


def format_answer_command(execution: ExecutionDocument, ask: AskDocument) -> str:
    """Return the command that answers an input request."""
    return f"coterie answer {shorten_run_id(execution['id'])} {ask['step']}"


def suggest_next_command(execution: ExecutionDocument) -> tuple[str, str] | None:
    """Return a label and the command for the most likely next action, if any."""
    name = shorten_run_id(execution["id"])
    if execution.get("folder"):  # a local run
        is_resumable = execution["status"] in ("failed", "cancelled", "paused")
        return ("resume", f"coterie run --resume {name}") if is_resumable else None
    if execution["asks"]:
        return "answer", format_answer_command(execution, execution["asks"][0])
    match execution["status"]:
        case "failed":
            return "explain", f"coterie explain {name}; then retry: coterie retry {name}"
        case "cancelled":
            return "retry", f"coterie retry {name}"
        case "paused":
            return "resume", f"coterie resume {name}"
        case "pending" | "running":
            return "follow", f"coterie watch {name}"
        case _:
            return None


def print_execution(execution: ExecutionDocument, steps: Sequence[ExecutionStepDocument], hidden: int) -> None:
    """Print an execution with its steps, input requests and failure reason. The next command goes to stderr."""
    execution, steps = sanitize_document(execution), sanitize_document(steps)
    print_text(
        f"{format_status(get_display_status(execution))}  {colorize(execution['name'], 'bold')}  {execution['id']}"
    )
    print_text(colorize(f"  {_format_details(execution)}", "dim"))
    if execution["reason"]:
        print_text(f"  {execution['reason']}")
    print()
    awaiting_input = {ask["step"] for ask in execution["asks"]}
    rows = [_format_row(step, step["id"] in awaiting_input) for step in sort_steps(steps)]
    if rows:
        print_table(["step", "status", "type", "attempt", "duration", "note"], rows)
    if hidden:
        print_text(colorize(f"... and {hidden:,} more; use --all to see all steps", "dim"))
    _print_input_requests(execution)
    print_outputs(execution)
    _print_hints(execution)


def _format_details(execution: ExecutionDocument) -> str:
    parts = [execution["workflow"] if execution["workflow"] != execution["name"] else ""]
    submitter = execution["submitter"].partition(":")[2] or execution["submitter"]
    suffix = f" by {submitter}" if submitter else ""
    parts.append(f"submitted {format_age(execution['created_at'])}{suffix}")
    if execution["started_at"]:
        parts.append(f"{'took' if execution['ended_at'] else 'running for'} {format_run_time(execution)}")
    parts.append(format_step_progress(execution["counts"]))
    if execution["origin"]:
        parts.append(f"rerun of {execution['origin']}")
    if execution["key"]:
        parts.append(f"key {execution['key']}")
    return ", ".join(filter(None, parts))


def _format_row(step: ExecutionStepDocument, awaits_input: bool) -> list[str]:
    attempt = str(step["attempt"]) if step["attempt"] > 1 else ""
    note = get_first_line(format_step_note(step))
    return [
        step["id"],
        format_status("waiting for input" if awaits_input else step["state"]),
        step["type"],
        attempt,
        format_step_duration(step),
        note,
    ]


def _print_input_requests(execution: ExecutionDocument) -> None:
    for ask in execution["asks"]:
        print()
        print_text(
            f"{colorize('?', 'yellow')} {colorize(ask['step'], 'bold')} is waiting for input: "
            f"{format_input_request(ask)}"
        )
        print_text(f"  to answer: {format_answer_command(execution, ask)}")


def print_outputs(execution: ExecutionDocument) -> None:
    import json

    outputs: dict[str, object] = execution["outputs"]
    if outputs:
        print()
        fields = {name: value if isinstance(value, str) else json.dumps(value) for name, value in outputs.items()}
        print_fields(fields)


def _print_hints(execution: ExecutionDocument) -> None:
    if execution["code_changed"]:
        names = ", ".join(execution["code_changed"])
        print_message(f"{colorize('warning:', 'yellow')} the code of {names} has changed since submission")
    suggestion = suggest_next_command(execution)
    if suggestion is not None and not execution["asks"]:
        print_message(f"{suggestion[0]}: {suggestion[1]}")
