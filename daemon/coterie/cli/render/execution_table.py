"""An execution in words, and on one screen: the same in tables, lines and live pictures."""

from collections.abc import Mapping, Sequence

from coterie.cli.render.formatting import age, clock_time, count, ran_for, short_run, state_line
from coterie.cli.render.output import paint, print_fields, print_table, say, show, status_sign
from coterie.cli.render.terminal_text import text_alone
from coterie.formats.documents import AskDocument, ExecutionDocument, ExecutionStepDocument

STEP_ENDED = frozenset({"completed", "failed", "skipped", "cancelled"})
WAITING = frozenset({"pending", "ready"})
ORDER = ("running", "completed", "failed", "skipped", "cancelled", "ready", "pending")


def steps_done(counts: Mapping[str, int]) -> str:
    """`9 steps`, or `4 of 9 steps`."""
    total = sum(counts.values())
    if not total:
        return ""  # not known yet
    done = sum(number for state, number in counts.items() if state in STEP_ENDED)
    return count(total, "step") if done == total else f"{done:,} of {count(total, 'step')}"


def step_took(step: ExecutionStepDocument) -> str:
    """The time of its present try, or of its last one; empty while it waits for the next one."""
    return "" if step["state"] in WAITING else ran_for(step)


def step_note(step: ExecutionStepDocument) -> str:
    """The reason why a step failed, was skipped, or waits."""
    if step["state"] == "pending" and (due_at := step.get("due_at")):
        why = f": {step['reason']}" if step["reason"] else ""
        return f"tries again at {clock_time(due_at)}{why}"
    return step["reason"]


def in_order(steps: Sequence[ExecutionStepDocument]) -> list[ExecutionStepDocument]:
    """Sorts steps by position; the steps that a map step made (`resize[3]`) come right behind it."""
    positions = {step["id"]: step["position"] for step in steps}

    def place(step: ExecutionStepDocument) -> tuple[int, int]:
        position: int = step["position"]
        return positions.get(step["id"].partition("[")[0], position), position

    return sorted(steps, key=place)


def step_line(step: ExecutionStepDocument) -> str:
    """A step's state in one line."""
    took = step_took(step) if step["state"] in STEP_ENDED and step["state"] != "skipped" else ""
    return state_line(step["state"], step["attempt"], took, first_line(step_note(step)))


def first_line(text: str) -> str:
    """The part of a message that fits a table."""
    return text.strip().partition("\n")[0]


def asked_for(ask: AskDocument) -> str:
    """The question of an `input` step in one line: its prompt and its fields."""
    form = ask["form"]
    fields = ", ".join(form.get("properties", {}))
    prompt = str(form.get("title") or "")
    until = f", until {clock_time(deadline)}" if (deadline := ask.get("deadline_at")) else ""
    return f"{prompt} ({fields}){until}" if prompt else f"{fields}{until}"


def answer_command(execution: ExecutionDocument, ask: AskDocument) -> str:
    """The command that answers the question."""
    return f"coterie workflow answer {short_run(execution['id'])} {ask['step']}"


def next_command(execution: ExecutionDocument) -> tuple[str, str] | None:
    """The most likely next step, and the command for it."""
    name = short_run(execution["id"])
    if execution.get("folder"):  # it ran here alone
        unended = execution["status"] in ("failed", "cancelled", "paused")
        return ("go on", f"coterie workflow run --resume {name}") if unended else None
    if execution["asks"]:
        return "answer", answer_command(execution, execution["asks"][0])
    match execution["status"]:
        case "failed":
            return "why", f"coterie workflow explain {name}; then try again: coterie workflow retry {name}"
        case "cancelled":
            return "go on", f"coterie workflow retry {name}"
        case "paused":
            return "go on", f"coterie workflow resume {name}"
        case "pending" | "running":
            return "follow", f"coterie workflow watch {name}"
        case _:
            return None


def print_execution(execution: ExecutionDocument, steps: Sequence[ExecutionStepDocument], hidden: int) -> None:
    """The execution, some of its steps, what it asks and why it failed; the next command is talk."""
    execution, steps = text_alone(execution), text_alone(steps)
    show(f"{status_sign(execution['status'])}  {paint(execution['name'], 'bold')}  {execution['id']}")
    show(paint(f"  {_circumstances(execution)}", "dim"))
    if execution["reason"]:
        show(f"  {execution['reason']}")
    print()
    asked = {ask["step"] for ask in execution["asks"]}
    rows = [_row(step, step["id"] in asked) for step in in_order(steps)]
    if rows:
        print_table(["step", "status", "type", "try", "took", "note"], rows)
    if hidden:
        show(paint(f"... and {hidden:,} more; all of them: --all", "dim"))
    _print_asks(execution)
    print_outputs(execution)
    _say_rest(execution)


def _circumstances(execution: ExecutionDocument) -> str:
    told = [execution["workflow"] if execution["workflow"] != execution["name"] else ""]
    who = execution["submitter"].partition(":")[2] or execution["submitter"]
    by = f" by {who}" if who else ""
    told.append(f"submitted {age(execution['created_at'])}{by}")
    if execution["started_at"]:
        told.append(f"{'took' if execution['ended_at'] else 'runs for'} {ran_for(execution)}")
    told.append(steps_done(execution["counts"]))
    if execution["origin"]:
        told.append(f"runs {execution['origin']} again")
    if execution["key"]:
        told.append(f"key {execution['key']}")
    return ", ".join(filter(None, told))


def _row(step: ExecutionStepDocument, asks: bool) -> list[str]:
    attempt = str(step["attempt"]) if step["attempt"] > 1 else ""
    note = first_line(step_note(step))
    return [step["id"], status_sign("asks" if asks else step["state"]), step["type"], attempt, step_took(step), note]


def _print_asks(execution: ExecutionDocument) -> None:
    for ask in execution["asks"]:
        print()
        show(f"{paint('?', 'yellow')} {paint(ask['step'], 'bold')} asks: {asked_for(ask)}")
        show(f"  answer it: {answer_command(execution, ask)}")


def print_outputs(execution: ExecutionDocument) -> None:
    """Prints the outputs, by name."""
    import json

    outputs: dict[str, object] = execution["outputs"]
    if outputs:
        print()
        texts = {name: each if isinstance(each, str) else json.dumps(each) for name, each in outputs.items()}
        print_fields(texts)


def _say_rest(execution: ExecutionDocument) -> None:
    if execution["code_changed"]:
        names = ", ".join(execution["code_changed"])
        say(f"{paint('warning:', 'yellow')} the code of {names} has changed since it was submitted")
    following = next_command(execution)
    if following is not None and not execution["asks"]:
        say(f"{following[0]}: {following[1]}")
