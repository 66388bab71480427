"""`coterie workflow explain`: explain the states of jobs and steps."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from coterie.cli.options import daemon_options, run_argument, text_argument
from coterie.cli.render.execution_table import first_line
from coterie.cli.render.formatting import clock_time, peer_names
from coterie.cli.render.output import folded, paint, print_json, show, status_sign
from coterie.cli.render.terminal_text import text_alone
from coterie.cli.workflow.targets import find_job, find_run, is_execution
from coterie.client.calls.client import Document
from coterie.cluster.diagnosis.waiting import explain_skipped, explain_waiting
from coterie.formats.documents import ExplainedStepDocument, JobDocument, MembersDocument, RunDocument

DETAIL_LINES_MAX = 20
UNTOLD = frozenset({"expanded"})
"""The kinds of history entries that are not worth showing."""


@click.command("explain", epilog="Example:  coterie workflow explain @last-failed")
@daemon_options
@run_argument
@text_argument("step", required=False)
def explain(socket: Path | None, as_json: bool, run: str, step: str | None) -> None:
    """Explain why jobs or steps are waiting, were skipped or retried, or failed.

    Explains the jobs of a run, or the steps of an execution.
    """
    client, target = find_run(socket, run)
    document = (
        client.explain(target["id"], step) if is_execution(target) else explain_run(target, client.members(), step)
    )
    if as_json:
        print_json(document)
    else:
        print_explanation(document["steps"])


def explain_run(run: RunDocument, members: MembersDocument, job_name: str | None) -> Document:
    """Build coterie.run-explanation/1 for one job, or for all that did not succeed on their first attempt.

    Raise NotFound for an unknown job.
    """
    jobs = run["jobs"]
    if job_name is not None:
        name = find_job(run, job_name)
        selected = [job for job in jobs if job["id"] == name]
    else:
        selected = [job for job in jobs if job["status"] != "success" or job["attempt"] > 1]
    steps = [_explained(job, jobs, members, run["priority"]) for job in selected]
    return {"schema": "coterie.run-explanation/1", "run": run["run"], "steps": steps}


def _explained(job: JobDocument, jobs: Sequence[JobDocument], members: MembersDocument, priority: float) -> Document:
    return {
        "step": job["id"],
        "state": job["status"],
        "attempt": job["attempt"],
        "why": _why(job, jobs, members) + _risen(job, priority),
        "history": [],
    }


def _risen(job: JobDocument, priority: float) -> str:
    """Describe how waiting has raised a job's priority, or return ""."""
    current = job.get("priority_now")  # older daemons do not report it
    return (
        ""
        if current is None or current >= priority
        else f"\npriority raised from {priority:g} to {current:g} while waiting"
    )


def _why(job: JobDocument, jobs: Sequence[JobDocument], members: MembersDocument) -> str:
    names = peer_names(members)
    location = f" on {names.get(job['peer'], job['peer'])}" if job["peer"] else ""
    attempt_note = (
        f", attempt {job['attempt']} (an earlier one failed or its peer was lost)" if job["attempt"] > 1 else ""
    )
    match job["status"]:
        case "waiting" | "queued":
            return explain_waiting(job, jobs, names)
        case "running":
            since = f" since {clock_time(job['started_at'])}" if job["started_at"] else ""
            step_note = f", at step {job['step']!r}" if job["step"] else ""
            return f"running{location}{since}{step_note}{attempt_note}"
        case "skipped":
            return explain_skipped(job, jobs)
        case _:
            reason = f": {job['reason']}" if job["reason"] else ""
            return f"finished{location}{reason}{attempt_note}"


def print_explanation(steps: list[ExplainedStepDocument]) -> None:
    """Print each step's state, reason and history."""
    if not steps:
        show("every step completed on its first attempt")
    for step in text_alone(steps):
        attempt = f"  attempt {step['attempt']}" if step["attempt"] > 1 else ""
        show(f"{status_sign(step['state'])}  {paint(step['step'], 'bold')}{paint(attempt, 'yellow')}")
        reason = str(step["why"]).removeprefix(f"{step['state']}: ")
        for line in () if reason == step["state"] else reason.splitlines():
            show(f"    {folded(line, 4)}")
        for entry in step["history"]:
            if entry["kind"] in UNTOLD:
                continue
            for line in history_lines(entry):
                show(f"    {paint(folded(line, 4), 'dim')}")


def history_lines(note: Mapping[str, Any]) -> list[str]:
    """Format a history entry as lines: its time, its description and its details."""
    formatter = _WORDS.get(note["kind"])
    description = formatter(note) if formatter else str(note["kind"])
    detail = str(note.get("detail") or "").strip().splitlines()
    if len(detail) > DETAIL_LINES_MAX:
        detail = ["...", *detail[-DETAIL_LINES_MAX:]]
    return [f"{clock_time(note['at'])}  {description}", *(f"          {line}" for line in detail)]


def _failed(note: Mapping[str, Any]) -> str:
    retry_at = note.get("retry_at")
    reason = note.get("no_retry")
    suffix = f"; retrying at {clock_time(retry_at)}" if retry_at else f"; not retried: {reason}" if reason else ""
    return f"attempt {note.get('attempt', '?')} failed ({note.get('class', 'failure')}): {_message(note)}{suffix}"


def _message(note: Mapping[str, Any]) -> str:
    """Return the error message, prefixed with the exception type if that is informative: `KeyError: 'x'`."""
    message = first_line(str(note.get("message") or note.get("reason") or "no message"))
    include_type = note.get("class") == "failure" and note.get("type") and note["type"] != "ExitFailed"
    return f"{note['type']}: {message}" if include_type else message


def _because(verb: str) -> Callable[[Mapping[str, Any]], str]:
    return lambda note: verb if note.get("reason") in (None, "", verb) else f"{verb}: {note['reason']}"


_WORDS: dict[str, Callable[[Mapping[str, Any]], str]] = {
    "failed": _failed,
    "lost": lambda note: f"attempt {note.get('attempt', '?')} was interrupted by an engine crash; rerunning",
    "skipped": _because("skipped manually"),
    "cancelled": _because("cancelled"),
    "reset": lambda note: "retried manually",
    "asked": lambda note: "waiting for input",
    "answered": lambda note: "answered",
    "received": lambda note: "received a signal",
    "waiting": lambda note: (
        f"waiting until {clock_time(note['until'])}" if note.get("until") else "waiting for a timer"
    ),
    "compensated": lambda note: f"compensated: {note.get('state', '')} {note.get('message', '')}".rstrip(": "),
    "code-changed": lambda note: f"resumed with changed code: {', '.join(note.get('functions', ()))}",
}
