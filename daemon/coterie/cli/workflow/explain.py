"""`coterie workflow explain`: why jobs and steps stand where they do."""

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
"""States that explain nothing."""


@click.command("explain", epilog="Example:  coterie workflow explain @last-failed")
@daemon_options
@run_argument
@text_argument("step", required=False)
def explain(socket: Path | None, as_json: bool, run: str, step: str | None) -> None:
    """Explain why steps wait, were skipped or retried, or failed.

    Of a run of the coterie the same for its jobs.
    """
    client, found = find_run(socket, run)
    document = client.explain(found["id"], step) if is_execution(found) else explain_run(found, client.members(), step)
    if as_json:
        print_json(document)
    else:
        print_explanation(document["steps"])


def explain_run(run: RunDocument, members: MembersDocument, wanted: str | None) -> Document:
    """coterie.run-explanation/1, of one job or of all that are not simply done. Raises NotFound."""
    jobs = run["jobs"]
    if wanted is not None:
        name = find_job(run, wanted)
        chosen = [job for job in jobs if job["id"] == name]
    else:
        chosen = [job for job in jobs if job["status"] != "success" or job["attempt"] > 1]
    steps = [_explained(job, jobs, members, run["priority"]) for job in chosen]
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
    """Tells how waiting has raised the priority of a job, if it has."""
    now = job.get("priority_now")  # an older daemon does not tell it
    return "" if now is None or now >= priority else f"\nits priority has risen from {priority:g} to {now:g} by waiting"


def _why(job: JobDocument, jobs: Sequence[JobDocument], members: MembersDocument) -> str:
    names = peer_names(members)
    where = f" on {names.get(job['peer'], job['peer'])}" if job["peer"] else ""
    tries = f", try {job['attempt']}: an earlier one failed or its peer was lost" if job["attempt"] > 1 else ""
    match job["status"]:
        case "waiting" | "queued":
            return explain_waiting(job, jobs, names)
        case "running":
            since = f" since {clock_time(job['started_at'])}" if job["started_at"] else ""
            at = f", at step {job['step']!r}" if job["step"] else ""
            return f"runs{where}{since}{at}{tries}"
        case "skipped":
            return explain_skipped(job, jobs)
        case _:
            said = f": {job['reason']}" if job["reason"] else ""
            return f"ended{where}{said}{tries}"


def print_explanation(steps: list[ExplainedStepDocument]) -> None:
    """Each step with its state, why, and what happened to it before."""
    if not steps:
        show("every step completed at its first try")
    for step in text_alone(steps):
        tries = f"  try {step['attempt']}" if step["attempt"] > 1 else ""
        show(f"{status_sign(step['state'])}  {paint(step['step'], 'bold')}{paint(tries, 'yellow')}")
        why = str(step["why"]).removeprefix(f"{step['state']}: ")
        for line in () if why == step["state"] else why.splitlines():
            show(f"    {folded(line, 4)}")
        for note in step["history"]:
            if note["kind"] in UNTOLD:
                continue
            for line in history_lines(note):
                show(f"    {paint(folded(line, 4), 'dim')}")


def history_lines(note: Mapping[str, Any]) -> list[str]:
    """The lines for a note of a step's history: its time, its kind, and the details that people read."""
    words = _WORDS.get(note["kind"])
    told = words(note) if words else str(note["kind"])
    detail = str(note.get("detail") or "").strip().splitlines()
    if len(detail) > DETAIL_LINES_MAX:
        detail = ["...", *detail[-DETAIL_LINES_MAX:]]
    return [f"{clock_time(note['at'])}  {told}", *(f"          {line}" for line in detail)]


def _failed(note: Mapping[str, Any]) -> str:
    again = note.get("retry_at")
    why = note.get("no_retry")
    then = f"; the next try from {clock_time(again)} on" if again else f"; not tried again: {why}" if why else ""
    return f"try {note.get('attempt', '?')} failed ({note.get('class', 'failure')}): {_message(note)}{then}"


def _message(note: Mapping[str, Any]) -> str:
    """The error, with the exception's name where that says more: `KeyError: 'x'`."""
    message = first_line(str(note.get("message") or note.get("reason") or "no message"))
    named = note.get("class") == "failure" and note.get("type") and note["type"] != "ExitFailed"
    return f"{note['type']}: {message}" if named else message


def _because(verb: str) -> Callable[[Mapping[str, Any]], str]:
    return lambda note: verb if note.get("reason") in (None, "", verb) else f"{verb}: {note['reason']}"


_WORDS: dict[str, Callable[[Mapping[str, Any]], str]] = {
    "failed": _failed,
    "lost": lambda note: f"try {note.get('attempt', '?')} was running when the engine died: run again",
    "skipped": _because("skipped by a person"),
    "cancelled": _because("cancelled"),
    "reset": lambda note: "tried again by a person",
    "asked": lambda note: "asked for an answer",
    "answered": lambda note: "answered",
    "received": lambda note: "took a signal",
    "waiting": lambda note: f"waits until {clock_time(note['until'])}" if note.get("until") else "waits for a time",
    "compensated": lambda note: f"undone: {note.get('state', '')} {note.get('message', '')}".rstrip(": "),
    "code-changed": lambda note: f"resumed with other code: {', '.join(note.get('functions', ()))}",
}
